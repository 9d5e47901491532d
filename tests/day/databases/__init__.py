"""A primary and its replicas, and what can happen to them. An event applies where the database has the methods that it needs."""

import asyncio
import collections
import contextlib
import signal
from collections.abc import AsyncIterator, Iterator
from typing import Any

from lab import Lab, family, send_signal


@contextlib.contextmanager
def frozen(pid: int) -> Iterator[None]:
    # First the parent, so that it starts no child that would be missed.
    send_signal([pid], signal.SIGSTOP)
    pids = family(pid)
    send_signal(pids, signal.SIGSTOP)
    try:
        yield
    finally:
        send_signal(pids, signal.SIGCONT)


class Database:
    name: str
    #: Addresses, as the proxy's file has them.
    members: list[str]
    primary: str
    #: The application's, and the proxy's.
    password = "first"
    proxy_password = "secret"
    has_patroni = False
    #: How many stacks go through an event at once, if not all.
    most_stacks: int | None = None

    def __init__(self, lab: Lab) -> None:
        self.lab = lab

    @property
    def replica(self) -> str:
        return next(member for member in self.members if member != self.primary)

    def running(self) -> contextlib.AbstractAsyncContextManager[None]:
        raise NotImplementedError

    def pid(self, member: str) -> int:
        raise NotImplementedError

    async def caught_up(self) -> None:
        """Waits until the replicas have what the primary has now."""
        raise NotImplementedError

    async def rows(self, member: str, statement: str) -> list[Any]:
        raise NotImplementedError

    async def stored(self, statement: str) -> collections.Counter[str]:
        return collections.Counter(row[0] for row in await self.rows(self.primary, statement))

    def adapt(self, leader: dict[str, Any]) -> None:
        """Puts our addresses and passwords into the section `leader` of a guide."""
        leader["password"] = leader["password"].replace("secret", self.proxy_password)

    async def proxy_load(self) -> tuple[set[int], int]:
        """The ports from which the proxies' own user is connected to the primary, and its statements so far."""
        return set(), 0


class Link:
    """A way to a server that can become slow, or silent without closing."""

    def __init__(self, host: str, port: int) -> None:
        self.host = host
        self.target = port
        self.delay = 0.0
        self.is_up = asyncio.Event()
        self.is_up.set()

    async def start(self, port: int = 0) -> None:
        self.server = await asyncio.start_server(self.serve, self.host, port)
        self.port = self.server.sockets[0].getsockname()[1]

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            from_server, to_server = await asyncio.open_connection(self.host, self.target)
            await asyncio.gather(self.carry(reader, to_server), self.carry(from_server, writer))

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        clock = asyncio.get_running_loop().time
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue()

        async def receive() -> None:
            with contextlib.suppress(OSError):
                while chunk := await reader.read(1 << 16):
                    chunks.put_nowait((clock() + self.delay, chunk))
            chunks.put_nowait((clock(), b""))

        receiving = asyncio.create_task(receive())
        with contextlib.closing(writer):
            while True:
                due, chunk = await chunks.get()
                await asyncio.sleep(due - clock())
                await self.is_up.wait()
                if not chunk or writer.is_closing():
                    break
                writer.write(chunk)
        await receiving

    @contextlib.asynccontextmanager
    async def silent(self) -> AsyncIterator[None]:
        self.is_up.clear()
        try:
            yield
        finally:
            self.is_up.set()
