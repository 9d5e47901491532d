"""Thousands of clients on one pool: errors, connections at the members, memory, and a paused switchover."""

import asyncio
import collections
import contextlib
import signal
import time
import uuid
from collections.abc import AsyncIterator

import asyncpg

import programs
from lab import Lab
from measure import resident_kib
from one_port import SqlProxy
from pool import SIZE, Side, ours, peer, running
from postgres import FAILURES, Streaming

SCHEMA = "CREATE TABLE notes (key uuid); CREATE INDEX ON notes (key)"
CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE usename IN ('shop', 'bellwether')"
MOST_CONNECTIONS = SIZE + 4
MOST_IDLE_MIB = 64
WORKERS = (1, 32)


class Load:
    """Each session writes a row and reads it back."""

    def __init__(self, sessions: list[asyncpg.Connection]) -> None:
        self.sessions = sessions
        self.errors: collections.Counter[str] = collections.Counter()
        self.written: list[uuid.UUID] = []

    async def turn(self, session: asyncpg.Connection) -> None:
        key = uuid.uuid4()
        await session.execute("INSERT INTO notes VALUES ($1)", key)
        self.written.append(key)
        if await session.fetchval("SELECT count(*) FROM notes WHERE key = $1", key) != 1:
            self.errors["a row is not there exactly once"] += 1

    async def run(self, until: asyncio.Event) -> None:
        """Each session has a last turn after `until`."""

        async def work(session: asyncpg.Connection) -> None:
            try:
                while not until.is_set():
                    await self.turn(session)
                await self.turn(session)
            except FAILURES as error:
                self.errors[repr(error)] += 1

        await asyncio.gather(*map(work, self.sessions))

    @contextlib.asynccontextmanager
    async def working(self) -> AsyncIterator[None]:
        is_over = asyncio.Event()
        async with asyncio.timeout(180), asyncio.TaskGroup() as tasks:
            tasks.create_task(self.run(is_over))
            yield
            is_over.set()

    def __str__(self) -> str:
        return "; ".join([f"{len(self.written)} writes and reads", *(f"{count}× {text}" for text, count in self.errors.most_common(3))])


@contextlib.asynccontextmanager
async def peak_connections(servers: Streaming) -> AsyncIterator[dict[str, int]]:
    """By member. psql takes the samples, because our own loop is busy with the clients."""
    script = servers.lab.folder / "watch.sql"
    script.write_text(f"{CONNECTIONS} \\watch 0.05\n")
    command = [programs.postgres() / "psql", "-XAt", "-f", script, "-p", servers.sql, "-Upostgres"]
    watchers = {host: await servers.lab.start(f"watch-{uuid.uuid4().hex}", *command, "-h", host) for host in servers.hosts}
    peaks: dict[str, int] = {}
    yield peaks
    for host, watcher in watchers.items():
        assert watcher.alive(), watcher.said()
        await watcher.end()
        peaks[host] = max(map(int, watcher.log.read_text().split()))


async def serve(servers: Streaming, side: Side, clients: int, seconds: float) -> None:
    lab = servers.lab
    before = resident_kib(side.program.process.pid) / 1024
    async with peak_connections(servers) as peaks, side.sessions(clients) as sessions:
        load = Load(sessions)
        async with load.working():
            await asyncio.sleep(seconds)
        await asyncio.sleep(2)
        idle = resident_kib(side.program.process.pid) / 1024 - before
    title = f"{side.name}, {clients} clients"
    lab.check(f"{title}: no error", not load.errors, str(load))
    said = "primary {}, replica {}".format(*peaks.values())
    lab.check(f"{title}: at most {MOST_CONNECTIONS} connections at a member", 0 < max(peaks.values()) <= MOST_CONNECTIONS, said)
    said = f"{idle:.1f} MiB, beside {before:.1f} without clients"
    lab.check(f"{title}: idle after their work, they take at most {MOST_IDLE_MIB} MiB", idle <= MOST_IDLE_MIB, said)


async def switch_over(servers: Streaming, side: Side, proxy: SqlProxy, clients: int) -> None:
    lab = servers.lab
    primary, replica = servers.hosts
    async with side.sessions(clients) as sessions:
        load = Load(sessions)
        async with load.working():
            await asyncio.sleep(2)
            began = time.monotonic()
            async with proxy.paused():
                await servers.servers[primary].end(signal.SIGINT)
                # So that every client comes to wait.
                await asyncio.sleep(2)
                await servers.query(replica, "SELECT pg_promote()")
            took = time.monotonic() - began
    title = f"{side.name}, {clients} clients, paused switchover"
    lab.check(f"{title}: no error", not load.errors, f"{load}; paused for {took:.1f} s")
    stored = collections.Counter(row["key"] for row in await servers.query(replica, "TABLE notes"))
    lab.check(f"{title}: each write is stored once", {stored[key] for key in load.written} == {1})


async def measure(lab: Lab, is_quick: bool) -> None:
    clients = 100 if is_quick else 2000
    seconds = 1 if is_quick else 5
    async with running(lab, SCHEMA) as servers:
        async with peer(servers) as side:
            await serve(servers, side, clients, seconds)
        for workers in WORKERS:

            async def have_left() -> bool:
                return not any([(await servers.query(host, CONNECTIONS))[0][0] for host in servers.hosts])

            await lab.until("end of the last proxy's connections", have_left)
            async with ours(servers, "read_your_writes", workers) as (side, _):
                await serve(servers, side, clients, seconds)
        async with ours(servers, "read_your_writes", 2) as (side, proxy):
            await switch_over(servers, side, proxy, clients)
