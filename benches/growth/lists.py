#!/usr/bin/env python3
"""A long list of addresses that many routes name: its memory, and what appending a line costs.

Exits with 1 if memory grows with the routes, if a line takes a second to apply, or if appending delays requests.
"""

import argparse
import contextlib
import http.client
import ipaddress
import pathlib
import signal
import statistics
import sys
import tempfile
import time
from dataclasses import dataclass

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "common"))

import tools
from process import Process, free_ports

PATIENCE_SECONDS = 120
#: Long enough for the allocator to return what reading the configuration needed.
SETTLE_SECONDS = 3
#: Length of each period in which requests are timed.
PERIOD_SECONDS = 5
APPENDS_PER_SECOND = 10
#: What the routes themselves may need, which is far less than one more copy of the list.
ROUTES_MIB = 3
#: By how much the 99th percentile may rise. The thread that reads the file may share a core with the client or the worker.
DELAY_MS = 5
LISTED = ipaddress.IPv4Address("11.0.0.0")
APPENDED = ipaddress.IPv4Address("198.18.0.0")


@dataclass
class Figures:
    memory_mib: float
    memory_after_mib: float
    slowest_append_seconds: float
    quiet_ms: float
    busy_ms: float


class Proxy:
    """A proxy whose routes all admit the same list. The benchmark speaks for its clients with X-Forwarded-For."""

    def __init__(self, binary: str, routes: int, addresses: int, folder: pathlib.Path) -> None:
        port, admin = free_ports(2)
        self.host = f"s{routes - 1}.example.com"
        self.list = folder / "list"
        # The gaps keep neighbours from being joined into one range.
        self.list.write_text("".join(f"{LISTED + 7 * n}\n" for n in range(addresses)))
        route = '  - { match: { host: s%d.example.com }, allow: "${file:list}", direct_response: { status: 200 } }\n'
        file = folder / "bellwether.yaml"
        file.write_text(
            f"listeners: {{ web: {{ address: 127.0.0.1:{port}, trusted_proxies: 127.0.0.1 }} }}\n"
            f"admin: {{ address: 127.0.0.1:{admin} }}\n"
            "runtime: { worker_threads: 1 }\n"
            "routes:\n" + "".join(route % n for n in range(routes))
        )
        self.process = Process([binary, "run", "-c", str(file)], folder / "log")
        self.connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)

    def admits(self, address: ipaddress.IPv4Address) -> bool:
        self.connection.request("GET", "/", headers={"host": self.host, "x-forwarded-for": str(address)})
        response = self.connection.getresponse()
        response.read()
        return response.status == 200

    def wait_until_ready(self) -> None:
        while self.process.alive() and time.monotonic() < self.process.started + PATIENCE_SECONDS:
            with contextlib.suppress(ConnectionError):
                if not self.admits(LISTED) or self.admits(APPENDED):
                    sys.exit("the proxy does not apply the list")
                return
            self.connection.close()
            time.sleep(0.05)
        sys.exit(f"the proxy does not answer:\n{self.process.said()}")

    def settled_memory_mib(self) -> float:
        time.sleep(SETTLE_SECONDS)
        status = pathlib.Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("RssAnon:")[1].split()[0]) / 1024

    def period(self, appends: int) -> tuple[float, float]:
        """Sends requests while lines are appended. Returns their 99th percentile in ms, and the longest wait for a line in s."""
        began = time.monotonic()
        durations: list[float] = []
        written: list[float] = []
        waits: list[float] = []
        while time.monotonic() < began + PERIOD_SECONDS or len(waits) < appends:
            now = time.monotonic()
            if now > began + PATIENCE_SECONDS:
                sys.exit(f"an appended line has not applied after {PATIENCE_SECONDS} s")
            if len(written) < appends and now >= began + len(written) / APPENDS_PER_SECOND:
                with self.list.open("a") as file:
                    file.write(f"{APPENDED + len(written)}\n")
                written.append(now)
            sent = time.monotonic()
            if self.admits(APPENDED + len(waits)):
                waits.append(time.monotonic() - written[len(waits)])
            durations.append(time.monotonic() - sent)
            time.sleep(0.001)
        return 1000 * statistics.quantiles(durations, n=100)[-1], max(waits, default=0)


def measure(proxy: Proxy) -> Figures:
    proxy.wait_until_ready()
    memory = proxy.settled_memory_mib()
    quiet, _ = proxy.period(appends=0)
    busy, slowest = proxy.period(appends=PERIOD_SECONDS * APPENDS_PER_SECOND)
    return Figures(memory, proxy.settled_memory_mib(), slowest, quiet, busy)


def missed_targets(columns: list[Figures]) -> list[str]:
    targets = {
        "memory grows with the routes": any(own.memory_mib > columns[0].memory_mib + ROUTES_MIB for own in columns),
        "a line took more than a second to apply": any(own.slowest_append_seconds > 1 for own in columns),
        "appending delays requests": any(own.busy_ms > own.quiet_ms + DELAY_MS for own in columns),
    }
    return [text for text, is_missed in targets.items() if is_missed]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", metavar="PATH", help="the proxy to measure; by default a release is built")
    parser.add_argument("--routes", type=int, nargs="+", default=[1, 100], help="a column for each number")
    parser.add_argument("--addresses", type=int, default=500_000)
    options = parser.parse_args()
    if min(*options.routes, options.addresses) < 1:
        parser.error("write numbers of at least 1")
    binary = options.binary or tools.build(HERE.parent.parent)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    tools.note(tools.machine())
    columns = []
    for routes in options.routes:
        with tempfile.TemporaryDirectory() as folder:
            proxy = Proxy(binary, routes, options.addresses, pathlib.Path(folder))
            try:
                columns.append(measure(proxy))
            finally:
                proxy.process.kill()
    rows = [
        [f"routes that name {options.addresses:,} addresses", *(f"{n:,}" for n in options.routes)],
        ["---"] * (len(columns) + 1),
        ["heap after the start, MiB", *(f"{own.memory_mib:.1f}" for own in columns)],
        ["heap after the appends, MiB", *(f"{own.memory_after_mib:.1f}" for own in columns)],
        ["longest time until an appended line applies, s", *(f"{own.slowest_append_seconds:.2f}" for own in columns)],
        ["99th percentile of requests without appends, ms", *(f"{own.quiet_ms:.2f}" for own in columns)],
        [f"the same with {APPENDS_PER_SECOND} appends per second, ms", *(f"{own.busy_ms:.2f}" for own in columns)],
    ]
    for cells in rows:
        print("| " + " | ".join(cells) + " |")
    if missed := missed_targets(columns):
        sys.exit("missed: " + "; ".join(missed))


if __name__ == "__main__":
    main()
