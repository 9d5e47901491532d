"""The work that every proxy is given, and how much of it was done.

Each function returns `Done`: requests answered well, and the rest. All of them end by themselves, by a number of
requests or by a time. The generators are the usual ones (h2load, wrk), pinned together with the upstream to
the core that the proxies do not use; what they cannot do (many idle connections, waiting for the first answer) is
done here with plain sockets.
"""

import dataclasses
import email.message
import pathlib
import re
import resource
import socket
import subprocess
import threading
import time
import urllib.request

#: With `Host`, the twelve fields of a `fetch()` by Chromium. h2load sends the names in lower case.
BROWSER = (
    "Connection: keep-alive",
    'sec-ch-ua-platform: "Linux"',
    "User-Agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36",
    'sec-ch-ua: "Chromium";v="140", "Not=A?Brand";v="24"',
    "sec-ch-ua-mobile: ?0",
    "Accept: */*",
    "Sec-Fetch-Site: same-origin",
    "Sec-Fetch-Mode: cors",
    "Sec-Fetch-Dest: empty",
    "Accept-Encoding: gzip, deflate, br, zstd",
    "Accept-Language: en-US,en;q=0.9",
)
BROWSER_HTTP2 = tuple(field for field in BROWSER if not field.startswith("Connection:"))
CLOSE = ("Connection: close",)
GRPC = ("content-type: application/grpc", "te: trailers")


def grpc_message(size: int) -> bytes:
    """One message of `size` bytes, including its prefix of five."""
    return (size - 5).to_bytes(5) + b"x" * (size - 5)


@dataclasses.dataclass(frozen=True)
class Traffic:
    """Requests of one kind. With `streams` they use HTTP/2; with a `body` they are POSTs."""

    path: str = "/"
    connections: int = 64
    streams: int = 0
    tls: bool = False
    headers: tuple[str, ...] = ()
    body: bytes = dataclasses.field(default=b"", repr=False)


@dataclasses.dataclass
class Done:
    requests: int
    failed: int = 0


@dataclasses.dataclass
class Generator:
    """Starts load generators pinned to `core`, if there is one."""

    core: str | None
    directory: pathlib.Path

    def pinned(self, command):
        return [*(["taskset", "-c", self.core] if self.core else []), *(str(word) for word in command)]

    def run(self, command, seconds):
        answer = subprocess.run(
            self.pinned(command), capture_output=True, text=True, check=False, timeout=seconds + 120
        )
        return answer.stdout + answer.stderr

    def wrk(self, url, seconds, connections=64):
        """Keep-alive requests for some seconds, one outstanding per connection."""
        command = ["wrk", "-t1", f"-c{connections}", f"-d{seconds}s", "--timeout", "10s"]
        said = self.run([*command, url], seconds)
        done = number(r"(\d+) requests in", said)
        refused = number(r"Non-2xx or 3xx responses: (\d+)", said)
        broken = re.search(r"Socket errors: connect (\d+), read (\d+), write (\d+), timeout (\d+)", said)
        failed = refused + (sum(int(count) for count in broken.groups()) if broken else 0)
        return Done(done - refused, failed)

    def h2load(self, port: int, traffic: Traffic, requests: int, options: tuple[str, ...] = ()) -> Done:
        """A number of requests. Only complete responses with a status of 2xx count."""
        command = ["h2load", "-t1", f"-c{traffic.connections}", f"-n{requests}", f"-m{traffic.streams}" if traffic.streams else "--h1"]
        command += [f"-H{header}" for header in traffic.headers]
        if traffic.tls:
            # Given a choice, a peer follows the machine's OpenSSL configuration. With P-384, a handshake costs three times as much.
            command.append("--groups=X25519")
        if traffic.body:
            (self.directory / "body").write_bytes(traffic.body)
            command += ["-d", self.directory / "body"]
        said = self.run([*command, *options, f"{'https' if traffic.tls else 'http'}://127.0.0.1:{port}{traffic.path}"], 120)
        if traffic.streams and "Application protocol: http/1.1" in said:
            raise RuntimeError(f"port {port} offers no HTTP/2")
        done = min(number(r"(\d+) 2xx", said), number(r"(\d+) succeeded", said))
        return Done(done, requests - done)


def logged_requests(log: pathlib.Path) -> list[tuple[int, ...]]:
    """Start, status and microseconds of each request in h2load's `--log-file`, in the order of their starts."""
    return sorted(tuple(map(int, line.split()[:3])) for line in log.read_text().splitlines())


def number(pattern, text):
    found = re.search(pattern, text)
    return int(found.group(1)) if found else 0


def ask(port, path="/", timeout=10.0, connection=None):
    """One request, without a `connection` on one of its own. Returns the open socket, after the whole answer has been read."""
    connection = connection or socket.create_connection(("127.0.0.1", port), timeout=timeout)
    try:
        connection.sendall(f"GET {path} HTTP/1.1\r\nhost: bench.test\r\n\r\n".encode())
        answer = b""
        while b"\r\n\r\n" not in answer:
            answer += received(connection)
        head, _, body = answer.partition(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 200"):
            raise ConnectionError(head.split(b"\r\n")[0].decode(errors="replace"))
        length = number(r"(?i)content-length: *(\d+)", head.decode())
        while len(body) < length:
            body += received(connection)
    except BaseException:
        connection.close()
        raise
    return connection


def fetch(request: urllib.request.Request) -> tuple[email.message.Message, bytes]:
    """The head and the body as it was sent, whatever proxy the environment names."""
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
        return response.headers, response.read()


def received(connection):
    data = connection.recv(65536)
    if not data:
        raise ConnectionError("closed before the end of the answer")
    return data


def first_answer(port, started, limit=60.0, alive=lambda: True):
    """Milliseconds from `started` until a request is answered with 200, for as long as the server is `alive`."""
    while time.monotonic() - started < limit:
        if not alive():
            raise ConnectionError("it has ended")
        try:
            ask(port).close()
            return (time.monotonic() - started) * 1000
        except OSError:
            time.sleep(0.001)
    raise TimeoutError(f"port {port} did not answer with 200 within {limit:.0f} s")


class ThreadedService:
    """Two endpoints with a thread for each connection."""

    def __init__(self):
        self.listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
        self.endpoints = [listener.getsockname()[1] for listener in self.listeners]
        for listener in self.listeners:
            threading.Thread(target=self.accept, args=[listener], daemon=True).start()

    def accept(self, listener):
        while True:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            threading.Thread(target=self.serve, args=[connection], daemon=True).start()

    def serve(self, connection: socket.socket) -> None:
        raise NotImplementedError

    def stop(self):
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()


class Apart(ThreadedService):
    """A service that writes the head and the content of its answers apart, as many small servers do.

    Nagle's algorithm, which is on unless a program says otherwise, then keeps the content until the head is acknowledged.
    """

    def serve(self, connection):
        try:
            with connection, connection.makefile("rb") as lines:
                for line in lines:
                    if line == b"\r\n":
                        connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\n")
                        connection.sendall(b"apart")
        except OSError:
            pass  # the proxy has closed it


class Idle:
    """Connections that have had one request each and stay open."""

    def __init__(self, port, count):
        self.connections = []
        try:
            for _ in range(count):
                self.connections.append(ask(port))
        except BaseException:
            self.close()
            raise

    def close(self):
        for connection in self.connections:
            connection.close()


def while_running(action, load):
    """Runs `load` with `action` beside it in a thread of its own; the action's failure is the caller's."""
    problem = []

    def guarded():
        try:
            action()
        except Exception as error:  # noqa: BLE001 -- handed over, not swallowed
            problem.append(error)

    beside = threading.Thread(target=guarded)
    beside.start()
    try:
        return load()
    finally:
        beside.join()
        if problem:
            raise problem[0]


def raise_open_files(wanted=20000):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < wanted:
        limit = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))

