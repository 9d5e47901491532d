"""Prints each cell's result as it comes in, and the table at the end."""

import textwrap
from typing import Any

from maintenance.cell import Cell

LEGEND = """ok: the cell passes. L: Bellwether lost writes. S: it stopped writes. A: it needed `accept-epoch`.
F: a server did not report the expected facts. ?: the cell did not run to its end. -: does not apply, or was not selected."""


class Table:
    def __init__(self, cells: list[tuple[str, str]]) -> None:
        #: By system and event.
        self.marks = dict.fromkeys(cells, "?")

    def enter(self, cell: Cell[Any], seconds: float, with_facts: bool) -> None:
        verdict = cell.verdict
        self.marks[cell.system.name, cell.event.name] = "".join(sorted(verdict.faults)) or "ok"
        print(f"{'FAILED' if verdict.faults else 'ok    '}  {cell.system.name}, {cell.event.name} ({seconds:.0f} s)  {verdict.figures}")
        details = [f"{rule}: {fault}" for rule, faults in verdict.faults.items() for fault in faults]
        for detail in details + (cell.facts if with_facts else []):
            print(textwrap.indent(detail.rstrip(), " " * 10))
        print(end="", flush=True)

    def has_passed(self) -> bool:
        return all(mark == "ok" for mark in self.marks.values())

    def show(self) -> None:
        systems = list(dict.fromkeys(system for system, _ in self.marks))
        events = dict.fromkeys(event for _, event in self.marks)
        head = ["event", *systems]
        rows = [[event, *(self.marks.get((system, event), "-") for system in systems)] for event in events]
        widths = [max(map(len, column)) for column in zip(head, *rows, strict=True)]
        print()
        for row in (head, ["-" * width for width in widths], *rows):
            print(f"| {' | '.join(map(str.ljust, row, widths))} |")
        print(f"\n{LEGEND}")
