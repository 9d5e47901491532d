"""The four rules. They compare with the direct clients and count; where they take a time, it is one that the direct clients did not need."""

import asyncio
import collections
import json
import math
import time
from collections.abc import Iterable
from typing import Any

from cell import Cell, Operation, ProxyWay
from events import Day
from lab import EXTRA, NOTICE
from pool_use import pool_use

# Brief harm has a name of its own, so that a stack's reason for an ended session covers no outage.
RULES = {"harm": "H", "brief harm": "H", "harm to readers": "H", "level": "L", "pay": "P", "status": "S"}
# A reader on a TCP port may be moved to the primary, and back.
BRIEF = 2
# A replica that was ejected or rebuilt has this long to get its share again.
RETURN = 45
# For each proxy, whatever its number of workers.
MOST_CONNECTIONS = 4
MOST_STATEMENTS_PER_OPERATION = 3
MOST_STATEMENTS_PER_SECOND = 10
MOST_BOUND = 0.05
# From this duration on, an operation has waited.
SLOW = 2.0
# `status` already reports a wait of this length for a connection of the pool.
POOL_WAIT = 1.0
# Five seconds, and the time that `status` takes to notice and to be asked.
TROUBLE = 6.5
# `status` judges by the last ten seconds.
MEMORY = 10 + NOTICE
ALARMS = ("refusing", "waiting", "recovering")

Span = tuple[float, float]


def overlap(operation: Operation, span: Span) -> float:
    return max(0.0, min(operation.ended, span[1]) - max(operation.began, span[0]))


def summary(operations: list[Operation]) -> str:
    said = collections.Counter(f"{each.kind}: {each.error}" for each in operations)
    return "; ".join(f"{count}× {text}" for text, count in said.most_common(3))


def troubles(operations: Iterable[Operation]) -> list[Span]:
    """The times in which one user has only failed or waited."""
    spans = []
    since: dict[object, float] = {}
    for each in operations:
        if each.error or each.ended - each.began > SLOW:
            spans.append((since.setdefault(each.user, each.began), each.ended))
        if not each.error:
            since.pop(each.user, None)
    return spans


def hull(spans: list[Span]) -> Span:
    return min((span[0] for span in spans), default=math.inf), max((span[1] for span in spans), default=-math.inf)


def union(spans: list[Span]) -> list[Span]:
    merged: list[Span] = []
    for span in sorted(spans):
        merged.append(hull([merged.pop(), span]) if merged and span[0] <= merged[-1][1] else span)
    return merged


def judge_sessions(day: Day, cell: Cell, failed: list[Operation]) -> None:
    if early := [each for each in failed if each.ended < day.drained_from]:
        cell.fault("harm", f"{len(early)} errors before the last tenth of `drain.max`: {summary(early)}")
    complaints = [text for user in cell.users if not user.way.is_direct for at, text in user.complaints if at >= day.span[0]]
    if complaints and day.under_way == 0:
        cell.fault("harm", f"{len(complaints)} errors in the background, first: {complaints[0][:160]}")


def own_errors(proxied: list[Operation], direct: list[Operation]) -> list[Operation]:
    """Those that came while the direct clients had none."""
    first, last = hull([(each.began, each.ended) for each in direct if each.error])
    return [each for each in proxied if each.error and not overlap(each, (first - NOTICE, last + NOTICE))]


def own_wait(proxied: list[Operation], excuses: list[Span]) -> float:
    """The longest time that an operation has taken outside of these spans."""
    excused = union(excuses)
    return max(each.ended - each.began - sum(overlap(each, span) for span in excused) for each in proxied)


def judge_readers(cell: Cell, proxied: list[Operation], direct: list[Operation]) -> None:
    """Only the direct readers can excuse them, because it is no reason for a read to wait that nobody can write."""
    if own := own_errors(proxied, direct):
        cell.fault("harm to readers", f"{len(own)} errors while the direct readers had none: {summary(own)}")
    if (wait := own_wait(proxied, troubles(direct))) > EXTRA:
        cell.fault("harm to readers", f"a wait of {wait:.0f} s that the direct readers did not have")
    ours, theirs = (max(each.ended - each.began for each in operations) for operations in (proxied, direct))
    cell.figures.append(f"readers waited up to {ours:.1f} s, direct {theirs:.1f} s")


def judge_harm(day: Day, cell: Cell, proxied: list[Operation], direct: list[Operation]) -> None:
    failed = [each for each in proxied if each.error]
    most = max(collections.Counter(each.user for each in failed).values(), default=0)
    rule = "brief harm" if most <= BRIEF else "harm"
    if day.under_way is None:
        if own := own_errors(failed, direct):
            cell.fault(rule, f"{len(own)} errors while the direct clients had none: {summary(own)}")
    elif most > day.under_way:
        cell.fault(rule, f"{len(failed)} errors, where each user may have {day.under_way}: {summary(failed)}")
    if cell.stack.has_sessions:
        judge_sessions(day, cell, failed)
    wait = own_wait(proxied, [*troubles(direct), *([day.outage] if day.outage else [])])
    if wait > EXTRA:
        cell.fault("harm", f"a wait of {wait:.0f} s that the direct clients did not have")
    errors = sum(bool(each.error) for each in direct)
    cell.figures.append(f"errors {len(failed)} of {len(proxied)}, direct {errors} of {len(direct)}")


async def judge_level(day: Day, cell: Cell, proxied: list[Operation]) -> None:
    stored = await day.database.stored(cell.stack.all_keys())
    writes = [each for each in proxied if each.kind == "write"]
    if lost := [each for each in writes if not each.error and not stored[each.key] and each.began > day.replicated_from]:
        cell.fault("level", f"{len(lost)} acknowledged writes are lost")
    if twice := [each for each in writes if stored[each.key] > 1]:
        cell.fault("level", f"{len(twice)} writes were applied twice")
    reads = [each for each in proxied if each.kind == "read"]
    if stale := [each for each in reads if each.is_stale and stored[each.key]]:
        cell.fault("level", f"{len(stale)} of {len(reads)} reads were stale")
    if foreign := [each for each in cell.operations if each.is_foreign]:
        cell.fault("level", f"{len(foreign)} reads have shown a row of another tenant")


def alarms(overview: dict[str, Any], *explained: str) -> bool:
    """A busy machine is not the event's doing."""
    causes = {problem["cause"] for problem in (overview["problems"] or {}).values() if problem["state"] in ALARMS}
    return overview["verdict"] != "fine" and not (causes and causes <= {"slow_machine", *explained})


def judge_status(day: Day, cell: Cell, proxied: list[Operation], direct: list[Operation]) -> None:
    # Of all proxies, because a user who hangs at one cannot try the other.
    reasons = [*troubles(proxied), *cell.slow_requests, *([day.outage] if day.outage else [])]
    # A worker that is refused a connection has an error too, though no operation shows it.
    reasons += [(at - NOTICE, at) for user in cell.users if not user.way.is_direct for at, _ in user.complaints]
    for number, proxy in enumerate(cell.proxies, 1):
        own = [each for each in proxied if each.proxy is proxy]
        for began, ended in troubles(own):
            # What slows down the direct clients too, before or after the event, is the test machine.
            is_outside = ended < day.span[0] or began + TROUBLE > day.span[1]
            if is_outside and any(first < ended and began < last for first, last in troubles(direct)):
                continue
            said = [overview for at, overview in proxy.overviews if began <= at <= ended + 1]
            if not any(began + TROUBLE <= at <= ended for at, _ in proxy.overviews):
                continue
            problems = json.dumps([overview["problems"] for overview in said])
            is_outage = day.outage and min(ended, day.outage[1]) - max(began, day.outage[0]) >= TROUBLE
            # That explains any wait but the one that the event has made.
            if "slow_machine" in problems and not is_outage:
                continue
            if not any(map(alarms, said)):
                cell.fault("status", f"proxy {number} said {said[-1]['headline']!r} while a user suffered for {ended - began:.0f} s")
                break
            if day.culprits and not any(culprit in problems for culprit in day.culprits):
                headline = [overview["headline"] for overview in said if alarms(overview)][-1]
                cell.fault("status", f"proxy {number} said {headline!r}, and no problem named {' or '.join(day.culprits)}")
                break
        for at, overview in proxy.overviews:
            has_queued = any(each.began <= at <= each.ended + MEMORY for each in proxied if each.ended - each.began > POOL_WAIT)
            explained = ["postgres_pool_wait"] if has_queued else []
            # Users pause between operations, so `status` can know of an outage first. The next write shows whether it was right.
            following = min((each.began for each in own if each.kind == "write" and each.began >= at), default=at)
            if alarms(overview, *explained) and not any(began <= following and at <= ended + MEMORY for began, ended in reasons):
                cell.fault("status", f"proxy {number} said {overview['headline']!r} while users were well")
                break


async def replica_share(day: Day, cell: Cell) -> tuple[int, int]:
    """How many of some reads through the proxies a replica has served, by the servers' statistics."""

    async def executed() -> list[int]:
        members = (day.database.primary, day.database.replica)
        return [await day.database.executed(member, cell.stack.read_statement()) for member in members]

    before = await executed()
    if day.reads:
        each = cell.stack.reads_per_write if cell.stack.has_sessions else 1
        operations = await cell.rounds(cell.users, day.reads // each // sum(not user.way.is_direct for user in cell.users), each)
    else:
        operations = await cell.rounds(cell.users, 1 if cell.stack.users_per_proxy > 2 else 2, cell.stack.reads_per_write)
    at_primary, at_replica = (later - earlier for earlier, later in zip(before, await executed(), strict=True))
    reads = collections.Counter(each.user.way.is_direct for each in operations if each.kind == "read" and not each.error)
    # A read that was repeated at the primary has saved it nothing.
    return max(0, min(at_replica, reads[False] - (at_primary - reads[True]))), reads[False]


async def measure_share(day: Day, cell: Cell) -> None:
    if not cell.stack.uses_replicas:
        await cell.rounds(cell.users, 2)
        return
    until = time.monotonic() + (0 if day.reads else RETURN)
    while True:
        served, reads = await replica_share(day, cell)
        is_enough = served >= cell.stack.least_share * reads > 0
        if is_enough or time.monotonic() > until:
            break
        await asyncio.sleep(1)
    cell.figures.append(f"replica {served} of {reads}")
    if not is_enough:
        cell.fault("pay", f"a replica that keeps up served {served} of {reads} reads")


async def measure_pay(day: Day) -> None:
    """All proxies log in as one user, so their statements are judged for all cells together."""

    def operations() -> int:
        return sum(not each.user.way.is_direct for cell in day.cells for each in cell.operations)

    began = time.monotonic()
    operations_before = operations()
    _, statements_before = await day.database.proxy_load()
    await asyncio.gather(*(measure_share(day, cell) for cell in day.cells))
    ports, statements = await day.database.proxy_load()
    statements -= statements_before
    count = operations() - operations_before
    most = MOST_STATEMENTS_PER_OPERATION * count + MOST_STATEMENTS_PER_SECOND * len(day.proxies) * (time.monotonic() - began + 1)
    for cell in day.cells:
        for proxy in cell.proxies:
            if (connections := len(ports & proxy.local_ports())) > MOST_CONNECTIONS:
                cell.fault("pay", f"a proxy with {proxy.workers} workers keeps {connections} connections of its own to the primary")
        if statements > most:
            cell.fault("pay", f"the proxies sent the primary {statements} statements of their own for {count} operations")


async def measure_pool(cell: Cell) -> None:
    stack = cell.stack
    if not stack.keeps_connections:
        # A connection outlives its last session only by a second, so these must follow each other closely.
        await cell.rounds(cell.users, 1, 6 // stack.users_per_proxy)
    elif (requests := stack.requests_at_once()) > 1:
        await cell.rounds(cell.users * requests, 2)
    for proxy in cell.proxies:
        proxy.pool_uses.append(await pool_use(proxy))
    # A replacement begins to count anew.
    shared = sum(max(use.loans["shared"] for use in proxy.pool_uses) for proxy in cell.proxies)
    uses = [use for proxy in cell.proxies for use in proxy.pool_uses]
    bound = sum((use.bound for use in uses), collections.Counter())
    sessions = sum(use.sessions for use in uses)
    bonds = f"bound {bound.total()} of {sessions} sampled sessions" + (f" ({', '.join(bound)})" if bound else "")
    cell.figures.append(f"pool of {stack.pool} for up to {max(use.sessions for use in uses)}, changed hands {shared} times, {bonds}")
    if not shared:
        cell.fault("pay", "no connection has changed hands")
    if not stack.may_be_bound and bound.total() >= MOST_BOUND * sessions:
        cell.fault("pay", bonds)


def judge_spread(day: Day, cell: Cell) -> None:
    """Under light load a balancer may pass over the slowest instance, but must not leave all to one."""
    if not (site := cell.stack.site):
        return
    posts = cell.posts()
    counts = [posts[instance.address] for instance in site.before(day.database.primary)]
    cell.figures.append(f"instances {'/'.join(map(str, counts))}")
    if max(counts) == sum(counts):
        cell.fault("pay", f"the instances in front of the primary got {counts} writes")


async def measure_level(day: Day) -> None:
    """The users go on while the replica lags, until the control has shown that this makes a read stale."""
    cells = [cell for cell in day.cells if cell.stack.writes and cell.stack.uses_replicas]
    # Their sessions may be too short for a replica at any level, so they have no control.
    brief = [cell for cell in day.cells if cell.stack.has_sessions and cell not in cells]
    if not cells and not brief:
        return

    async def new_control(cell: Cell) -> Any:
        return await cell.new_user(ProxyWay([await cell.start_proxy("control", 1, "eventual")], 0))

    async def measure(cell: Cell, control: Any) -> None:
        users = [user for user in cell.users if not user.way.is_direct]
        rounds = day.reads // len(users) // 4 if day.reads else 2
        for _ in range(20):
            reads = [each for each in await cell.rounds([*cell.users, control], rounds) if each.kind == "read"]
            if any(each.is_stale for each in reads if each.user is control):
                break
            # A young session may stay on the primary.
            await asyncio.sleep(0.2)
        else:
            cell.fault("level", "the control has had no stale read")
        ours = [each.is_stale for each in reads if each.user in users]
        eventual = [each.is_stale for each in reads if each.user is control]
        cell.figures.append(f"stale {sum(ours)} of {len(ours)}, `eventual` {sum(eventual)} of {len(eventual)}")

    controls = await asyncio.gather(*map(new_control, cells))
    await day.database.caught_up()
    async with day.database.lagging(1):
        await asyncio.gather(*map(measure, cells, controls), *(cell.rounds(cell.users, 2) for cell in brief))


async def judge(day: Day, cell: Cell) -> None:
    proxied = [each for each in cell.operations if each.proxy in cell.proxies or not (each.proxy or each.user.way.is_direct)]
    # A login is several requests, and the first one meets instances that have compiled nothing yet.
    proxied = [each for each in proxied if each.kind != "login" or each.error]
    direct = [each for each in cell.operations if each.user.way.is_direct]
    judge_harm(day, cell, *([each for each in side if each.user not in cell.readers] for side in (proxied, direct)))
    if cell.readers:
        judge_readers(cell, *([each for each in side if each.user in cell.readers] for side in (proxied, direct)))
    await judge_level(day, cell, proxied)
    judge_spread(day, cell)
    judge_status(day, cell, proxied, direct)
