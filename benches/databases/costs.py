"""CPU, memory and latency of a `postgres` listener with one worker, before a primary and a replica."""

import asyncio
import contextlib
import dataclasses
import itertools
import re
import statistics
from collections.abc import Awaitable, Callable
from pathlib import Path

import programs
from lab import Lab, Program
from measure import cpu_seconds, resident_kib
from one_port import LOGIN, SqlProxy, connect, prepare
from postgres import Streaming
from relay import Link, TcpRelay
from sides import pgbouncer, pgpool

LEVELS = {level: level for level in ("leader", "eventual", "read_your_writes")}
# Clients, and the most CPU as a multiple of PgBouncer's.
CPU_GOALS = {"leader": (8, 1.2), "read_your_writes": (16, 1.6)}
MOST_OF_PGPOOL = 0.5
LONG_STATEMENT = 2000
MOST_WITH_LONG_STATEMENTS = 1.5
MOST_SESSION_KIB = 32
MOST_RESULT_KIB = 4096
ROUND_TRIP = 0.002

# A proxy and its port.
Side = tuple[Program, int]


@dataclasses.dataclass(frozen=True)
class Size:
    rounds: int = 7
    sessions: int = 300
    result_mb: int = 1000


QUICK = Size(rounds=1, sessions=30, result_mb=50)


async def pgbench(port: int, protocol: str, clients: int, script: Path | None = None) -> tuple[int, float]:
    """Queries in a second, and their mean time in ms. Its role needs no password, whose hashing would count as CPU for queries."""
    report = await Lab.run(
        programs.postgres() / "pgbench", "-n", f"-f{script}" if script else "-S", "-T1", "-M", protocol, "-c", clients,
        "-h127.0.0.1", "-p", port, "-Upostgres", "postgres")
    return int(re.findall(r"actually processed: (\d+)", report)[0]), float(re.findall(r"latency average = (\S+)", report)[0])


async def long_script(servers: Streaming) -> Path:
    """A lookup as an ORM writes it, with every column by its full name. In the simple protocol the key is a literal, so texts differ."""
    columns = [f"{kind}_{field}" for kind in ("billing", "shipping", "contact", "company", "previous") for field in (
        "first_name", "last_name", "street", "postal_code", "city", "country", "phone", "email", "verified_at", "updated_at")]
    columns.append("created_at")
    names = ", ".join(f'"shop_customers"."{column}"' for column in ("id", *columns))
    statement = f'SELECT {names} FROM "shop_customers" WHERE "shop_customers"."id" = :id ORDER BY "shop_customers"."id" ASC LIMIT 1'
    assert len(statement) >= LONG_STATEMENT, len(statement)
    for step in (
        f"CREATE TABLE shop_customers (id int PRIMARY KEY, {', '.join(f'{column} text' for column in columns)})",
        "INSERT INTO shop_customers SELECT generate_series(1, 100000)",
    ):
        await servers.query(servers.hosts[0], step)
    await servers.replayed(servers.hosts[0])
    script = servers.lab.folder / "long.sql"
    script.write_text(f"\\set id random(1, 100000)\n{statement};\n")
    return script


async def compare_cpu(
    lab: Lab, title: str, sides: dict[str, Side], goals: dict[str, float], size: Size, clients: int, script: Path | None = None
) -> None:
    for _, port in sides.values():
        await pgbench(port, "simple", clients, script)
    for protocol in ("simple", "extended"):
        used: dict[str, list[float]] = {side: [] for side in sides}
        for order in itertools.islice(itertools.cycle(itertools.permutations(sides)), size.rounds):
            for side in order:
                program, port = sides[side]
                before = cpu_seconds(program.process.pid)
                queries, _ = await pgbench(port, protocol, clients, script)
                used[side].append((cpu_seconds(program.process.pid) - before) / queries * 1e6)
        figures = ", ".join(f"{side} {statistics.median(turns):.1f} µs" for side, turns in used.items())
        print(f"CPU per query, {title}, {clients} clients, {protocol}: {figures}")
        for peer, goal in goals.items():
            ratios = [ours / theirs for ours, theirs in zip(used["Bellwether"], used[peer], strict=True)]
            ratio = statistics.median(ratios)
            lab.check(f"at most {goal} times {peer}'s", ratio <= goal, f"{ratio:.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


async def cpu(servers: Streaming, size: Size) -> None:
    lab = servers.lab
    script = await long_script(servers)
    for level, (clients, most) in CPU_GOALS.items():
        async with (
            SqlProxy(servers, "cpu", {level: level}, threads=1) as proxy,
            pgbouncer(servers) as bouncer,
            pgpool(servers, uses_replica=level != "leader") as pool,
        ):
            sides = {"Bellwether": (proxy.program, proxy.ports[level]), "PgBouncer": bouncer}
            goals = {"PgBouncer": most, "Pgpool-II": MOST_OF_PGPOOL}
            await compare_cpu(lab, f"`{level}`", sides | {"Pgpool-II": pool}, goals, size, clients)
            if level == "leader":
                goals = {"PgBouncer": MOST_WITH_LONG_STATEMENTS}
                await compare_cpu(lab, f"`{level}`, statements of 2 kB", sides, goals, size, clients, script)
            await check_placement(proxy, level)


async def check_placement(proxy: SqlProxy, level: str) -> None:
    if level != "leader":
        reads = await proxy.reads(level)
        proxy.lab.check(f"`{level}`: the replica has answered", reads.share() >= 0.9, str(reads))


async def idle_sessions(proxy: SqlProxy, level: str, size: Size) -> None:
    async with contextlib.AsyncExitStack() as stack:
        resident = []
        # The first ones pay for what all share.
        for count in (20, size.sessions):
            for _ in range(count):
                session = await stack.enter_async_context(await connect(proxy.ports[level]))
                await session.execute("SELECT abalance FROM pgbench_accounts WHERE aid = 1")
            await asyncio.sleep(1)
            resident.append(resident_kib(proxy.program.process.pid))
    each = (resident[1] - resident[0]) / size.sessions
    proxy.lab.check(f"`{level}`: an idle session takes at most {MOST_SESSION_KIB} KiB", each <= MOST_SESSION_KIB, f"{each:.1f} KiB")


async def large_result(proxy: SqlProxy, level: str, size: Size) -> None:
    """A row is larger than the goal, so a proxy that collects whole messages misses it."""
    row_mb = 10
    query = "SELECT repeat('x', %s) FROM generate_series(1, %s::int)"
    async with await connect(proxy.ports[level]) as session:
        await session.execute(query, (1, 1))
        before = resident_kib(proxy.program.process.pid)
        growth = received = 0
        async for (text,) in session.cursor().stream(query, (row_mb * 10**6, size.result_mb // row_mb)):
            await asyncio.sleep(0.03 if received else 1)
            received += len(text)
            growth = max(growth, resident_kib(proxy.program.process.pid) - before)
    assert received == size.result_mb * 10**6, received
    goal = f"`{level}`: a result of {size.result_mb} MB takes at most {MOST_RESULT_KIB} KiB"
    proxy.lab.check(goal, growth <= MOST_RESULT_KIB, f"{growth} KiB")


async def memory(servers: Streaming, size: Size) -> None:
    for level, use in itertools.product(CPU_GOALS, (idle_sessions, large_result)):
        # A new process has no freed memory to use again.
        async with SqlProxy(servers, "memory", {level: level}, threads=1) as proxy:
            await use(proxy, level, size)
            await check_placement(proxy, level)


async def barrier(servers: Streaming, size: Size) -> None:
    with contextlib.ExitStack() as stack:
        relays = [TcpRelay(servers.sql, Link(round_trip=ROUND_TRIP)) for _ in servers.hosts]
        for relay, host in zip(relays, servers.hosts, strict=True):
            relay.target = (host, servers.sql)
            stack.enter_context(relay)
        async with SqlProxy(servers, "barrier", LEVELS, [f"127.0.0.1:{relay.port}" for relay in relays], threads=1) as proxy:
            sides = {"direct": relays[0].port} | proxy.ports
            print(f"\n| time of a read, {ROUND_TRIP * 1000:.0f} ms from the servers | {' | '.join(sides)} |\n{'|---' * (len(sides) + 1)}|")
            for clients in (1, 16):
                rounds = [[(await pgbench(port, "simple", clients))[1] for port in sides.values()] for _ in range(min(3, size.rounds))]
                print(f"| {clients} at a time |", *(f"{statistics.median(turns):.2f} ms |" for turns in zip(*rounds, strict=True)))
            print()
            for level in LEVELS:
                await check_placement(proxy, level)


async def measure(lab: Lab, part: Callable[[Streaming, Size], Awaitable[None]], is_quick: bool) -> None:
    size = QUICK if is_quick else Size()
    async with Streaming(lab, "0", max_connections=size.sessions + 100, autovacuum="off") as servers:
        primary = servers.hosts[0]
        await prepare(servers, primary)
        await lab.run(programs.postgres() / "pgbench", "-i", "-h", primary, "-p", servers.sql, **LOGIN)
        await servers.replayed(primary)
        await part(servers, size)
