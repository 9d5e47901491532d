#!/usr/bin/env python3
"""Growth: memory, scrapes, reloads and the start of a proxy with many routes that have a cluster each.

Times are given as wall time and as CPU time of the proxy, which depends less on other load on the machine.
"""

import argparse
import contextlib
import ctypes
import http.client
import http.server
import json
import pathlib
import signal
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Callable

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "common"))

import tools
from process import Process, free_ports

REPEATS = 5
IDLE_SECONDS = 3
#: Longer than the ten seconds for which the status follows a route after its last request.
SETTLE_SECONDS = 20
PATIENCE_SECONDS = 300
ADMIN_HEADERS = {"x-bellwether-admin": "1", "content-type": "application/json"}
MATCHES = {"path": "path_prefix: /s{0}", "host": "host: s{0}.example.com"}
CLUSTERS = {
    "plain": "endpoints: [127.0.0.1:{0}]",
    "checked": "endpoints: [127.0.0.1:{0}], health_check: {{ path: /, interval: 60s }}",
    "discovered": "discovery: {{ http: {{ url: 'http://127.0.0.1:{0}/', interval: 60s }} }}",
}


class Service(http.server.BaseHTTPRequestHandler):
    """Responds with its address, for discovery. Closes each connection, so that memory does not include pools."""

    def do_GET(self) -> None:
        body = b'["127.0.0.1:%d"]' % self.connection.getsockname()[1]
        with contextlib.suppress(ConnectionError):
            self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\nconnection: close\r\n\r\n%s" % (len(body), body))


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 4096


class Proxy:
    def __init__(self, options: argparse.Namespace, routes: int, service: int, folder: pathlib.Path) -> None:
        self.options, self.routes, self.service = options, routes, service
        self.port, self.admin = free_ports(2)
        self.file = folder / "bellwether.yaml"
        self.edits = 0
        self.edit()
        self.process = Process([options.binary, "run", "-c", str(self.file)], folder / "log")

    def edit(self) -> None:
        """Writes the configuration, each time with another timeout in the first route."""
        self.edits += 1
        lines = [
            f"listeners: {{ web: 127.0.0.1:{self.port} }}",
            f"admin: {{ address: 127.0.0.1:{self.admin} }}",
            f"runtime: {{ worker_threads: {self.options.workers}, reload: {{ watch: false }} }}",
            f"telemetry: {{ metrics: {{ zeros: {self.options.zeros} }} }}" if self.options.zeros else "",
            "routes:",
        ]
        for n in range(self.routes):
            timeout = f", timeout: {10 + self.edits}s" if n == 0 else ""
            match = MATCHES[self.options.match].format(n)
            lines.append(f"  - {{ name: r{n}, match: {{ {match} }}, cluster: c{n}{timeout} }}")
        cluster = CLUSTERS[self.options.clusters].format(self.service)
        lines += ["clusters:", *(f"  c{n}: {{ {cluster} }}" for n in range(self.routes)), ""]
        self.file.write_text("\n".join(lines))

    def cpu(self) -> float:
        clock = ctypes.c_int()
        if ctypes.CDLL(None).clock_getcpuclockid(self.process.pid, ctypes.byref(clock)):
            sys.exit(f"the proxy has ended:\n{self.process.said()}")
        return time.clock_gettime(clock.value)

    def memory(self, field: str = "VmRSS") -> str:
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return f"{int(status.split(field + ':')[1].split()[0]) / 1024:.1f}"

    def request(self, route: int) -> None:
        fetch(self.port, "GET", f"/s{route}", f"s{route}.example.com")

    def get(self, path: str) -> bytes:
        return fetch(self.admin, "GET", path)

    def reload(self) -> None:
        report = json.loads(fetch(self.admin, "POST", "/api/v1/reload"))
        if report["changes"] != ["route changed: r0"]:
            sys.exit(f"unexpected result of a reload: {report}")

    def first_answer(self) -> str:
        while self.process.alive() and time.monotonic() < self.process.started + PATIENCE_SECONDS:
            with contextlib.suppress(ConnectionError):
                self.request(self.routes - 1)
                return times(time.monotonic() - self.process.started, self.cpu())
            time.sleep(0.005)
        sys.exit(f"the proxy does not answer:\n{self.process.said()}")

    def timed(self, work: Callable[[], object], prepare: Callable[[], None] = lambda: None) -> str:
        """Medians of several runs, or of fewer if they are slow."""
        walls: list[float] = []
        cpus: list[float] = []
        while len(walls) < REPEATS and sum(walls) < 10:
            prepare()
            wall, cpu = time.monotonic(), self.cpu()
            work()
            walls.append(time.monotonic() - wall)
            cpus.append(self.cpu() - cpu)
        return times(statistics.median(walls), statistics.median(cpus))

    def idle(self) -> str:
        time.sleep(SETTLE_SECONDS)
        before = self.cpu()
        time.sleep(IDLE_SECONDS)
        return f"{100 * (self.cpu() - before) / IDLE_SECONDS:.1f}"

    def scrapes(self, when: str) -> dict[str, str]:
        return {
            f"scrape {when}, s (CPU)": self.timed(lambda: self.get("/metrics")),
            f"scrape {when}, MB": f"{len(self.get('/metrics')) / 1e6:.2f}",
        }


def fetch(port: int, method: str, path: str, host: str = "127.0.0.1") -> bytes:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)) as connection:
        connection.request(method, path, headers={"host": host, **ADMIN_HEADERS})
        response = connection.getresponse()
        body = response.read()
    if response.status != 200:
        raise ConnectionError(f"{method} {path}: {response.status} {body[:500]!r}")
    return body


def times(wall: float, cpu: float) -> str:
    return f"{wall:.3f} ({cpu:.3f})"


def measure(proxy: Proxy) -> dict[str, str]:
    figures = {"first answer, s (CPU)": proxy.first_answer()}
    figures["CPU when idle, % of a core"] = proxy.idle()
    figures["memory when idle, MiB"] = proxy.memory()
    figures |= proxy.scrapes("when idle")
    figures["reload with one route changed, s (CPU)"] = proxy.timed(proxy.reload, proxy.edit)
    proxy.idle()
    figures["memory after reloads, MiB"] = proxy.memory()
    figures["highest memory until then, MiB"] = proxy.memory("VmHWM")
    for route in range(proxy.routes):
        proxy.request(route)
    figures["CPU when idle after a request to every route, %"] = proxy.idle()
    figures["memory after these requests, MiB"] = proxy.memory()
    figures |= proxy.scrapes("after these requests")
    for page in proxy.options.api:
        figures[f"/api/v1/{page}, s (CPU)"] = proxy.timed(lambda page=page: proxy.get(f"/api/v1/{page}"))
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", metavar="PATH", help="the proxy to measure; by default a release is built")
    parser.add_argument("--routes", type=int, nargs="+", default=[1, 1000, 10000], help="a column for each number")
    parser.add_argument("--workers", type=int, default=1)
    parser.add_argument("--match", choices=MATCHES, default="path", help="what tells the routes apart")
    parser.add_argument("--clusters", choices=CLUSTERS, default="plain", help="adds health checks or discovery")
    parser.add_argument("--zeros", choices=["auto", "all", "minimal"], help="sets telemetry.metrics.zeros")
    parser.add_argument("--api", nargs="+", default=[], metavar="PAGE", help="also times these pages below /api/v1/")
    options = parser.parse_args()
    if min(options.routes) < 1:
        parser.error("--routes: write numbers of at least 1")
    options.binary = options.binary or tools.build(HERE.parent.parent)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    service = Server(("127.0.0.1", 0), Service)
    threading.Thread(target=service.serve_forever, daemon=True).start()
    tools.note(tools.machine())
    columns = []
    for routes in options.routes:
        with tempfile.TemporaryDirectory() as folder:
            proxy = Proxy(options, routes, service.server_port, pathlib.Path(folder))
            try:
                columns.append(measure(proxy))
            finally:
                proxy.process.kill()
    rows = [[title, *(column[title] for column in columns)] for title in columns[0]]
    for cells in [["routes", *(f"{n:,}" for n in options.routes)], ["---"] * (len(columns) + 1), *rows]:
        print("| " + " | ".join(cells) + " |")


if __name__ == "__main__":
    main()
