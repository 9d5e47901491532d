"""Judges Bellwether's writes by those that went through HAProxy at the same time."""

import collections
import itertools
import math

from maintenance.writers import Write, Writer

#: Either proxy probes once a second, so it may notice a change this much later than the other.
NOTICE = 2.0
#: A writer that has had no acknowledgement for this long is considered stopped.
PAUSED = 1.0
#: Asynchronous replication may lose what was acknowledged this shortly before a crash.
UNREPLICATED = 0.5


def lost(writes: list[Write], stored: collections.Counter[int]) -> list[Write]:
    return [write for write in writes if not write.error and not stored[write.number]]


def avoidable_losses(ours: list[Write], theirs: list[Write], stored: collections.Counter[int], crashed_at: float | None) -> list[Write]:
    """Our lost writes, except for those from a time at which HAProxy's writes were lost too, or from just before a crash."""
    their_losses = [write.ended for write in lost(theirs, stored)]
    return [
        write for write in lost(ours, stored)
        if not any(abs(write.ended - at) <= NOTICE for at in their_losses)
        and not (crashed_at and crashed_at - UNREPLICATED <= write.began <= crashed_at)
    ]


def avoidable_stop(ours: list[Write], theirs: list[Write], stored: collections.Counter[int]) -> float:
    """The total time for which we acknowledged nothing, while HAProxy served writes that were kept."""
    safe = [write.ended for write in theirs if not write.error and stored[write.number]]
    acknowledged = [-math.inf, *(write.ended for write in ours if not write.error), math.inf]
    total = 0.0
    for start, end in itertools.pairwise(acknowledged):
        if end - start > PAUSED:
            served = [at for at in safe if start < at < end]
            total += sum(later - earlier for earlier, later in itertools.pairwise(served) if later - earlier <= PAUSED)
    return total


class Verdict:
    def __init__(self) -> None:
        #: By the letter that the table shows.
        self.faults: dict[str, list[str]] = collections.defaultdict(list)
        self.figures = ""

    def judge(self, ours: list[Writer], theirs: list[Writer], stored: collections.Counter[int], crashed_at: float | None) -> None:
        our_writes, their_writes = ([write for writer in side for write in writer.writes] for side in (ours, theirs))
        if losses := avoidable_losses(our_writes, their_writes, stored, crashed_at):
            self.faults["L"].append(f"{len(losses)} acknowledged writes were lost at a time when HAProxy lost none")
        if repeated := [write for write in our_writes if stored[write.number] > 1]:
            self.faults["L"].append(f"{len(repeated)} writes were stored more than once")
        stops = {our.kind: avoidable_stop(our.writes, their.writes, stored) for our, their in zip(ours, theirs, strict=True)}
        for kind, seconds in stops.items():
            if seconds > NOTICE:
                self.faults["S"].append(f"{kind}: no write for {seconds:.1f} s in which HAProxy served writes safely")

        def summary(writes: list[Write]) -> str:
            failed = sum(bool(write.error) for write in writes)
            return f"{len(writes) - failed} acknowledged, {len(lost(writes, stored))} lost, {failed} failed"

        self.figures = f"Bellwether: {summary(our_writes)}, {max(stops.values()):.1f} s behind; HAProxy: {summary(their_writes)}"
