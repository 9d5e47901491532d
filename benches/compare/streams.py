"""The rows on content that comes in pieces: small chunks, event streams and WebSockets."""

import contextlib
import os
import queue
import socket
from collections.abc import Iterator

import load
import peers
from cpu import Work
from scenarios import Bench

CHUNKED = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n"
EMPTY = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"


def chunk(content: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(content), content)


def read_head(connection: socket.socket) -> bytes:
    """Byte by byte, so that nothing behind the head is taken."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        if not (byte := connection.recv(1)):
            raise ConnectionError(f"closed after {head!r}")
        head += byte
    return head


class Chunks(load.ThreadedService):
    RESPONSE = CHUNKED + b"\r\n" + chunk(b"x" * 100) * 200 + chunk(b"")

    def serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError), connection:
            # Requests are not pipelined, and each fits into one read.
            while connection.recv(65536):
                connection.sendall(self.RESPONSE)


class SmallChunks(Work):
    key, title = "chunks", "a response in 200 chunks of 100 bytes, HTTP/1.1: CPU per request"
    traffic, warm_up = load.Traffic(connections=16), 800

    def run(self, bench: Bench) -> dict[str, list[float]]:
        with bench.served_by(Chunks()):
            return super().run(bench)


class Streaming(load.ThreadedService):
    """Responds to `/stream` with a head, and leaves the connection to the row."""

    def __init__(self, head: bytes) -> None:
        self.head = head
        self.opened: queue.Queue[socket.socket] = queue.Queue()
        super().__init__()

    def serve(self, connection: socket.socket) -> None:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            while not read_head(connection).startswith(b"GET /stream "):
                connection.sendall(EMPTY)
            connection.sendall(self.head)
            self.opened.put(connection)
        except OSError:
            connection.close()


@contextlib.contextmanager
def pinned(core: str | None) -> Iterator[None]:
    usual = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {int(core)} if core else usual)
    try:
        yield
    finally:
        os.sched_setaffinity(0, usual)


class Messages(Work):
    """The row plays both ends of some open streams. It sends a message on each, and then receives them all."""

    STREAMS = 32
    #: The further fields of the request, and the head of the response.
    fields: bytes
    head: bytes
    nginx: str

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        lines: dict[type[peers.Peer], peers.Lines] = {
            peers.Nginx: peers.Lines(routes=f"location = /stream {{ proxy_pass http://app; {self.nginx} }}"),
            peers.HAProxy: peers.Lines(listener="option http-no-delay"),
        }
        return [kind.variant(lines=lines.get(kind.family(), peers.Lines())) for kind in bench.kinds if kind.family() != peers.Envoy]

    def run(self, bench: Bench) -> dict[str, list[float]]:
        self.service = Streaming(self.head)
        self.streams: dict[peers.Peer, list[tuple[socket.socket, socket.socket]]] = {}
        with bench.served_by(self.service), contextlib.ExitStack() as self.sockets:
            return super().run(bench)

    def open(self, peer: peers.Peer) -> tuple[socket.socket, socket.socket]:
        client = self.sockets.enter_context(socket.create_connection(("127.0.0.1", peer.ports.http), timeout=10))
        client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        client.sendall(b"GET /stream HTTP/1.1\r\nhost: bench.test\r\n" + self.fields + b"\r\n")
        server = self.sockets.enter_context(self.service.opened.get(timeout=10))
        server.settimeout(10)
        if not (head := read_head(client)).startswith(self.head[:12]):
            raise RuntimeError(f"{peer.label} opens no stream: {head!r}")
        return client, server

    def send(self, bench: Bench, peer: peers.Peer, requests: int) -> int:
        # Only the first turn pays for this, and it is not counted.
        if peer not in self.streams:
            self.streams[peer] = [self.open(peer) for _ in range(self.STREAMS)]
        done = 0
        with pinned(bench.generator.core):
            while done < requests:
                done += self.exchange(self.streams[peer])
        return done

    def exchange(self, streams: list[tuple[socket.socket, socket.socket]]) -> int:
        """Returns the number of messages."""
        raise NotImplementedError


def relay(message: bytes, ends: list[tuple[socket.socket, socket.socket]], last: bytes) -> int:
    """Sends a message from the first socket of each pair, and reads from the second until its `last` bytes have come."""
    for sender, _ in ends:
        sender.sendall(message)
    for _, receiver in ends:
        tail = b""
        while not tail.endswith(last):
            tail = tail[-len(last) :] + load.received(receiver)
    return len(ends)


class Events(Messages):
    key, title = "events", "32 event streams, events of 100 bytes: CPU per event"
    fields, head = b"accept: text/event-stream\r\n", CHUNKED + b"content-type: text/event-stream\r\n\r\n"
    nginx = "proxy_buffering off;"

    def exchange(self, streams: list[tuple[socket.socket, socket.socket]]) -> int:
        return relay(chunk(b"data: " + b"x" * 92 + b"\n\n"), [(server, client) for client, server in streams], b"\n\n\r\n")


class WebSockets(Messages):
    key = "websocket"
    UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n"
    # The key and its digest are the example of RFC 6455.
    fields = UPGRADE + b"sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
    head = b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE + b"sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n"
    nginx = "proxy_set_header Connection upgrade; proxy_set_header Upgrade $http_upgrade;"
    size: int

    def frame(self, mask: bytes) -> bytes:
        is_masked = 0x80 if mask else 0
        length = bytes([is_masked | self.size]) if self.size < 126 else bytes([is_masked | 126]) + self.size.to_bytes(2)
        return b"\x82" + length + mask + b"x" * (self.size - 1) + b"."

    def exchange(self, streams: list[tuple[socket.socket, socket.socket]]) -> int:
        sent = relay(self.frame(bytes(4)), streams, b"x.")
        return sent + relay(self.frame(b""), [(server, client) for client, server in streams], b"x.")


class SmallMessages(WebSockets):
    title, size = "32 WebSockets, messages of 100 bytes: CPU per message", 100


class LargeMessages(WebSockets):
    title, size, warm_up = "32 WebSockets, messages of 60 kB: CPU per message", 60_000, 640
