"""Training traffic that h2load cannot send: field names with capitals, sessions, chunked uploads and WebSocket."""

import contextlib
import http.client
import socket
from collections.abc import Iterable

import load

# The key and its digest are the example of RFC 6455 section 1.3.
UPGRADE = b"Connection: Upgrade\r\nUpgrade: websocket\r\n"
OFFER = b"GET /chat HTTP/1.1\r\nHost: bench.test\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
ACCEPTANCE = b"HTTP/1.1 101 Switching Protocols\r\nSec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"
# Text frames of 100 bytes; that of the client has a mask of zeros.
MESSAGE = b"\x81\xe4\0\0\0\0" + b"x" * 100
REPLY = b"\x81\x64" + b"x" * 100


def connect(port: int) -> contextlib.closing[http.client.HTTPConnection]:
    return contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120))


def request(
    connection: http.client.HTTPConnection, method: str, path: str, fields: Iterable[str], chunks: Iterable[bytes] | None = None
) -> bytes:
    connection.request(method, path, chunks, dict(field.split(": ", 1) for field in fields))
    response = connection.getresponse()
    body = response.read()
    if response.status != 200:
        raise RuntimeError(f"{method} {path}: status {response.status}: {body[:500]!r}")
    return body


def browse(port: int, requests: int) -> None:
    fields = (*load.BROWSER, "Host: bench.test", "Referer: https://bench.test/shop", "Cookie: visitor=1; theme=dark")
    with connect(port) as connection:
        for number in range(requests):
            request(connection, "GET", f"/shop/items/{number}.html?q=red%20shoes", fields)


def keep_session(port: int, requests: int) -> None:
    with connect(port) as connection:
        connection.request("POST", "/session", b"x")
        response = connection.getresponse()
        response.read()
        if not (cookie := response.getheader("set-cookie", "").partition(";")[0]):
            raise RuntimeError(f"a write began no session: status {response.status}")
        for number in range(requests):
            request(connection, "GET" if number % 10 else "DELETE", "/session", (f"Cookie: theme=dark; {cookie}",))


def upload_in_chunks(port: int, requests: int) -> None:
    with connect(port) as connection:
        for _ in range(requests):
            request(connection, "POST", "/upload", (), [b"x" * 100, b"x" * 8_000, b"x" * 1_000])


def chat(port: int, connections: int, messages: int) -> None:
    for _ in range(connections):
        with socket.create_connection(("127.0.0.1", port), timeout=30) as connection, connection.makefile("rb") as reader:
            connection.sendall(OFFER + UPGRADE + b"\r\n")
            if not (status := reader.readline()).startswith(b"HTTP/1.1 101"):
                raise RuntimeError(f"a WebSocket was refused: {status!r}")
            http.client.parse_headers(reader)
            for _ in range(messages):
                connection.sendall(MESSAGE)
                if reader.read(len(REPLY)) != REPLY:
                    raise RuntimeError("a WebSocket message was lost")


class WebSocketService(load.ThreadedService):
    def serve(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError), connection, connection.makefile("rb") as reader:
            reader.readline()
            http.client.parse_headers(reader)
            connection.sendall(ACCEPTANCE + UPGRADE + b"\r\n")
            while reader.read(len(MESSAGE)) == MESSAGE:
                connection.sendall(REPLY)
