"""The targets for Bellwether, and the tables."""

import collections

import scenarios
from cell import CONTENDERS, Cell, Json

RECOVERY_TARGET = 10
#: The share of its requests that a group of clients may lose beyond a direct connection.
HARM_TARGET = 0.05
INNOCENT_TARGET = 0.97


def goodput_target(load: float) -> float | None:
    if load < 1.5 or load > 3:
        return None
    return 0.9 if load <= 2 else 0.85


def extra_losses(result: Json) -> list[str]:
    """The outcomes of the requests that failed here but succeeded in the control."""
    return [outcome for request, outcome in result["lost"].items() if request not in result.get("lost_in_control", {})]


def served_share(group: Json) -> float:
    return group["served"] / group["offered"]


def harm(result: Json) -> float:
    """The greatest share of its requests that any group lost beyond a direct connection."""
    return max(served_share(direct) - served_share(result["groups"][name]) for name, direct in result["groups_in_control"].items())


def misses_target(result: Json) -> bool:
    cell = Cell(**result["cell"])
    if cell.scenario in scenarios.BULKHEADS:
        return cell.contender == "bellwether-tuned" and served_share(result["groups"][scenarios.INNOCENT]) < INNOCENT_TARGET
    if cell.contender != "bellwether":
        return False
    if cell.scenario in scenarios.ASYNCHRONOUS:
        return "groups_in_control" in result and harm(result) > HARM_TARGET
    if cell.load is not None:
        return result["goodput"] < (goodput_target(cell.load) or 0)
    if cell.scenario == "slowdown":
        return result["normal_after"] is None or result["normal_after"] > RECOVERY_TARGET
    return bool(extra_losses(result))


def counts(outcomes: dict[str, int]) -> str:
    return ", ".join(f"{count} × {outcome}" for outcome, count in sorted(outcomes.items()))


def milliseconds(seconds: float | None) -> str:
    return "-" if seconds is None else f"{seconds * 1000:.0f}"


def served_by_group(result: Json) -> str:
    return ", ".join(f"{name} {group['served']}/{group['offered']}" for name, group in result["groups"].items())


def headline(result: Json) -> str:
    if "error" in result:
        return f"ERROR: {result['error'].splitlines()[-1]}"
    if "normal_after" in result:
        text = "never normal" if result["normal_after"] is None else f"normal after {result['normal_after']} s"
    elif "goodput" in result:
        text = f"goodput {result['goodput']:.0%}"
        if "groups" in result:
            text += f", {served_by_group(result)}"
    elif "groups" in result:
        text = f"served {served_by_group(result)}"
        if "groups_in_control" in result:
            text += f"; at most {100 * harm(result):.1f} points below direct"
    else:
        text = f"lost {len(result['lost'])} of {result['patient']}"
        if result["lost"]:
            text += f" ({counts(collections.Counter(result['lost'].values()))})"
        if "lost_in_control" in result:
            text += f", of which the control served {len(extra_losses(result))}"
    if result["distorted"]:
        text += " (DISTORTED)"
    return text


def table(results: list[Json]) -> str:
    lines = [
        "| scenario | system | contender | result | capacity /s | jobs | wasted | failed attempts | p50 ms | p99 ms | late ms | busiest |",
        "|---|---|---|---|---:|---:|---:|---|---:|---:|---:|---:|",
    ]
    for result in results:
        cell = Cell(**result["cell"])
        row = [cell.title, f"{cell.server} {cell.topology} {cell.pool}", CONTENDERS[cell.contender], headline(result)]
        if "error" not in result:
            if misses_target(result):
                row[-1] += " **MISSED**"
            row += [f"{result['capacity']:.1f}" if "capacity" in result else "-", str(result["done"]), str(result["wasted"])]
            row += [counts(result["failed"]) or "-", *(milliseconds(result[key]) for key in ["p50", "p99", "late_p99"])]
            row.append(f"{result['busiest']:.1f}")
        lines.append(f"| {' | '.join(row)} |")
    return "\n".join(lines)


def timeline(result: Json) -> str:
    lines = ["second offered  good  done wasted p50 ms  failed attempts"]
    for second, each in enumerate(result["timeline"]):
        figures = f"{second:6} {each['offered']:7} {each['good']:5} {each['done']:5} {each['wasted']:6} {milliseconds(each['p50']):>6}"
        lines.append(f"{figures}  {counts(each['failed'])}".rstrip())
    return "\n".join(lines)
