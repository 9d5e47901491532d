"""From figures to the table of docs/benchmarks.md.

A cell is the median over the rounds. A ratio is the mean of the ratios within the rounds, with its standard error, and names
the version that it refers to.
"""

import math
import statistics
from typing import Any

import peers
from scenarios import Policies, Scenario

SUBJECT = peers.Bellwether.name
Row = dict[str, Any]


def row(scenario: Scenario, values: dict[str, list[float]]) -> Row:
    """What one scenario found, ready for JSON."""
    mine = values.get(scenario.subject, [])
    others = [label for label in values if label != scenario.subject and label not in (peers.Nginx.name, peers.Envoy.name)]
    ratios = {label: ratio(mine, values[label]) for label in others if mine and all(values[label])}
    return {
        "key": scenario.key,
        "title": scenario.title,
        "unit": scenario.unit,
        "digits": scenario.digits,
        "subject": scenario.subject,
        "values": {label: [round(figure, 4) for figure in figures] for label, figures in values.items()},
        "ratios": ratios,
        "failed": scenario.failed,
    }


def ratio(mine: list[float], theirs: list[float]) -> dict[str, float]:
    each = [one / other for one, other in zip(mine, theirs, strict=True)]
    error = {"error": statistics.stdev(each) / math.sqrt(len(each))} if len(each) > 1 else {}
    return {"mean": statistics.mean(each), **error}


def markdown(results: dict[str, Any]) -> str:
    columns, facts = results["columns"], results["machine"]
    lines = [f"| measured | {' | '.join(columns.values())} | ratio |", "|---|" + "---:|" * len(columns) + "---|"]
    for found in results["rows"]:
        cells = [cell(found, found["subject"] if label == SUBJECT else label) for label in columns]
        lines.append(f"| {found['title']} | {' | '.join(cells)} | {ratio_cell(found, columns)} |")
    lines += [
        "",
        (
            f"{facts['processor']}, {facts['cpus']} CPUs, Linux {facts['kernel']}, load {facts['load_at_start']} at the start; "
            f"{results['rounds']} rounds with turns of {results['seconds']} s."
        ),
    ]
    lines += [f'Failed requests in "{found["title"]}": {found["failed"]}.' for found in results["rows"] if found["failed"]]
    for found in results["rows"]:
        if found["key"] == Policies.key and SUBJECT in found["values"]:
            lines += variants(found)
    return "\n".join(lines)


def variants(found: Row) -> list[str]:
    """A table of its own for a row about many variants of Bellwether."""
    of = {label: statistics.median(figures) for label, figures in found["values"].items()}
    plain = of.pop(SUBJECT)
    return [
        "",
        f"| {found['title']} | figure | difference |",
        "|---|---:|---:|",
        f"| defaults | {plain:,.0f} | |",
        *(f"| {label} | {figure:,.0f} | {figure - plain:+,.0f} |" for label, figure in of.items()),
    ]


def cell(found: Row, label: str) -> str:
    figures = found["values"].get(label)
    if not figures:
        return "-"
    return f"{statistics.median(figures):,.{found['digits']}f} {found['unit']}".strip()


def ratio_cell(found: Row, columns: dict[str, str]) -> str:
    parts = []
    for label, figure in found["ratios"].items():
        if label in columns:
            error = f" ±{figure['error']:.2f}" if "error" in figure else ""
            parts.append(f"{figure['mean']:.2f}{error} of {columns[label]}")
    return "<br>".join(parts)
