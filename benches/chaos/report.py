"""The scoreboard: tables in Markdown for docs/benchmarks.md, the details of each lab, and what is wrong."""

import collections

import status
import verdict
from faults import ALL as FAULTS
from faults import GROUPS
from proxies import ALL as PROXIES
from verdict import Comparison, Runs

#: A lab whose load was so late (99th percentile, in ms) had too little CPU.
LATE = 100
HEADS = ("GETs failed", "POSTs failed", "executed", "twice", "detected", "later", "recovered", "full", "p50", "p99")


def details(rows):
    """One table per group, with a line for each lab."""
    blocks = []
    for group, title in GROUPS.items():
        lines = [[label(row), *cells(row)] for row in rows if FAULTS[row["fault"]].group == group]
        if lines:
            blocks.append(f"{title}\n\n{aligned([['lab', *HEADS], *lines])}")
    return "\n\n".join(blocks)


def label(row: dict) -> str:
    build = f" {row['build'][:6]}" if row["proxy"].startswith("bellwether") else ""
    return f"{row['fault']} ({row['server']}), {row['proxy']}{build}, {row['policy']}, {row['topology']}, seed {row['seed']}"


def cells(row):
    if problem := row.get("problem"):
        return [problem.splitlines()[-1][:60]] + ["-"] * (len(HEADS) - 1)
    later = row["later"]
    return [
        share(row, "get"),
        share(row, "post"),
        str(row["executed_though_failed"]),
        str(row["duplicates"]),
        moment(row["detected"], "never"),
        f"{later['trouble']}, {later['returns']} returns" if later["returns"] else str(later["trouble"]),
        moment(row["recovered"], "not yet"),
        moment(row["full"], "not yet"),
        f"{row['p50_ms']:.0f} ms",
        f"{row['p99_ms']:.0f} ms",
    ]


def share(row, method):
    failed, asked = row["failed"][method], row["requests"][method]
    percent = 100 * failed / max(asked, 1)
    return f"{percent:.1f} %" if percent >= 0.1 else f"{percent:.2f} %" if failed else "0"


def moment(seconds, otherwise):
    if seconds is None:
        return otherwise
    return f"{seconds:.1f} s" if seconds >= 0.1 else f"{seconds * 1000:.0f} ms" if seconds else "0"


def aligned(lines):
    widths = [max(len(line[column]) for line in lines) for column in range(len(lines[0]))]
    texts = ["  ".join(cell.ljust(width) for cell, width in zip(line, widths)).rstrip() for line in lines]
    return "\n".join([texts[0], "-" * len(texts[0]), *texts[1:]])


def markdown(comparisons: list[Comparison], others: list[dict]) -> str:
    """Faults down: the losses of Bellwether, those of the other proxies, and how fast `status` was."""
    ours, theirs, statuses = (collections.defaultdict(dict) for _ in range(3))
    watched = collections.defaultdict(list)
    for comparison in comparisons:
        cell = comparison.cell
        text = losses(comparison.subject)
        if any(kind in ("peers", "earlier build") for kind, _ in verdict.findings(comparison)):
            text = f"**{text}**"
        if comparison.before:
            text += f" ({losses(comparison.before)})"
        ours[cell.fault, cell.server][f"{cell.topology}, `{cell.policy}`"] = text
        watched[cell.fault, cell.server] += [row for row in comparison.subject.rows if "problem" not in row]
    grouped = collections.defaultdict(list)
    for row in others:
        grouped[row["fault"], row["server"], row["proxy"], row["policy"], row["topology"]].append(row)
    for (fault, server, proxy, policy, topology), rows in grouped.items():
        where = "" if topology == "direct" else f", {topology}"
        theirs[fault, server][f"{PROXIES[proxy].title}{where}, {policy.replace('_', ' ')}"] = losses(Runs(proxy, rows))
    for (fault, server), rows in watched.items():
        if rows:
            statuses[fault, server] = status_cells(fault, rows)
    earlier = " In brackets: the earlier build." if any(comparison.before for comparison in comparisons) else ""
    parts = [
        (f"GETs / POSTs lost by Bellwether with its defaults. Bold: more than another, beyond chance.{earlier}", ours),
        ("GETs / POSTs lost by the other proxies.", {key: dict(sorted(columns.items())) for key, columns in theirs.items()}),
        ("`status`: the slowest of all policies and topologies.", statuses),
    ]
    return "\n\n".join(f"{title}\n\n{table(lines)}" for title, lines in parts if lines)


def losses(runs: Runs) -> str:
    return "-" if runs.problem else f"{runs.lost('get')} / {runs.lost('post')}"


def status_cells(key: str, rows: list[dict]) -> dict[str, str]:
    fault = FAULTS[key]
    named = [status.named_after(fault, row) for row in rows]
    said = [after for after in named if after is not None]
    clear = [status.clear_after(row) for row in rows]
    return {
        "right": f"{sum(not status.errors(fault, row) for row in rows)} of {len(rows)}",
        "named": f"{len(said)} of {len(rows)}",
        "named after": moment(max(said, default=None), "-"),
        "clear after": moment(None if None in clear else max(clear), "not yet"),
    }


def table(lines: dict[tuple[str, str], dict[str, str]]) -> str:
    heads = list(dict.fromkeys(head for columns in lines.values() for head in columns))
    texts = [["fault", "server", *heads], ["---"] * (len(heads) + 2)]
    texts += [[FAULTS[fault].title, server, *(columns.get(head, "") for head in heads)] for (fault, server), columns in lines.items()]
    return "\n".join(f"| {' | '.join(text)} |" for text in texts)


def conditions(rows: list[dict], rate: float) -> str:
    """What was executed twice, and what the figures were measured with."""
    counts = collections.defaultdict(collections.Counter)
    for row in rows:
        counts[f"{PROXIES[row['proxy']].title} {row['version']}"].update(
            labs=1, posts=row.get("duplicates", 0), gets=row.get("gets_executed_twice", 0), copies=row.get("copies", 0)
        )
    lines = ["| proxy | labs | POSTs that arrived twice | GETs executed twice | copies |", "|---|---:|---:|---:|---:|"]
    lines += [f"| {name} | {each['labs']} | {each['posts']} | {each['gets']} | {each['copies']} |" for name, each in counts.items()]
    machines = "; ".join(sorted({row["machine"] for row in rows}))
    return "\n".join([*lines, "", f"{rate:.0f} requests/s unless a fault needs a rate of its own, a fifth POSTs, open loop. {machines}."])


def is_disturbed(row: dict) -> bool:
    return row.get("lateness_p99_ms", 0) > LATE or status.saw_busy_machine(row)


def wrong(comparisons: list[Comparison]) -> str:
    """The findings by their kind; empty if there is none."""
    kinds = collections.defaultdict(lambda: collections.defaultdict(list))
    for comparison in comparisons:
        busy = " [busy machine]" if any(map(is_disturbed, comparison.subject.rows)) else ""
        for kind, text in verdict.findings(comparison):
            kinds[kind][f"{comparison.cell}{busy}"].append(text)
    blocks = []
    for kind, found in kinds.items():
        lines = [f"- {cell}: {'; '.join(texts)}" for cell, texts in found.items()]
        blocks.append("\n".join([f"Wrong ({kind}): {len(found)} of {len(comparisons)} cells", *lines]))
    return "\n\n".join(blocks)
