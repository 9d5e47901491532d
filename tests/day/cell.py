"""One stack in one event: its proxies, its users, and the record of what they have seen."""

import asyncio
import collections
import contextlib
import dataclasses
import itertools
import json
import math
import os
import re
import signal
import time
import uuid
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Self

import yaml

from lab import NOTICE, Proxy, free_ports, send_signal
from pool_use import PoolUse, pool_use
from stack import PATIENCE, DirectWay, Foreign, Stack, User, Way

WORKERS = (1, 16)
DRAIN_MAX = 8
# In the last tenth of it, a process that was replaced ends its sessions between two transactions.
SESSIONS_STAY = 0.9 * DRAIN_MAX


class GuideProxy(Proxy):
    """Runs the file of the stack's guide, with our addresses, and an endpoint for each instance."""

    def __init__(self, stack: Stack, name: str, workers: int, level: str = "read_your_writes") -> None:
        config = stack.config()
        super().__init__(stack.lab, name, "", config["listeners"])
        self.stack = stack
        self.workers = workers
        self.level = level
        (self.cluster,) = config["clusters"]
        self.session_keys = ["the first key of all proxies of this test"]
        #: What an event adds to the section `leader`.
        self.leader_settings: dict[str, str] = {}
        #: What `status` has said, and when.
        self.overviews: list[tuple[float, dict[str, Any]]] = []
        self.pool_uses: list[PoolUse] = []

    def write(self) -> None:
        *ports, self.admin = free_ports(len(self.listeners) + 1)
        self.ports = dict(zip(self.listeners, ports, strict=True))
        self.save()

    def save(self) -> None:
        config = self.stack.config()
        for name, listener in config["listeners"].items():
            address = f"127.0.0.1:{self.ports[name]}"
            config["listeners"][name] = {**listener, "address": address} if isinstance(listener, dict) else address
        cluster = config["clusters"][self.cluster]
        if site := self.stack.site:
            cluster["endpoints"] = [{"address": instance.address, "database": instance.member} for instance in site.instances]
        else:
            cluster["endpoints"] = self.stack.database.members
        self.stack.database.adapt(cluster["leader"])
        cluster["leader"].update(self.leader_settings)
        config["admin"] = {"address": f"127.0.0.1:{self.admin}"}
        config["telemetry"] = {"access_log": {"format": "json", "output": str(self.access)}}
        # A busy test machine is no overload, and a replacement must not take a minute.
        config["runtime"] = {
            "worker_threads": self.workers, "session_keys": self.session_keys, "overload": "off",
            "drain": {"min": "2s", "max": f"{DRAIN_MAX}s"},
        }
        draft = self.path.with_suffix(".new")
        draft.write_text(yaml.safe_dump(config, sort_keys=False).replace("read_your_writes", self.level))
        draft.replace(self.path)

    def successor(self) -> int | None:
        """The process that has replaced the one that we started. That may have ended already, so only its log knows."""
        found = re.search(r"replaced by a new process.*?pid\W+(\d+)", self.program.log.read_text(errors="replace"))
        return int(found[1]) if found else None

    async def __aexit__(self, *_: object) -> None:
        await self.program.kill()
        if successor := self.successor():
            send_signal([successor], signal.SIGKILL)

    def local_ports(self) -> set[int]:
        """Those of its TCP connections."""
        sockets = set()
        for descriptor in Path(f"/proc/{self.successor() or self.program.process.pid}/fd").iterdir():
            with contextlib.suppress(OSError):
                sockets.add(os.readlink(descriptor))
        table = map(str.split, Path("/proc/net/tcp").read_text().splitlines()[1:])
        return {int(row[1].partition(":")[2], 16) for row in table if f"socket:[{row[9]}]" in sockets}

    def address(self) -> str:
        return f"127.0.0.1:{self.ports[self.stack.listener]}"

    async def command(self, *words: object) -> str:
        return await self.lab.run(self.lab.binary, *words, "--admin", f"http://127.0.0.1:{self.admin}")

    async def reload(self) -> None:
        self.save()
        await self.command("reload")

    async def replace(self) -> None:
        send_signal([self.program.process.pid], signal.SIGUSR2)
        await asyncio.wait_for(self.program.process.wait(), 120)
        assert self.successor(), self.program.said()

    async def watch(self, is_calm: Callable[[], bool]) -> None:
        # Its first judgement is from before it has asked the members.
        await asyncio.sleep(NOTICE)
        while True:
            status, overview = await self.lab.ask(f"http://127.0.0.1:{self.admin}/api/v1/overview")
            if status == 200:
                self.overviews.append((time.monotonic(), {key: overview.get(key) for key in ("verdict", "headline", "problems")}))
            # Asking is much of the work of an idle proxy.
            for _ in range(4):
                await asyncio.sleep(0.5)
                if not is_calm():
                    break

    async def watch_pool(self) -> None:
        while True:
            self.pool_uses.append(await pool_use(self))
            await asyncio.sleep(0.5)


class ProxyWay(Way):
    is_direct = False

    def __init__(self, proxies: list[GuideProxy], first: int) -> None:
        self.proxies = proxies
        self.turns = itertools.count(2 * first + 1)

    def address(self) -> str:
        """In the order A, B, B, A, so that each proxy gets writes, and the other one the read that follows."""
        self.proxy = self.proxies[next(self.turns) // 2 % len(self.proxies)]
        return self.proxy.address()


@dataclasses.dataclass
class Operation:
    user: User
    kind: str
    key: str
    began: float
    ended: float = math.inf
    error: str = ""
    is_stale: bool = False
    is_foreign: bool = False
    proxy: GuideProxy | None = None


class Cell:
    def __init__(self, stack: Stack, event: str) -> None:
        self.stack = stack
        self.name = f"{stack.name}-{event}"
        self.proxies: list[GuideProxy] = []
        self.users: list[User] = []
        #: Further users who only read, and the key that each of them asks for.
        self.readers: dict[User, str] = {}
        self.operations: list[Operation] = []
        #: When a client of the proxies has waited for a request that is slow by nature. `status` may report that, but need not.
        self.slow_requests: list[tuple[float, float]] = []
        #: What is wrong, by rule.
        self.faults: dict[str, list[str]] = {}
        self.figures: list[str] = []
        self.resources = contextlib.AsyncExitStack()
        self.is_finished = False
        self.loops: list[asyncio.Task[None]] = []

    async def __aenter__(self) -> Self:
        try:
            for workers in WORKERS:
                await self.add_proxy(workers)
            for number in range(len(WORKERS)):
                for _ in range(self.stack.users_per_proxy):
                    self.users.append(await self.new_user(ProxyWay(self.proxies, number)))
                self.users.append(await self.new_user(DirectWay(self.stack)))
        except BaseException:
            await self.resources.aclose()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        for loop in self.loops:
            loop.cancel()
        await self.resources.aclose()

    def fault(self, rule: str, text: str) -> None:
        self.faults.setdefault(rule, []).append(text)

    def is_calm(self) -> bool:
        latest = {operation.user: operation for operation in self.operations[-200:]}
        return not any(each.error or (each.ended == math.inf and time.monotonic() - each.began > 3) for each in latest.values())

    def posts(self) -> collections.Counter[str]:
        """How many POST requests each endpoint has got, by the access logs."""
        lines = [json.loads(line) for proxy in self.proxies for line in proxy.access.read_text().split("\n")[:-1]]
        return collections.Counter(line.get("endpoint") for line in lines if line.get("method") == "POST")

    async def start_proxy(self, name: str, workers: int, level: str = "read_your_writes") -> GuideProxy:
        proxy = await self.resources.enter_async_context(GuideProxy(self.stack, f"{self.name}-{name}", workers, level))
        assert await proxy.leader(proxy.cluster), await proxy.why(proxy.cluster)
        return proxy

    async def add_proxy(self, workers: int) -> None:
        proxy = await self.start_proxy(f"proxy-{len(self.proxies) + 1}", workers)
        self.resources.callback(asyncio.create_task(proxy.watch(self.is_calm)).cancel)
        if self.stack.pool:
            self.resources.callback(asyncio.create_task(proxy.watch_pool()).cancel)
        self.proxies.append(proxy)

    async def new_user(self, way: Way) -> User:
        user = self.stack.user(self.stack, way)
        self.resources.push_async_callback(user.close)
        await self.attempt(user, "login", "", user.log_in)
        return user

    async def newcomers(self) -> list[User]:
        """One more user at each proxy, and a direct one. They have logged in, and do nothing yet."""
        ways = [*(ProxyWay([proxy], 0) for proxy in self.proxies), DirectWay(self.stack)]
        return [await self.new_user(way) for way in ways]

    async def add_readers(self) -> None:
        """Each writes once, so that a stale read shows."""
        for user in await self.newcomers():
            self.readers[user] = (await self.write(user)).key if self.stack.writes else ""

    async def attempt(self, user: User, kind: str, key: str, act: Callable[[], Awaitable[bool | None]]) -> Operation:
        operation = Operation(user, kind, key, time.monotonic())
        self.operations.append(operation)
        try:
            async with asyncio.timeout(PATIENCE):
                operation.is_stale = await act() is False and self.stack.writes
        except Exception as error:  # noqa: BLE001 -- each client has errors of its own
            operation.error = " ".join(f"{type(error).__name__} {error}".split())[:160]
            operation.is_foreign = isinstance(error, Foreign)
        operation.ended = time.monotonic()
        operation.proxy = user.way.proxy
        return operation

    async def write(self, user: User) -> Operation:
        key = uuid.uuid4().hex
        if user.link:
            return await self.attempt(user, "write", key, lambda: user.follow_link(user.link.format(table=self.stack.table, key=key)))
        return await self.attempt(user, "write", key, lambda: user.write(key))

    async def read(self, user: User, key: str) -> Operation:
        return await self.attempt(user, "read", key, lambda: user.read(key))

    async def round(self, user: User, reads: int = 1) -> None:
        key = ""
        if self.stack.writes:
            write = await self.write(user)
            if write.error:
                return
            key = write.key
        for _ in range(reads):
            await self.read(user, key)

    async def rounds(self, users: list[User], count: int, reads: int = 1) -> list[Operation]:
        """Lets each of them do so many rounds, and returns what that was."""

        async def work(user: User) -> None:
            for _ in range(count):
                await self.round(user, reads)

        first = len(self.operations)
        await asyncio.gather(*map(work, users))
        return [operation for operation in self.operations[first:] if operation.user in users]

    def keep_working(self, user: User, after: float = 0.0) -> None:
        async def work() -> None:
            await asyncio.sleep(after)
            while not self.is_finished:
                await (self.read(user, self.readers[user]) if user in self.readers else self.round(user))
                await asyncio.sleep(self.stack.pause_of(user))

        self.loops.append(asyncio.create_task(work()))

    async def finish_work(self) -> None:
        self.is_finished = True
        await asyncio.gather(*self.loops)
