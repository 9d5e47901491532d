"""The faults of Bellwether that `known.toml` lists, which a run prints but does not fail on."""

import fnmatch
import tomllib
from pathlib import Path
from typing import NamedTuple


class Known(NamedTuple):
    fault: str
    rules: list[str]
    cells: list[str]

    def covers(self, cell):
        return any(cell.matches(pattern) for pattern in self.cells)

    def explains(self, cell, finding):
        return any(fnmatch.fnmatchcase(finding.rule, rule) for rule in self.rules) and self.covers(cell)


def load():
    return [Known(**entry) for entry in tomllib.loads(Path(__file__).with_suffix(".toml").read_text()).get("known", [])]
