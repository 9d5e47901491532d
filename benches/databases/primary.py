"""The primary's CPU for the applications of tests/day through a `postgres` listener, as a multiple of that for a direct connection.

Each side has a primary and a replica of its own, so that nothing the proxy asks in the background counts for the direct side. Both do the
same number of operations. A primary's CPU is that of all its processes, also of those that have ended.

A statement costs more when caches have gone cold, so the side with the higher rate would seem cheaper. Under `leader` each client therefore
does every operation on both sides. With a replica the sides take turns, because it matters how many reads wait at a time.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import math
import os
import time
import uuid
from collections.abc import AsyncIterator
from pathlib import Path

import stacks.sql
from cell import GuideProxy, ProxyWay
from databases.postgresql import BehindListener, PostgresSql
from driver import SqlStack, SqlUser
from lab import Lab, family
from measure import thread_seconds
from stack import PATIENCE, DirectWay, Failed, find_stacks

STACKS = find_stacks(stacks.sql)
ROUND = 11  # A write and ten reads.
TURNS = 3
SECONDS = 2
# Sessions are then older than a second, and their statements prepared.
WARM_UP = 1.2
READ_MS = 1.0
FULL_FOR = 16
MOST = 1.15
MOST_WITH_REPLICA = 0.5


@dataclasses.dataclass(frozen=True)
class Case:
    title: str
    level: str
    clients: int
    is_full: bool = False

    @property
    def has_replica(self) -> bool:
        return self.level != "leader"


CASES = {
    "leader": Case("`leader`", "leader", 4),
    "full": Case("`leader` at max_connections", "leader", 4, is_full=True),
    "replica": Case("`read_your_writes`", "read_your_writes", 16),
}


class Servers(PostgresSql):
    # A vacuum would fall into one side's turn. The reserve is for `full`.
    settings = BehindListener.settings | {"autovacuum": "off", "max_connections": 120, "superuser_reserved_connections": 40}

    def cpu_seconds(self) -> float:
        postmaster = self.pid(self.primary)

        def reaped() -> int:
            return sum(map(int, Path(f"/proc/{postmaster}/stat").read_text().rpartition(")")[2].split()[13:15]))

        while True:
            ticks, members = reaped(), family(postmaster)
            living = sum(thread_seconds(Path(f"/proc/{pid}")) for pid in members)
            # A process that is reaped meanwhile would count twice, or not at all.
            if reaped() == ticks and all(Path(f"/proc/{pid}").exists() for pid in members):
                return float(living + ticks / os.sysconf("SC_CLK_TCK"))


@dataclasses.dataclass
class Clients:
    """Those of one stack on one side. Each reads the key that was written last, by any of them."""

    stack: SqlStack
    users: list[SqlUser]
    latest: str = ""
    cpu: float = 0.0

    async def operate(self, client: int, number: int) -> None:
        if number % ROUND == 0:
            await self.users[client].write(key := uuid.uuid4().hex)
            self.latest = key
        elif self.latest and not await self.users[client].read(self.latest):
            raise Failed("a stale read")

    async def counts(self) -> list[int]:
        """The plain reads of the primary and of the replica, and all statements of the primary."""
        servers = self.stack.database
        reads = [await servers.executed(member, self.stack.read_statement()) for member in servers.members]
        return [*reads, sum([await servers.executed(servers.primary, "%", user) for user in ("", "bellwether")])]


async def work(sides: list[Clients], rounds: int) -> None:
    numbers = iter(range(rounds * ROUND))

    async def run(client: int) -> None:
        for number in numbers:
            for side in reversed(sides) if number % 2 else sides:
                await side.operate(client, number)

    async with asyncio.timeout(PATIENCE), asyncio.TaskGroup() as group:
        for client in range(len(sides[0].users)):
            group.create_task(run(client))


async def take_turn(sides: list[Clients], rounds: int) -> None:
    before = [side.stack.database.cpu_seconds() for side in sides]
    await work(sides, rounds)
    # Sessions end, and some requests go on, after the answer.
    await asyncio.sleep(0.1)
    for side, earlier in zip(sides, before, strict=True):
        side.cpu += side.stack.database.cpu_seconds() - earlier


@contextlib.asynccontextmanager
async def clients_of(stack: SqlStack, count: int, proxy: GuideProxy | None = None) -> AsyncIterator[Clients]:
    users = [stack.user(stack, ProxyWay([proxy], 0) if proxy else DirectWay(stack)) for _ in range(math.ceil(count / stack.clients))]
    try:
        await asyncio.wait_for(asyncio.gather(*(user.log_in() for user in users)), PATIENCE)
        yield Clients(stack, [users[number % len(users)] for number in range(count)])
    finally:
        await asyncio.gather(*(user.close() for user in users))


async def make_reads_costly(sides: list[SqlStack]) -> None:
    """Without its index a read scans the table, which is filled until that takes `READ_MS`."""
    stack = sides[0]
    servers, table = stack.database, stack.table

    async def fill(side: SqlStack, rows: int) -> None:
        await side.database.script(f"""
            SET session_replication_role = replica;
            DROP INDEX IF EXISTS {table}_key;
            DELETE FROM {table} WHERE key <> 'welcome';
            INSERT INTO {table} (key) SELECT md5(n::text) FROM generate_series(1, {rows}) n""")
        await side.database.script(f"VACUUM (FULL, ANALYZE) {table}")
        await side.database.script(f"VACUUM {table}")

    trial = 10_000
    await fill(stack, trial)
    await servers.script("SELECT pg_stat_statements_reset()")
    async with clients_of(stack, 1) as clients:
        await work([clients], 2)
    # The mean would include waits for a core.
    question = (
        f"SELECT min(min_exec_time) FROM pg_stat_statements WHERE userid <> 'postgres'::regrole AND query LIKE '{stack.read_statement()}'"
    )
    ((least,),) = await servers.rows(servers.primary, question)
    await asyncio.gather(*(fill(side, round(trial * READ_MS / least)) for side in sides))


async def compare(lab: Lab, case: Case, sides: list[SqlStack], proxy: GuideProxy, seconds: float) -> str:
    """The cell of the table."""
    stack = sides[0]
    if case.has_replica and stack.has_plain_table:
        await make_reads_costly(sides)
    await sides[1].database.caught_up()
    async with clients_of(stack, case.clients) as direct, clients_of(sides[1], case.clients, proxy) as proxied:
        began, rounds = time.monotonic(), 0
        step = math.ceil(2 * case.clients / ROUND)
        while time.monotonic() < began + WARM_UP:
            await asyncio.gather(work([direct], step), work([proxied], step))
            rounds += step
        rounds = max(step, round(2 * rounds / (time.monotonic() - began) * seconds / TURNS))
        before = [await side.counts() for side in (direct, proxied)]
        if case.has_replica:
            for turn in range(TURNS):
                for side in (proxied, direct) if turn % 2 else (direct, proxied):
                    await take_turn([side], rounds)
        else:
            await take_turn([direct, proxied], TURNS * rounds)
        after = [await side.counts() for side in (direct, proxied)]
    theirs, ours = ([b - a for a, b in zip(*pair, strict=True)] for pair in zip(before, after, strict=True))
    operations = TURNS * rounds * ROUND
    ratio = proxied.cpu / direct.cpu
    is_relieved = case.has_replica and stack.keeps_connections
    most = MOST_WITH_REPLICA if is_relieved else MOST
    figures = (
        f"{ratio:.2f}: {proxied.cpu / operations * 1e6:.0f} µs against {direct.cpu / operations * 1e6:.0f} µs, and "
        f"{ours[2] / operations:.2f} statements against {theirs[2] / operations:.2f}, for each of {operations} operations"
    )
    lab.check(f"{stack.name}, {case.title}: at most {most} times the CPU", ratio <= most, figures)
    if not case.has_replica:
        return f"{ratio:.2f}"
    share = ours[1] / max(1, ours[0] + ours[1])
    if is_relieved:
        lab.check(f"{stack.name}: the replica runs {stack.least_share:.0%} of the reads", share >= stack.least_share, f"{share:.1%}")
    return f"{ratio:.2f}, {share:.0%} on the replica"


@contextlib.asynccontextmanager
async def full(clusters: list[Servers], proxy: GuideProxy) -> AsyncIterator[None]:
    """Idle clients take every connection. The application is a superuser meanwhile, so the reserve is room for it and not for the proxy."""
    with contextlib.ExitStack() as connections:

        async def fill(servers: Servers) -> None:
            while connection := await servers.take_connection():
                connections.enter_context(connection)

        # The proxy has served this database before, and goes on doing so.
        session = await clusters[1].connect(proxy.address(), "shop")
        connections.callback(session.terminate)
        for second in range(FULL_FOR + 1):
            await session.fetch("SELECT 1")
            await asyncio.sleep(1)
            # Later, only for what has become free.
            await asyncio.gather(*map(fill, clusters if second in (0, FULL_FOR) else clusters[1:]))
        for servers in clusters:
            await servers.script("ALTER ROLE shop SUPERUSER")
        yield
    for servers in clusters:
        await servers.script("ALTER ROLE shop NOSUPERUSER")


def two_clusters(lab: Lab, kind: type[Servers]) -> list[Servers]:
    clusters = []
    for name in ("direct", "proxied"):
        own = Lab(lab.folder / name, lab.binary, lab.rate, lab.session)
        own.folder.mkdir()
        own.programs = lab.programs
        clusters.append(kind(own))
    return clusters


async def measure(lab: Lab, options: argparse.Namespace) -> None:
    clusters = two_clusters(lab, Servers)
    pairs = {name: [STACKS[name](servers.lab, servers) for servers in clusters] for name in options.stacks if name in STACKS}
    cases = [case for name, case in CASES.items() if name in options.cases]
    cells: dict[str, list[str]] = {name: [] for name in pairs}
    async with clusters[0].running(), clusters[1].running():
        for sides in pairs.values():
            for side in sides:
                side.linger_ms = 0
                await side.prepare()
        for number, case in enumerate(cases):
            async with contextlib.AsyncExitStack() as resources:
                proxy = await resources.enter_async_context(GuideProxy(sides[1], f"proxy-{number}", 2, case.level))
                assert await proxy.leader(proxy.cluster), await proxy.why(proxy.cluster)
                if case.is_full:
                    await resources.enter_async_context(full(clusters, proxy))
                for name, sides in pairs.items():
                    try:
                        cells[name].append(await compare(lab, case, sides, proxy, 1 if options.quick else options.seconds or SECONDS))
                    except* (Failed, TimeoutError) as errors:
                        lab.check(f"{name}, {case.title}: no operation fails", False, repr(errors.exceptions[0])[:200])
                        cells[name].append("failed")
        await asyncio.gather(*(side.close() for sides in pairs.values() for side in sides))
    print(f"\n| the primary's CPU, direct = 1 | {' | '.join(case.title for case in cases)} |\n{'|---' * (len(cases) + 1)}|")
    for name, row in cells.items():
        print(f"| {name} | {' | '.join(row)} |")
    print()
