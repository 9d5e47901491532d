"""One event on one system: starts the servers, the proxies and the writers, lets the operator act, and collects the verdict."""

import asyncio
import collections
import contextlib
import dataclasses
import itertools
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any, Generic, TypeVar

from maintenance.facts import Facts, mismatches
from maintenance.journal import Journal
from maintenance.proxies import Bellwether, HaProxy
from maintenance.rules import Verdict
from maintenance.systems import System
from maintenance.writers import Writer

S = TypeVar("S", bound=System)
#: How long both proxies watch a healthy cluster before and after the event.
CALM = 2.0
#: How long a proxy may take to serve writes again once the cluster is healthy.
RECOVERY = 8.0


@dataclasses.dataclass
class Event:
    name: str
    act: "Callable[[Cell[Any]], Awaitable[None]]"
    #: The number of servers at the start, if the event depends on it.
    servers: int | None


class Cell(Generic[S]):
    def __init__(self, system: S, event: Event, linger: float) -> None:
        self.system, self.event, self.linger_time = system, event, linger
        self.journal = Journal()
        self.verdict = Verdict()
        self.facts: list[str] = []
        self.crashed_at: float | None = None
        self.ours: list[Writer] = []
        self.theirs: list[Writer] = []
        #: What the primary has at the end, if the cell gets that far.
        self.stored: collections.Counter[int] | None = None

    async def run(self, servers: int) -> None:
        await self.system.set_up(servers)
        async with contextlib.AsyncExitStack() as resources:
            self.bellwether, self.haproxy = Bellwether(self.system), HaProxy(self.system)
            await self.bellwether.start(resources)
            await self.haproxy.start(resources)
            numbers = itertools.count(1)
            self.ours, self.theirs = (
                [Writer(self.system, proxy.port, numbers, keeps_connection) for keeps_connection in (True, False)]
                for proxy in (self.bellwether, self.haproxy))
            async with self.writing():
                assert await self.resume(self.ours + self.theirs), "a proxy serves no writes before the event"
                await asyncio.sleep(CALM)
                self.journal.note("the event begins")
                await self.event.act(self)
                await self.system.settle()
                self.journal.note("the cluster is healthy")
                await self.check_recovery()
        self.stored = await self.system.stored()
        self.verdict.judge(self.ours, self.theirs, self.stored, self.crashed_at)

    @contextlib.asynccontextmanager
    async def writing(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(writer.work()) for writer in self.ours + self.theirs]
            yield
            for task in tasks:
                task.cancel()

    async def resume(self, writers: list[Writer]) -> bool:
        """Waits until each of these writers has had a new write acknowledged, and returns false if that takes too long."""
        since = time.monotonic()
        while not all(writer.has_written_since(since) for writer in writers):
            if time.monotonic() > since + RECOVERY:
                return False
            await asyncio.sleep(0.1)
        return True

    async def check_recovery(self) -> None:
        assert await self.resume(self.theirs), "HAProxy serves no writes after the event, so there is nothing to compare with"
        await asyncio.sleep(CALM)
        has_resumed = await self.resume(self.ours)
        self.journal.note(f"status\n{await self.bellwether.status()}")
        if not has_resumed:
            _, output = await self.bellwether.command("leader", "db", "accept-epoch")
            self.journal.note(f"accept-epoch\n{output}")
            if await self.resume(self.ours):
                self.verdict.faults["A"].append("the cluster was healthy, but writes resumed only after `accept-epoch`")
            else:
                self.verdict.faults["S"].append("writes did not resume, even after `accept-epoch`")

    def save_record(self) -> None:
        for proxy, writers in ((Bellwether.name, self.ours), (HaProxy.name, self.theirs)):
            for writer in writers:
                for write in writer.writes:
                    result = write.error or ("ok" if self.stored is None or self.stored[write.number] else "LOST")
                    took = write.ended - write.began
                    self.journal.note(f"write {write.number}, {proxy}, {writer.kind}, {took:.2f} s: {result}", write.began)
        self.journal.save(self.system.lab.folder / "record")

    async def observe(self, host: str, state: str, **expected: object) -> Facts:
        """Probes a server, records the result, and fails the cell if that differs from what is expected."""
        facts = await self.system.describe(host)
        self.facts.append(f"{host} {state}: {' '.join(f'{name}={value}' for name, value in facts.items())}")
        self.journal.note(f"probe of {self.facts[-1]}")
        for mismatch in mismatches(facts, expected):
            self.verdict.faults["F"].append(f"{host} {state}: {mismatch}")
        return facts

    async def linger(self, seconds: float | None = None) -> None:
        """Leaves the cluster as it is for long enough that both proxies react, and records what `status` then says."""
        await asyncio.sleep(seconds or self.linger_time)
        self.journal.note(f"status\n{await self.bellwether.status()}")

    async def enlist(self, host: str) -> None:
        """Adds a server to the configuration of both proxies."""
        self.system.members.append(host)
        await self.bellwether.update_endpoints()
        await self.haproxy.update_endpoints()
        self.journal.note(f"{host} is added to the proxies")

    async def advance_epoch(self) -> None:
        """Makes a switchover while the proxies watch, so that the cluster has a history to lose."""
        await self.system.switch_over()
        await self.system.settle()
        await self.resume(self.ours + self.theirs)
        await self.linger(CALM)

    async def watch_drill(self) -> None:
        """Leaves a promoted replica beside the primary, and restarts Bellwether meanwhile."""
        await self.linger()
        await self.bellwether.restart()
        self.journal.note("Bellwether has restarted")
        await self.linger()

    async def cut_power(self) -> None:
        """Kills the replica, and a little later the primary."""
        await self.system.kill(self.system.replica)
        await self.linger(2)
        await self.crash_primary()
        await self.linger(2)

    async def crash_primary(self) -> None:
        await self.system.kill(self.system.primary)
        self.crashed_at = time.monotonic()
        self.journal.note(f"{self.system.primary} has crashed")


Act = Callable[[Cell[Any]], Awaitable[None]]


class Events(dict[str, Event]):
    """The events of one system, each named after its function."""

    def add(self, servers: int | None = None) -> Callable[[Act], Act]:
        def register(act: Act) -> Act:
            name = act.__name__.replace("_", "-")
            self[name] = Event(name, act, servers)
            return act

        return register
