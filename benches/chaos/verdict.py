"""Whether Bellwether with its defaults keeps its promise in a cell: one fault, under one policy, in one topology."""

import dataclasses
import math

import faults
import proxies
import status

#: The losses that are compared, each by itself.
LOSSES = {"get": "GETs", "post": "POSTs", "after": "requests after the end"}
#: The part of an even share below which an endpoint counts as starved.
STARVED = 0.3


@dataclasses.dataclass(frozen=True)
class Cell:
    fault: str
    server: str
    policy: str
    topology: str

    def __str__(self) -> str:
        return f"{self.fault} ({self.server}), {self.policy}, {self.topology}"


@dataclasses.dataclass
class Runs:
    """The rows of one proxy in one cell, one for each seed."""

    proxy: str
    rows: list[dict]

    @property
    def problem(self) -> str | None:
        return next((row["problem"] for row in self.rows if "problem" in row), None)

    def lost(self, what: str) -> int:
        return sum(row["lost"][what] for row in self.rows)

    def total(self, what: str) -> int:
        return sum(row[what] for row in self.rows)


@dataclasses.dataclass
class Comparison:
    cell: Cell
    subject: Runs
    peers: list[Runs]
    before: Runs | None


def beyond_chance(ours: int, theirs: int) -> bool:
    """Losses are counts of rare events, so the variance of their difference is their sum. Two standard deviations are allowed."""
    return ours - theirs > 2 * math.sqrt(ours + theirs)


def findings(comparison: Comparison) -> list[tuple[str, str]]:
    """What is wrong, as (kind, text)."""
    subject, before = comparison.subject, comparison.before
    fault = faults.ALL[comparison.cell.fault]
    everyone = [subject, *comparison.peers, *([before] if before else [])]
    if broken := [runs for runs in everyone if runs.problem]:
        return [("no result", f"{runs.proxy}: {runs.problem.splitlines()[-1][:200]}") for runs in broken]
    found = []
    for what, words in LOSSES.items():
        lost = subject.lost(what)
        best = min(comparison.peers, key=lambda peer, what=what: peer.lost(what), default=None)
        if best and beyond_chance(lost, best.lost(what)):
            found.append(("peers", f"lost {lost} {words}, {proxies.ALL[best.proxy].title} {best.lost(what)}"))
        if before and beyond_chance(lost, before.lost(what)):
            found.append(("earlier build", f"lost {lost} {words}, before {before.lost(what)}"))
    if twice := subject.total("duplicates"):
        found.append(("twice", f"{twice} POSTs arrived twice"))
    if copies := subject.total("copies"):
        found.append(("twice", f"{copies} requests were copied"))
    for row in subject.rows:
        if fault.judges_shares and row["least_share"] < STARVED:
            found.append(("share", f"ten seconds after the end an endpoint got {row['least_share']:.0%} of an even share"))
        found += [("status", error) for error in status.errors(fault, row)]
    return found
