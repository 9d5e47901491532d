#!/usr/bin/env python3
"""Costs that should follow the traffic rather than the size of the configuration, measured beside HAProxy."""

import argparse
import contextlib
import http.client
import http.server
import pathlib
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "common"))

import tools
from process import Process, family, free_ports, tasks

PATIENCE_SECONDS = 300
#: Longer than the ten seconds for which the status follows a route after its last request.
SETTLE_SECONDS = 20
#: Long enough to include the rarest periodic work.
IDLE_SECONDS = 30
UPGRADE = b"connection: upgrade\r\nupgrade: websocket\r\n"


class Service(http.server.BaseHTTPRequestHandler):
    """Keeps WebSockets open, and closes every other connection after its response."""

    def do_GET(self) -> None:
        with contextlib.suppress(ConnectionError):
            if "upgrade" in self.headers:
                accept = b"sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n"
                self.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\n" + UPGRADE + accept + b"\r\n")
                self.rfile.read()
                return
            if self.path.endswith("slow"):
                time.sleep(0.7)
            self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 1024


class Proxy:
    """One worker, and routes `/N/` with a cluster each. `/generation` tells which configuration is in force."""

    arguments: tuple[str, ...]
    reload_signal: signal.Signals

    def __init__(self, binary: str) -> None:
        self.binary = binary
        self.generation = 0

    def config(self) -> list[str]:
        raise NotImplementedError

    @contextlib.contextmanager
    def running(self, routes: int, endpoint: int, *, tls: bool = False) -> Iterator[None]:
        self.routes = routes
        self.endpoint = endpoint
        self.tls = tls
        self.port, self.admin = free_ports(2)
        with tempfile.TemporaryDirectory() as folder:
            self.file = pathlib.Path(folder) / "config"
            self.write()
            self.process = Process([self.binary, *self.arguments, str(self.file)], self.file.with_name("log"))
            try:
                self.await_generation()
                yield
            finally:
                self.process.kill()

    def write(self) -> None:
        self.generation += 1
        self.file.write_text("\n".join([*self.config(), ""]))

    def await_generation(self) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self.process.alive() and time.monotonic() < deadline:
            time.sleep(0.2)
            with contextlib.suppress(ConnectionError):
                if int(get(self.port, "/generation")) == self.generation:
                    return
        sys.exit(f"{self.binary} does not serve its configuration:\n{self.process.said()}")

    def reload(self) -> None:
        self.write()
        self.process.signal(self.reload_signal)
        self.await_generation()

    def kib(self, field: str) -> int:
        """The sum over all its processes, because HAProxy keeps an old one for the connections from before a reload."""
        status = "".join(pathlib.Path(f"/proc/{pid}/status").read_text() for pid in family(self.process.pid))
        return sum(map(int, re.findall(field + r":\s+(\d+)", status)))

    def cpu_by_thread(self) -> dict[str, float]:
        seconds = {}
        for task in (task for pid in family(self.process.pid) for task in tasks(pid)):
            with contextlib.suppress(OSError):
                seconds[task.name] = int((task / "schedstat").read_text().split()[0]) / 1e9
        return seconds


class Bellwether(Proxy):
    arguments = ("run", "-c")
    reload_signal = signal.SIGHUP

    def config(self) -> list[str]:
        tls = ", connect_timeout: 20s, tls: { insecure_skip_verify: true }" if self.tls else ""
        return [
            f"listeners: {{ web: 127.0.0.1:{self.port} }}",
            f"admin: {{ address: 127.0.0.1:{self.admin} }}",
            "runtime: { worker_threads: 1, reload: { watch: false } }",
            "telemetry: { access_log: off }",
            "routes:",
            f"  - {{ name: generation, match: {{ path: /generation }}, direct_response: {{ body: '{self.generation}' }} }}",
            *(f"  - {{ name: r{n}, match: {{ path_prefix: /{n}/ }}, cluster: c{n} }}" for n in range(self.routes)),
            "clusters:",
            *(f"  c{n}: {{ endpoints: [127.0.0.1:{self.endpoint}]{tls} }}" for n in range(self.routes)),
        ]


class HAProxy(Proxy):
    arguments = ("-W", "-f")
    reload_signal = signal.SIGUSR2
    further_sections = ""

    def reload(self) -> None:
        # The master ignores the signal for a moment after its new worker has begun to serve.
        time.sleep(2)
        super().reload()

    def config(self) -> list[str]:
        tls = " ssl verify none" if self.tls else ""
        return [
            "global\n  nbthread 1\n  maxconn 400",
            "defaults\n  mode http\n  http-reuse always\n  timeout connect 20s\n  timeout client 1h\n  timeout server 1h",
            f"frontend admin\n  bind 127.0.0.1:{self.admin}\n  http-request use-service prometheus-exporter",
            f"frontend web\n  bind 127.0.0.1:{self.port}",
            f"  http-request return content-type text/plain string {self.generation} if {{ path /generation }}",
            "  use_backend c%[path,field(2,/)]",
            *(f"backend c{n}\n  server s 127.0.0.1:{self.endpoint}{tls}" for n in range(self.routes)),
            self.further_sections,
        ]


def get(port: int, path: str) -> bytes:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)) as connection:
        connection.request("GET", path, headers={"accept-encoding": "gzip"})
        response = connection.getresponse()
        if response.status != 200:
            raise ConnectionError(f"GET {path}: {response.status}")
        return response.read()


def web_socket(port: int) -> socket.socket:
    client = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
    key = b"sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n"
    client.sendall(b"GET /0/ HTTP/1.1\r\nhost: localhost\r\n" + UPGRADE + key + b"\r\n")
    if not (response := client.recv(1000)).startswith(b"HTTP/1.1 101"):
        sys.exit(f"the WebSocket was refused: {response!r}")
    return client


def reloads(proxy: Proxy, service: int, options: argparse.Namespace) -> dict[str, str]:
    # Each of HAProxy's old processes is so large that a few give a stable figure, and many would exhaust the memory.
    count = min(options.reloads, 10) if isinstance(proxy, HAProxy) else options.reloads

    def memory_afterwards(*, opens_between: bool) -> int:
        with proxy.running(2000, service), contextlib.ExitStack() as clients:
            for _ in range(count):
                if opens_between:
                    clients.enter_context(web_socket(proxy.port))
                proxy.reload()
            if not opens_between:
                for _ in range(count):
                    clients.enter_context(web_socket(proxy.port))
            time.sleep(5)
            return proxy.kib("RssAnon")

    kept = (memory_afterwards(opens_between=True) - memory_afterwards(opens_between=False)) / count
    return {"memory kept per reload by one open WebSocket, 2,000 routes, KiB": f"{kept:,.0f}"}


def idle(proxy: Proxy, service: int, options: argparse.Namespace) -> dict[str, str]:
    with proxy.running(options.routes, service):
        for route in range(options.routes):
            get(proxy.port, f"/{route}/")
        time.sleep(SETTLE_SECONDS)
        before = proxy.cpu_by_thread()
        time.sleep(IDLE_SECONDS)
        cpu = sum(seconds - before.get(thread, 0) for thread, seconds in proxy.cpu_by_thread().items())
        for pid in family(proxy.process.pid):
            # This resets the peak of resident memory to its current value.
            pathlib.Path(f"/proc/{pid}/clear_refs").write_text("5")
        at_rest = proxy.kib("VmHWM")
        get(proxy.admin, "/metrics")
        return {
            f"idle CPU, {options.routes:,} used clusters, % of a core": f"{100 * cpu / IDLE_SECONDS:.2f}",
            f"extra memory for a scrape, {options.routes:,} used routes, MiB": f"{(proxy.kib('VmHWM') - at_rest) / 1024:.1f}",
        }


def bursts(proxy: Proxy, service: int, options: argparse.Namespace) -> dict[str, str]:
    with tempfile.TemporaryDirectory() as folder:
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost -keyout pem.key -out pem"
        subprocess.run(request.split(), cwd=folder, check=True, capture_output=True)
        [port] = free_ports(1)
        endpoint = HAProxy(options.haproxy)
        endpoint.further_sections = f"frontend tls\n  bind 127.0.0.1:{port} ssl crt {folder}/pem alpn h2,http/1.1\n  default_backend c0"
        with endpoint.running(1, service), proxy.running(1, port, tls=True), ThreadPoolExecutor(60) as clients:
            for _ in range(4):
                list(clients.map(get, [proxy.port] * 60, ["/0/slow"] * 60))
                time.sleep(2.2)
            [count] = re.findall(r'haproxy_frontend_connections_total\{proxy="tls"\} (\d+)', get(endpoint.admin, "/metrics").decode())
    return {"TLS handshakes for four bursts of 60 requests": count}


PARTS = {"reloads": reloads, "idle": idle, "bursts": bursts}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", metavar="PATH", help="the proxy to measure; by default a release is built")
    parser.add_argument("--haproxy", metavar="PATH", default=tools.find("haproxy"), help="by default the installed one")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--routes", type=int, default=10000, help="number of routes and clusters in the part `idle`")
    parser.add_argument("--reloads", type=int, default=300, help="number of reloads in the part `reloads`")
    options = parser.parse_args()
    if min(options.routes, options.reloads) < 1:
        parser.error("--routes and --reloads must be at least 1")
    if not options.haproxy:
        parser.error("HAProxy was not found; install it, or give its path with --haproxy")
    proxies = [Bellwether(options.binary or tools.build(HERE.parent.parent)), HAProxy(options.haproxy)]
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    service = Server(("127.0.0.1", 0), Service)
    threading.Thread(target=service.serve_forever, daemon=True).start()
    tools.note(tools.machine())
    print(f"| | Bellwether | HAProxy {tools.version(options.haproxy, ['-v'])} |\n|---|---:|---:|")
    for part in options.only:
        own, peer = (PARTS[part](proxy, service.server_port, options) for proxy in proxies)
        for title, figure in own.items():
            print(f"| {title} | {figure} | {peer[title]} |", flush=True)


if __name__ == "__main__":
    main()
