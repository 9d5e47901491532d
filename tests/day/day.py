"""Crosses stacks with the events of an ordinary day, holds each cell to four rules, and prints the table."""

import argparse
import asyncio
import contextlib
import functools
import json
import math
import sys
import time
from pathlib import Path

import rules
import stacks
import steady
from cell import Cell
from databases import Database
from databases.mysql import MariaDb, MySql
from databases.postgresql import Patroni, PatroniSql, Postgres, PostgresSql
from databases.sentinel import Sentinel
from events import EVENTS, Day, Event
from lab import Lab, Refused, run_parts
from stack import Site, Stack, find_stacks

STACKS = find_stacks(stacks)
DATABASES = {each.name: each for each in (Postgres, Patroni, PostgresSql, PatroniSql, MariaDb, MySql, Sentinel)}
QUICK = {"postgres": ["nothing", "busy", "stall"], "postgres-sql": ["paused-switchover"], "sentinel": ["stall"]}
# They need no other language.
QUICK_SQL = ("asyncpg", "tenants")
LEGEND = """ok: all rules hold. In capitals: the rules that are broken: H no harm, L the level holds, P it pays, S `status` is true.
A number: a rule cannot be kept, for the reason below. FILE: the proxy refuses the guide's file. -: does not apply. ?: did not run."""


class Table:
    def __init__(self) -> None:
        #: By database and stack, then by event.
        self.marks: dict[tuple[str, str], dict[str, str]] = {}
        self.reasons: list[str] = []

    def enter(self, lab: Lab, event: Event, cell: Cell) -> None:
        stack = cell.stack
        known = stacks.LIMITS | stack.limits
        limits = {rule: known[event.name, rule] for rule in cell.faults if (event.name, rule) in known}
        self.reasons.extend(reason for reason in limits.values() if reason not in self.reasons)
        broken = "".join(sorted({rules.RULES[rule] for rule in cell.faults if rule not in limits}))
        notes = "".join(f"({self.reasons.index(reason) + 1})" for reason in limits.values())
        self.marks[stack.database.name, stack.name][event.name] = broken + notes or "ok"
        lab.check(f"{stack.database.name}, {event.name}, {stack.name}", not broken, "; ".join(cell.figures))
        for rule, faults in cell.faults.items():
            for fault in faults:
                print(f"          {rule}{', known' if rule in limits else ''}: {fault}", flush=True)

    def show(self) -> None:
        for database in DATABASES:
            columns = {stack: marks for (name, stack), marks in self.marks.items() if name == database}
            rows = [[event, *(marks[event] for marks in columns.values())] for event in next(iter(columns.values()), [])]
            if not rows:
                continue
            head = [database, *columns]
            widths = [max(map(len, column)) for column in zip(head, *rows, strict=True)]
            print()
            for row in (head, ["-" * width for width in widths], *rows):
                print(f"| {' | '.join(map(str.ljust, row, widths))} |")
        print(f"\n{LEGEND}")
        for number, reason in enumerate(self.reasons, 1):
            print(f"({number}) {reason}")


def write_record(lab: Lab, cell: Cell, began: float) -> None:
    """What users and `status` have seen, in the order of time, for `--keep`."""
    lines = []
    for each in cell.operations:
        result = each.error or ("stale" if each.is_stale else "ok")
        way = each.proxy.name if each.proxy else "direct"
        lines.append((each.began, f"{way} {each.kind} {each.key} {each.ended - each.began:.2f} s {result}"))
    for user in cell.users:
        way = user.way.proxy.name if user.way.proxy else "direct"
        lines.extend((at, f"{way} in the background: {text}") for at, text in user.complaints)
    for proxy in cell.proxies:
        lines.extend((at, f"{proxy.name} status {json.dumps(overview)}") for at, overview in proxy.overviews)
    (lab.folder / f"{cell.name}.record").write_text("".join(f"{at - began:7.2f} {text}\n" for at, text in sorted(lines)))


async def run_event(lab: Lab, table: Table, database: Database, event: Event, chosen: list[Stack]) -> None:
    """Each event gets new proxies, so that its cells are the same when it runs alone."""
    async with contextlib.AsyncExitStack() as resources:
        day = Day(database, [])
        for stack in chosen:
            if stack.pool:
                stack.use_pool(held=int(event.name == "frozen-instance"))
            try:
                day.cells.append(await resources.enter_async_context(Cell(stack, event.name)))
            except Refused as refusal:
                table.marks[database.name, stack.name][event.name] = "FILE"
                lab.check(f"{database.name}, {event.name}, {stack.name}", False, str(refusal))
        if not day.cells:
            return
        await database.caught_up()
        await asyncio.gather(*(cell.rounds(cell.users, 1) for cell in day.cells))
        for cell in day.cells:
            for number, user in enumerate(cell.users):
                cell.keep_working(user, after=number * cell.stack.pause_of(user) / len(cell.users))
        await asyncio.sleep(1)
        began = time.monotonic()
        async with day.resources:
            await event.act(day)
            day.span = (began, time.monotonic())
            await database.caught_up()
            await asyncio.sleep(1)
            await asyncio.gather(*(cell.finish_work() for cell in day.cells))
            await rules.measure_pay(day)
            await asyncio.gather(*(rules.measure_pool(cell) for cell in day.cells if cell.stack.pool))
            await rules.measure_level(day)
        await database.caught_up()
        for cell in day.cells:
            await rules.judge(day, cell)
        if chosen[0].pool and event.name in steady.EVENTS:
            await steady.measure(day)
        for cell in day.cells:
            write_record(lab, cell, began)
            table.enter(lab, event, cell)
        print(f"        {event.name} took {time.monotonic() - began:.0f} s", flush=True)


def groups(chosen: list[Stack], most: int) -> list[list[Stack]]:
    """As few as possible, of about one size."""
    count = math.ceil(len(chosen) / most)
    return [chosen[first::count] for first in range(count)]


async def run_database(
    table: Table, kind: type[Database], kinds: list[type[Stack]], events: list[Event], together: int | None, has_pool: bool, lab: Lab
) -> None:
    database = kind(lab)
    if has_pool:
        database.settings = database.settings | steady.LOGGING
    chosen = [stack(lab, database) for stack in kinds]
    for stack in chosen:
        if has_pool:
            stack.use_pool()
        table.marks[database.name, stack.name] = {event.name: "?" if event.applies(stack) else "-" for event in events}
    chosen = [stack for stack in chosen if any(event.applies(stack) for event in events)]
    if not chosen:
        return
    async with database.running(), contextlib.AsyncExitStack() as resources:
        sites: dict[type[Site], Site] = {}
        for stack in chosen:
            if stack.application and stack.application not in sites:
                sites[stack.application] = stack.application(lab, database)
                await sites[stack.application].prepare()
            stack.site = sites.get(stack.application)
            resources.push_async_callback(stack.close)
            await stack.prepare()
        await database.caught_up()
        for site in sites.values():
            await asyncio.gather(*map(site.start, site.instances))
        for event in events:
            for group in groups([stack for stack in chosen if event.applies(stack)], together or database.most_stacks or len(chosen)):
                await run_event(lab, table, database, event, group)


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/day/run.sh", description=__doc__)
    parser.add_argument("binary", type=Path, help="Bellwether")
    for option, names in (("--databases", DATABASES), ("--stacks", STACKS), ("--events", EVENTS)):
        parser.add_argument(option, nargs="+", choices=names, default=list(names), metavar="NAME", help=f"of {', '.join(names)}")
    parser.add_argument("--quick", action="store_true", help="only the slice for continuous integration")
    parser.add_argument("--pool", action="store_true", help="only the SQL stacks, with a pool of a sixth of their connections")
    parser.add_argument("--together", type=int, metavar="N", help="the most stacks that go through an event at once (all; 4 with SQL)")
    parser.add_argument("--keep", action="store_true", help="keep configurations, logs, and the record of each cell")
    options = parser.parse_args()
    if options.together is not None and options.together < 1:
        parser.error("--together must be at least 1")
    table = Table()
    parts = {}
    for name in options.databases:
        kinds = [STACKS[stack] for stack in options.stacks if name in STACKS[stack].databases]
        kinds = [kind for kind in kinds if not (options.quick and kind.has_sessions) or kind.name in QUICK_SQL]
        kinds = [kind for kind in kinds if kind.has_sessions or not options.pool]
        events = [EVENTS[event] for event in options.events if not options.quick or event in QUICK.get(name, [])]
        if kinds and events:
            parts[name] = functools.partial(run_database, table, DATABASES[name], kinds, events, options.together, options.pool)
    if not parts:
        parser.error("that leaves no cell")
    began = time.monotonic()
    try:
        return asyncio.run(run_parts(str(options.binary.resolve()), parts, 0, options.keep))
    finally:
        table.show()
        print(f"{time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    sys.exit(main())
