"""Servers that sleep instead of working, and record what they execute. They share one event loop with the clients.

`/pages/N` is a page that is the same for everybody. A POST or PUT to `/notes/N` adds the request's ID to a list, which a GET returns.
"""

import asyncio
import enum
import json
import math
import socket
import time

from record import Arrival

WORK = 0.02
#: A majority of the requests still succeeds at a server that fails in part.
FAILING_SHARE = 0.4


class State(enum.Enum):
    HEALTHY = enum.auto()
    DEAD = enum.auto()
    FROZEN = enum.auto()
    #: These two pass their health checks, but refuse or never answer a share of the requests.
    FLAKY = enum.auto()
    STALLING = enum.auto()
    #: It has lost its database, so it fails its health checks and all writes, but still serves reads.
    SICK = enum.auto()


class Database:
    """What the servers of a site share. With leader routing it has a primary, and the other servers lag behind."""

    def __init__(self):
        self.log = []
        self.lag = 0
        self.followers = set()
        self.epoch = 1

    def seen_by(self, server):
        until = time.monotonic() - self.lag if server.name in self.followers else math.inf
        return [(path, write) for at, path, write in self.log if at <= until]


class Server:
    def __init__(self, site, name, cluster, *, is_spare=False, state=State.HEALTHY):
        self.site = site
        self.name = name
        self.cluster = cluster
        #: A spare gets no clients while all is well. It has a copy of the site's data, but its own writes are not copied back.
        self.is_spare = is_spare
        self.state = state
        self.sees_every_write = False
        self.is_drained = False
        #: The keys of its entry in `endpoints`, other than the address.
        self.settings = {}
        self.own_writes = []
        self.connections = set()
        self.failures_due = {}
        self.listener = None
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(("127.0.0.1", 0))
        self.port = self.socket.getsockname()[1]
        self.address = f"127.0.0.1:{self.port}"

    async def start(self):
        if self.state is not State.DEAD:
            self.listener = await asyncio.get_running_loop().create_server(lambda: Connection(self), sock=self.socket)

    def close(self):
        if self.listener:
            self.listener.close()
        self.socket.close()
        for connection in list(self.connections):
            connection.transport.abort()

    def become(self, state):
        if self.state is State.DEAD:
            return
        self.state = state
        if state is State.DEAD:
            self.close()
            # The port stays bound, so that a server of another cell cannot get it and answer in this one's place.
            self.socket = socket.socket()
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            self.socket.bind(("127.0.0.1", self.port))

    def is_failure_due(self, method):
        """Failures are spread evenly over each method, because drawing them would make cells differ by chance."""
        due = self.failures_due.get(method, 0.5) + FAILING_SHARE
        self.failures_due[method] = due % 1
        return due >= 1

    def probe(self, path):
        database = self.site.database
        if path == "/replication":
            role = "replica" if self.name in database.followers else "leader"
            return 200, json.dumps({"role": role, "epoch": database.epoch, "position": 1 + len(database.seen_by(self))})
        return (503 if self.state is State.SICK else 200), ""

    def execute(self, method, path, call):
        """The status, the body and how long the response may be cached."""
        database = self.site.database
        if method == "GET" and path.startswith("/pages/"):
            return 200, "page", 1
        if method == "GET":
            sources = self.site.servers if self.sees_every_write else [self]
            writes = database.seen_by(self) + [write for server in sources for write in server.own_writes]
            return 200, " ".join(str(write) for to, write in writes if to == path), 10
        if self.is_spare or self.name in database.followers:
            self.own_writes.append((path, call))
        else:
            database.log.append((time.monotonic(), path, call))
        return 200, "saved", 0


def take_message(buffer):
    """Removes a complete HTTP/1.1 message from the buffer, and returns its first line, its headers and its body."""
    end = buffer.find(b"\r\n\r\n")
    if end < 0:
        return None
    first, *lines = buffer[:end].decode("latin-1").split("\r\n")
    headers = {}
    for line in lines:
        name, _, value = line.partition(":")
        name = name.lower()
        headers[name] = f"{headers[name]}\n{value.strip()}" if name in headers else value.strip()
    at = end + 4
    if "transfer-encoding" in headers:
        body = b""
        size = None
        while size != 0:
            line_end = buffer.find(b"\r\n", at)
            if line_end < 0:
                return None
            size = int(buffer[at:line_end], 16)
            body += buffer[line_end + 2 : line_end + 2 + size]
            at = line_end + size + 4
    else:
        size = int(headers.get("content-length", 0))
        body = bytes(buffer[at : at + size])
        at += size
    if len(buffer) < at:
        return None
    del buffer[:at]
    return first.split(" "), headers, body


class Connection(asyncio.Protocol):
    """Like a server with blocking workers, it goes on with a request that the proxy has abandoned."""

    def __init__(self, server):
        self.server = server
        self.buffer = bytearray()
        self.reports_load = False
        self.working = server.site.working[server.cluster]
        self.awaited = server.site.awaited[server.cluster]

    def connection_made(self, transport):
        self.transport = transport
        self.server.connections.add(self)
        if self.server.state is State.DEAD:
            transport.abort()

    def eof_received(self):
        self.awaited.discard(self)
        return self in self.working

    def connection_lost(self, _error):
        self.awaited.discard(self)
        self.server.connections.discard(self)
        if self.server.state is State.DEAD:
            self.working.discard(self)

    def data_received(self, data):
        self.buffer += data
        if message := take_message(self.buffer):
            (method, path, _), headers, _ = message
            self.reports_load = "x-bellwether-load" in headers
            if "x-call" in headers:
                self.begin(method, path, headers)
            elif self.server.state is not State.FROZEN:
                self.respond(*((200, "") if method == "OPTIONS" else self.server.probe(path)))

    def begin(self, method, path, headers):
        server = self.server
        self.working.add(self)
        self.awaited.add(self)
        arrival = Arrival(int(headers["x-call"]), server.name, server.cluster)
        asyncio.get_running_loop().call_later(WORK / 4, self.count_concurrent, arrival, set(self.awaited))
        server.site.record.arrivals.append(arrival)
        if server.state is State.FROZEN or (server.state is State.STALLING and server.is_failure_due(method)):
            return
        if server.state is State.FLAKY and server.is_failure_due(method):
            response = 503, "try again", 0
        elif server.state is State.SICK and method != "GET":
            response = 500, "no database", 0
        elif "upgrade" in headers:
            arrival.is_executed = True
            response = 101, "", 0
        else:
            arrival.is_executed = True
            response = server.execute(method, path, arrival.call)
        asyncio.get_running_loop().call_later(WORK, self.finish, response)

    def count_concurrent(self, arrival, awaited_at_arrival):
        """This waits a moment, because a request can be read before the closing of the connection whose slot it has taken."""
        arrival.concurrent = len(awaited_at_arrival & self.awaited)

    def finish(self, response):
        is_abandoned = self not in self.awaited
        self.working.discard(self)
        self.awaited.discard(self)
        self.respond(*response)
        if is_abandoned:
            self.transport.close()

    def respond(self, status, body, max_age=0):
        if status == 101:
            # The accept value belongs to the key that the clients send, which is the example of RFC 6455.
            headers = "connection: upgrade\r\nupgrade: websocket\r\nsec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
        else:
            headers = f"content-length: {len(body)}" + (f"\r\ncache-control: public, max-age={max_age}" if max_age else "")
        if self.reports_load:
            headers += f"\r\nx-bellwether-load: {len(self.server.connections & self.awaited)};queue"
        if not self.transport.is_closing():
            self.transport.write(f"HTTP/1.1 {status} -\r\nx-server: {self.server.name}\r\n{headers}\r\n\r\n{body}".encode())
