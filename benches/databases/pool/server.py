"""The server's CPU through a pool, as a multiple of that for direct connections, and its logins in steady state.

As in `primary`, each side has its own servers, and each client does every operation on both sides. The two therefore have the same
number of clients, the same work and the same rate, and a busy machine disturbs them alike. All statements go to the primary.
"""

import argparse
import asyncio
import contextlib
import itertools
import time

import primary
from cell import GuideProxy
from driver import SqlStack
from lab import Lab
from pool import CLIENTS, SIZE, cheap_verifier
from pool.workloads import WORKLOADS, Workload
from postgres import FAILURES
from primary import ROUND, Clients, clients_of
from stack import PATIENCE, Failed

STACKS = WORKLOADS | primary.STACKS
MOST_CPU = 1.2
SECONDS = 5
# Drivers prepare a statement after up to five executions, and the server keeps its plan after five more.
WARM_READS = 11
COLUMNS = ("clients", "pool", "server CPU ÷ direct", "µs, pool", "µs, direct", "logins", "logins of the proxy's role", "connections")


class Servers(primary.Servers):
    # Room for every client, even if all are pinned. Statistics would add to the cost of each statement.
    settings = primary.Servers.settings | {"max_connections": 2 * CLIENTS, "log_connections": "on", "pg_stat_statements.track": "none"}

    def logins(self, role: str) -> int:
        return int(self.log(self.primary).read_text(errors="replace").count(f"connection authorized: user={role}"))

    async def connections(self) -> int:
        return len(await self.rows(self.primary, "SELECT FROM pg_stat_activity WHERE usename = 'shop'"))


def sizes(stack: SqlStack, is_quick: bool) -> tuple[int, int]:
    """Of the clients and of the pool. Most applications need a process for each client, so they get a tenth of both."""
    if isinstance(stack, Workload) and not is_quick:
        return CLIENTS, SIZE
    if stack.name == "mediawiki":
        # Each request may wait for a second connection while it holds one.
        return 4, 5
    return CLIENTS // 10, SIZE // 10


async def warm_up(sides: list[Clients]) -> None:
    """A server process fills its caches in its first statements. The direct side has more processes, so that would flatter the pool."""
    stack = sides[0].stack
    reads = WARM_READS if stack.keeps_connections and getattr(stack, "keeps_plans", True) else 1
    async with asyncio.timeout(PATIENCE):
        for number in (0, *[1] * reads):
            await asyncio.gather(*(side.operate(client, number) for side in sides for client in range(len(side.users))))


async def work(sides: list[Clients], seconds: float) -> int:
    """Returns the number of operations on each side."""
    numbers = itertools.count()
    until = time.monotonic() + seconds

    async def run(client: int) -> None:
        while time.monotonic() < until:
            number = next(numbers)
            for side in reversed(sides) if number % 2 else sides:
                await side.operate(client, number)

    async with asyncio.timeout(seconds + PATIENCE), asyncio.TaskGroup() as group:
        for client in range(len(sides[0].users)):
            group.create_task(run(client))
    return next(numbers)


async def compare(lab: Lab, direct: SqlStack, pooled: SqlStack, seconds: float, is_quick: bool) -> list[object]:
    """The row of the table."""
    clients, pooled.pool = sizes(pooled, is_quick)
    servers = pooled.database

    def counters() -> list[float]:
        return [servers.cpu_seconds(), direct.database.cpu_seconds(), servers.logins("shop"), servers.logins("bellwether")]

    async with GuideProxy(pooled, f"proxy-{pooled.name}", 1, "leader") as proxy, contextlib.AsyncExitStack() as resources:
        assert await proxy.leader(proxy.cluster), await proxy.why(proxy.cluster)
        sides = [await resources.enter_async_context(side) for side in (clients_of(direct, clients), clients_of(pooled, clients, proxy))]
        await warm_up(sides)
        await work(sides, primary.WARM_UP)
        before = counters()
        operations = await work(sides, seconds)
        # Sessions end, and some requests go on, after the answer.
        await asyncio.sleep(0.1)
        ours, theirs, logins, own_logins = (later - earlier for earlier, later in zip(before, counters(), strict=True))
        connections = await servers.connections()
    ratio = ours / theirs
    lab.check(f"{pooled.name}: at most {MOST_CPU} times the server's CPU", ratio <= MOST_CPU, f"{ratio:.2f}")
    lab.check(f"{pooled.name}: no server login", not logins, f"{logins} in {operations} operations and {seconds:g} s")
    if isinstance(pooled, Workload):
        # Pinning every session would meet the other two goals.
        lab.check(f"{pooled.name}: at most {pooled.pool} connections", connections <= pooled.pool, str(connections))
    costs = [round(cpu / operations * 1e6) for cpu in (ours, theirs)]
    return [clients, pooled.pool, f"{ratio:.2f}", *costs, logins, own_logins, connections]


async def measure(lab: Lab, options: argparse.Namespace) -> None:
    clusters = primary.two_clusters(lab, Servers)
    seconds = options.seconds or (1 if options.quick else SECONDS)
    rows = {}
    async with clusters[0].running(), clusters[1].running():
        for name in options.stacks:
            direct, pooled = sides = [STACKS[name](servers.lab, servers) for servers in clusters]
            for side in sides:
                # Hundreds of logins would take long with the usual verifier, but JDBC refuses a cheaper one.
                password = side.database.password
                await side.database.set_password("shop", cheap_verifier(password) if name in WORKLOADS else password)
                side.linger_ms = 0
                await side.prepare()
            try:
                rows[name] = await compare(lab, direct, pooled, seconds, options.quick)
            except* (Failed, *FAILURES) as errors:
                lab.check(f"{name}: no operation fails", False, repr(errors.exceptions[0])[:200])
                rows[name] = ["failed"]
            await asyncio.gather(*(side.close() for side in sides))
    print(f"\n| one write in {ROUND} operations | {' | '.join(COLUMNS)} |\n{'|---' * (len(COLUMNS) + 1)}|")
    for name, row in rows.items():
        print(f"| {name} | {' | '.join(map(str, row))} |")
    print()
