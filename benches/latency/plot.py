#!/usr/bin/env python3
"""Draws the 90th percentiles that run.py measured as one SVG, with a group of bars for each row.

    benches/latency/plot.py latency.json --output docs/latency.svg

With several files, a later one replaces the rows that it repeats.
"""

import argparse
import json
import math
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "overload"), str(HERE.parent)]

from overload.plot import INK, STYLES, WIDTH, text

from cell import Json
from rows import IDEAL, LABELS, Row

#: The colour and the opacity of each bar, from the top down.
BARS = {
    "envoy": (STYLES["envoy"].colour, 1),
    "haproxy": (STYLES["haproxy"].colour, 1),
    "default": (STYLES["bellwether"].colour, 0.5),
    "least_loaded": (STYLES["bellwether"].colour, 1),
    IDEAL: (INK, 0.6),
}
LABEL_WIDTH = 200
#: This leaves room for the figure behind the longest bar.
FIGURE_WIDTH = 84
TOP = 100
LINE = 26


def headings(row: Row) -> tuple[str, str, str]:
    callers = "One proxy" if row.callers == 1 else f"{row.callers} callers" + (" in a mesh" if row.mesh else "")
    workers = "1 worker" if row.workers == 1 else f"{row.workers} workers"
    return f"{callers}, {row.load:.0%} load", f"{row.servers} × {row.server.title()}, {workers}", f"{row.mean * 1000:g} ms per request"


def draw(rows: list[Json]) -> str:
    title = "Response time at the 90th percentile (each column has its own scale)"
    column = (WIDTH - LABEL_WIDTH) / len(rows)
    parts = [text(0, 16, title, "start", "bold")]
    for number, measured in enumerate(rows):
        left = LABEL_WIDTH + number * column
        scale = (column - FIGURE_WIDTH) / max(measured["results"][contender]["p90"] for contender in BARS)
        heading, servers, requests = headings(Row(**measured["row"]))
        parts.append(text(left, TOP - 50, heading, "start", "bold"))
        parts += [text(left, TOP - 32, servers, "start"), text(left, TOP - 15, requests, "start")]
        for line, (contender, (colour, opacity)) in enumerate(BARS.items()):
            y, p90 = TOP + line * LINE, measured["results"][contender]["p90"]
            weight = "bold" if contender == "least_loaded" else "normal"
            if number == 0:
                parts.append(text(LABEL_WIDTH - 10, y + 14, LABELS[contender], "end", weight))
            parts.append(f'<rect x="{left:.0f}" y="{y}" width="{p90 * scale:.1f}" height="18" fill="{colour}" opacity="{opacity}"/>')
            parts.append(text(left + p90 * scale + 6, y + 14, f"{p90:,.0f} ms", "start", weight))
    root = f'viewBox="0 0 {WIDTH} {TOP + len(BARS) * LINE}" font-family="Helvetica, Arial, sans-serif" font-size="13" fill="{INK}"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" role="img" {root}>', f"<title>{title}</title>", *parts, "</svg>\n"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", type=Path, nargs="+", help="results of run.py")
    parser.add_argument("--output", type=Path, required=True)
    parser.add_argument("--rows", default="one-90,many-80,many-70", help="up to three rows (one-90,many-80,many-70)")
    options = parser.parse_args()
    try:
        measured = {name: row for file in options.files for name, row in json.loads(file.read_text())["rows"].items()}
        rows = [measured[name] for name in options.rows.split(",")]
        results = [row["results"][contender] for row in rows for contender in BARS]
    except (OSError, ValueError) as problem:
        sys.exit(f"plot: cannot read the results of run.py: {problem}")
    except KeyError as missing:
        sys.exit(f"plot: there is no result for {missing}")
    if any(result.get("distorted") or result["p90"] == math.inf for result in results):
        sys.exit("plot: a row is distorted, or a tenth of its requests failed. Run it again on an idle machine.")
    options.output.write_text(draw(rows))


if __name__ == "__main__":
    main()
