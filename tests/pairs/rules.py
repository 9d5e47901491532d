"""The four rules that judge every cell. They read only records, and name no particular feature or fault."""

import math
from collections import Counter
from typing import NamedTuple

from features import MIRROR
from record import DETECTION, DURATION

VISITORS = ("pages", "saves")
#: A cell may lose this many more visits than its baseline, plus one and a half standard deviations.
TOLERATED = 2
#: `status` has to be red if this share of the visitors' requests fails. Its own threshold is 5 %, over a window that differs from ours.
CLEARLY_FAILING = 0.15
#: `status` looks back ten seconds, so it has to be green if nothing has gone wrong for a little longer than that.
CLEARLY_OVER = 12
#: Clients that wait this long justify a red `status`, even if they are served in the end.
SLOW = 1


class Finding(NamedTuple):
    #: The rule and what it objects to, such as `worse:zones` or `status:green`.
    rule: str
    text: str


def judge(cell, records):
    """All findings for a cell. It is compared with those of its baselines that have a record."""
    record = records[cell]
    baselines = {name: (other, records[other]) for name, other in cell.baselines().items() if other in records}
    return [*not_worse(cell, record, baselines), *writes_are_safe(record), *orders_hold(cell, record), *status_is_truthful(cell, record)]


def losses(cell, record, group):
    """How many of a group's visits failed, and how many there were. A save and the read that follows it are one visit."""
    visits = {call.id for call in record.calls if call.group == group and call.looks_for is None and call.sent >= cell.fault.detection}
    failed = [call for call in record.calls if not call.is_served and (call.id in visits or call.looks_for in visits)]
    return sum(not any(each.refuses(call) for each in [cell.fault, *cell.features]) for call in failed), len(visits)


def not_worse(cell, record, baselines):
    """Adding a feature loses no more requests, unless refusing them is its purpose."""
    if cell.fault.is_harmless and not cell.baselines().keys() & set(cell.feature_names):
        # Without this, a proxy that failed every request in every cell would pass all comparisons.
        lost = sum(losses(cell, record, group)[0] for group in VISITORS)
        if lost > TOLERATED:
            yield Finding("worse:proxy", f"{lost} visits were lost, where a direct connection would have lost none")
    for added, (other, baseline) in baselines.items():
        for group in VISITORS:
            lost, visits = losses(cell, record, group)
            # What the baseline refuses on purpose is still not served, so it counts as lost there.
            lost_without, visits_without = losses(other._replace(feature_names=()), baseline, group)
            if not visits or any(each.name == added and each.withholds(group, cell) for each in cell.features):
                continue
            share = (lost + lost_without) / (visits + visits_without)
            chance = TOLERATED + 1.5 * math.sqrt(2 * visits * share * (1 - share))
            if lost - lost_without * visits / visits_without > chance:
                yield Finding(f"worse:{added}", f"{lost} of {visits} {group} were lost, but {lost_without} in {other}")
                break


def writes_are_safe(record):
    """No POST runs twice, none runs if the client is told otherwise, and the next read finds an acknowledged write."""
    runs = Counter(arrival.call for arrival in record.arrivals if arrival.is_executed and arrival.cluster != MIRROR)
    if twice := [call for call in record.calls if call.method == "POST" and runs[call.id] > 1]:
        yield Finding("writes:twice", f"{len(twice)} POSTs were executed more than once")
    if denied := [call for call in record.calls if call.outcome in ("not-executed", "refused") and runs[call.id]]:
        yield Finding("writes:outcome", f"{len(denied)} writes were executed, although their outcome was {denied[0].outcome}")
    reads = [call for call in record.calls if call.looks_for is not None and call.is_served and not call.is_stale]
    if missed := [call for call in reads if not call.has_found]:
        write = record.calls[missed[0].looks_for]
        example = f"a {write.method} went to {write.server} at {write.sent:.1f} s, and its read to {missed[0].server}"
        yield Finding("writes:missed", f"{len(missed)} of {len(reads)} reads missed the write before them: {example}")


def orders_hold(cell, record):
    """Access rules, limits, drains and forced breakers do what they say. Each of them knows what it has promised."""
    for feature in cell.features:
        if text := feature.disobeyed(record):
            yield Finding(f"orders:{feature.name}", text)
    if text := cell.fault.disobeyed(record, cell.features):
        yield Finding(f"orders:{cell.fault_name}", text)


def is_failure(call):
    return call.status is None or call.status >= 500


def keeps_failing(record):
    """Whether the visitors clearly fail or hang in both halves of the time in which `status` is read."""
    middle = (DETECTION + DURATION) / 2
    for start, end in ((DETECTION, middle), (middle, DURATION)):
        calls = [call for call in record.calls if call.group in VISITORS and start <= call.sent < end]
        if sum(map(is_failure, calls)) <= CLEARLY_FAILING * len(calls):
            return False
    return True


def status_is_truthful(cell, record):
    """It is red when clients fail or hang, green when none do, and names the cluster that is at fault."""
    problems = [problem for status in record.statuses for problem in status]
    recent = [call for call in record.calls if call.ended > DURATION - CLEARLY_OVER]
    if not any(is_failure(call) or call.is_stale or call.ended - call.sent > SLOW for call in recent):
        if record.statuses[-1]:
            problem = record.statuses[-1][0]
            yield Finding("status:red", f"no client fails, but status says {problem.title!r} ({problem.cause})")
        return
    if not keeps_failing(record):
        return
    culprit = cell.fault.culprit
    if sum(map(bool, record.statuses)) < len(record.statuses) / 2:
        yield Finding("status:green", f"{sum(map(is_failure, recent))} of {len(recent)} requests failed, but status was mostly green")
    if not problems:
        return
    if culprit and (wrong := [problem for problem in problems if problem.cluster not in (None, culprit)]):
        yield Finding("status:blame", f"{culprit} is at fault, but status says {wrong[0].title!r} ({wrong[0].cause})")
    elif culprit and not any(culprit in problem.mentions for problem in problems):
        yield Finding("status:unnamed", f"{culprit} is at fault, but status only says {problems[0].title!r} ({problems[0].cause})")
