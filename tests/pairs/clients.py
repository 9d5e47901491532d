"""The clients of one cell. They send at a fixed rate whatever happens, so every cell gets the same visits."""

import asyncio
import itertools
import random
import time

from record import DURATION, PATIENCE, WARM_UP, Call
from servers import take_message

VISITS_PER_SECOND = 6
PAGES = 2
#: Half of the visits come from these, who keep their cookies. The others come from newcomers.
REGULARS = 6
UPGRADE = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n"


class Connection(asyncio.Protocol):
    def __init__(self):
        self.buffer = bytearray()
        self.response = None

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.buffer += data
        if message := take_message(self.buffer):
            self.end(message)

    def connection_lost(self, _error):
        self.end(None)

    def end(self, message):
        if self.response and not self.response.done():
            self.response.set_result(message)

    async def exchange(self, request):
        """The response, or None if the connection breaks or the client runs out of patience."""
        loop = asyncio.get_running_loop()
        self.response = loop.create_future()
        timer = loop.call_later(PATIENCE, self.end, None)
        self.transport.write(request)
        message = await self.response
        timer.cancel()
        return message


class Clients:
    def __init__(self, site, address, zero, seed):
        self.site = site
        self.address = address
        #: The moment at which the fault begins.
        self.zero = zero
        self.random = random.Random(seed)
        self.cookies = {}
        self.idle = {}
        self.connections = []
        self.visits = []
        self.newcomers = itertools.count(REGULARS)

    def now(self):
        return time.monotonic() - self.zero

    async def every(self, seconds, visit):
        """Starts `visit(number)` at this interval, without waiting for earlier ones."""
        first = -WARM_UP + self.random.random() * min(seconds, 1)
        async with asyncio.TaskGroup() as visits:
            for number in range(int((DURATION - first) / seconds) + 1):
                await asyncio.sleep(first + number * seconds - self.now())
                visits.create_task(visit(number))

    async def visitors(self):
        await self.every(1 / VISITS_PER_SECOND, self.visit)

    async def visit(self, number):
        # The order is shuffled, because a fixed one would fall into step with round robin.
        if not self.visits:
            self.visits = self.random.sample(self.site.visits, len(self.site.visits))
        method = self.visits.pop()
        visitor = number // 2 % REGULARS if number % 2 else next(self.newcomers)
        if method == "GET":
            await self.send("pages", "GET", f"/pages/{self.random.randrange(PAGES)}", visitor)
        else:
            await self.save("saves", method, visitor)

    async def save(self, group, method, visitor, body=b"note"):
        write = await self.send(group, method, f"/notes/{visitor}", visitor, body=body)
        if write.is_served and "GET" in self.site.visits:
            await self.send(group, "GET", f"/notes/{visitor}", visitor, looks_for=write.id)

    async def send(self, group, method, path, visitor=None, *, body=b"", headers="", source="127.0.0.1", looks_for=None):
        visitor = next(self.newcomers) if visitor is None else visitor
        cookies = self.cookies.setdefault(visitor, {})
        calls = self.site.record.calls
        call = Call(len(calls), group, method, self.now(), has_cookies=bool(cookies), looks_for=looks_for, busy=self.site.busy())
        calls.append(call)
        if cookies:
            headers += f"cookie: {'; '.join(cookies.values())}\r\n"
        if body:
            headers += f"content-length: {len(body)}\r\n"
        head = f"{method} {path} HTTP/1.1\r\nhost: {self.site.name}.test\r\nx-call: {call.id}\r\nx-visitor: {visitor}\r\n{headers}\r\n"
        connection = await self.connection(source)
        message = await connection.exchange(head.encode() + body)
        call.ended = self.now()
        call.busy = max(call.busy, self.site.busy())
        if message is None:
            connection.transport.abort()
            return call
        first, fields, content = message
        call.status = int(first[1])
        call.reason = fields.get("x-bellwether-rejected", "")
        call.outcome = fields.get("x-bellwether-outcome", "")
        call.server = fields.get("x-server", "")
        call.is_stale = "degraded" in fields.get("x-bellwether-consistency", "") or "ttl=-" in fields.get("cache-status", "")
        call.has_found = str(looks_for).encode() in content.split()
        for cookie in fields.get("set-cookie", "").splitlines():
            cookies[cookie.partition("=")[0]] = cookie.partition(";")[0]
        if fields.get("connection") == "close":
            connection.transport.abort()
        elif call.status != 101:
            self.idle[source].append(connection)
        return call

    async def connection(self, source):
        idle = self.idle.setdefault(source, [])
        while idle:
            if not (connection := idle.pop()).transport.is_closing():
                return connection
        _, connection = await asyncio.get_running_loop().create_connection(Connection, *self.address, local_addr=(source, 0))
        self.connections.append(connection)
        return connection

    def close(self):
        for connection in self.connections:
            connection.transport.abort()
