"""The measurements. Each yields rows of the table."""

import contextlib
import dataclasses
import os
import pathlib
import re
import signal
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import client
import measure
import namespaces
import tools
from process import PROC, Process
from servers import BODIES, Bellwether, Endpoint, Proxy, wait

RELOADS, REPLACEMENTS = 20, 5
OURS = "Bellwether"


@dataclasses.dataclass
class Row:
    title: str
    goal: str
    #: By the name of the proxy.
    cells: dict[str, str]
    has_failures: bool = False


@dataclasses.dataclass
class Bench:
    folder: pathlib.Path
    certificate: str
    endpoint: Endpoint
    #: Kind and executable by name.
    kinds: dict[str, tuple[type[Proxy], pathlib.Path]]
    rounds: int
    proxy_core: str
    load_core: str

    def proxy(self, name: str) -> Proxy:
        kind, binary = self.kinds[name]
        folder = pathlib.Path(tempfile.mkdtemp(prefix=f"{kind.__name__}-", dir=self.folder))
        folder.chmod(0o755)
        return kind(name, binary, folder, self.certificate, self.endpoint)

    def with_two_workers(self) -> Bellwether:
        proxy = self.proxy(OURS)
        assert isinstance(proxy, Bellwether)
        proxy.workers = 2
        return proxy

    def check(self, proxy: Proxy, body: str, requests: int) -> None:
        if client.visit(proxy.port, self.folder, body, requests, "--quiet").failed:
            raise RuntimeError(f"{proxy.name} does not serve /{body}/ over HTTP/3: {proxy.process.said()}")

    def failures(self, proxy: Proxy, visits: Sequence[client.Visit]) -> int:
        """Counts the failed requests, and writes the logs of their connections beside the proxy's."""
        for number, visit in enumerate(visits):
            if visit.failed:
                (proxy.folder / f"client-{number}.log").write_text(visit.log)
        return sum(visit.failed for visit in visits)


def cpu_per_request(bench: Bench, body: str, requests: int) -> dict[str, list[float]]:
    """Seconds of each round, in which each of four connections sends that many requests."""
    proxies = [bench.proxy(name) for name in bench.kinds]
    seconds: dict[str, list[float]] = {name: [] for name in bench.kinds}
    with contextlib.ExitStack() as stack:
        for proxy in proxies:
            stack.enter_context(proxy.running(bench.proxy_core))
            bench.check(proxy, body, 2)
            client.load(proxy.port, body, 4, requests, bench.load_core)
        for number in range(bench.rounds):
            first = number % len(proxies)
            for proxy in proxies[first:] + proxies[:first]:
                counted, used = bench.endpoint.requests(), measure.cpu_seconds(proxy.process.pid)
                client.load(proxy.port, body, 4, requests, bench.load_core)
                used, counted = measure.cpu_seconds(proxy.process.pid) - used, bench.endpoint.requests() - counted
                if counted != 4 * requests:
                    raise RuntimeError(f"{proxy.name}: the endpoint got {counted} of {4 * requests} requests")
                seconds[proxy.name].append(used / counted)
    return seconds


def compared(title: str, goal: str, seconds: dict[str, list[float]], show: Callable[[float], str]) -> Iterator[Row]:
    medians = {name: statistics.median(rounds) for name, rounds in seconds.items()}
    yield Row(title, "", {name: show(median) for name, median in medians.items()})
    if OURS in seconds and (others := medians.keys() - {OURS}):
        better = min(others, key=medians.__getitem__)
        low, middle, high = statistics.quantiles(ours / theirs for ours, theirs in zip(seconds[OURS], seconds[better], strict=True))
        yield Row(f"… as a ratio to {better} (quartiles)", goal, {OURS: f"{middle:.2f} ({low:.2f} to {high:.2f})"})


def cpu(bench: Bench) -> Iterator[Row]:
    yield from compared("CPU per request of 1 kB", "at most 0.9", cpu_per_request(bench, "small", 2000), lambda s: f"{s * 1e6:.1f} µs")


def large(bench: Bench) -> Iterator[Row]:
    per_gib = (1 << 30) / len(BODIES["large"])
    seconds = cpu_per_request(bench, "large", 1)
    yield from compared("CPU per GiB, in responses of 16 MiB", "at most 1", seconds, lambda s: f"{s * per_gib:.2f} s")


def unprivileged() -> list[str]:
    """What stands before a command that is to have no capabilities. A namespace made by a user has no other user to change to."""
    has_users = int((PROC / "self/uid_map").read_text().split()[2]) > 65534
    return ["setpriv", "--bounding-set=-all", "--inh-caps=-all", *(["--reuid=65534", "--regid=65534", "--clear-groups"] * has_users)]


def processes_of(proxy: Proxy) -> set[int]:
    """The processes with this configuration. The bench has a namespace of processes, so all of them are its own."""
    found = set()
    for entry in PROC.glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if bytes(proxy.path) in (entry / "cmdline").read_bytes():
                found.add(int(entry.name))
    return found


def changes(bench: Bench) -> Iterator[Row]:
    proxy, done = bench.with_two_workers(), threading.Event()

    def keep_visiting(body: str, requests: int) -> list[client.Visit]:
        visits = []
        while not done.wait(0.02):
            visits.append(client.visit(proxy.port, bench.folder, body, requests))
        return visits

    def reload(pid: int) -> None:
        proxy.generation += 1
        proxy.write()
        os.kill(pid, signal.SIGHUP)
        header = f"[x-generation: {proxy.generation}]"
        wait(lambda: header in client.visit(proxy.port, bench.folder, "small", 1).log, f"a response with {header}")
        time.sleep(0.3)

    def replace(pid: int) -> int:
        os.kill(pid, signal.SIGUSR2)
        # The next replacement would be refused while this process drains.
        wait(lambda: pid not in processes_of(proxy), "the replaced process ends", 40)
        if len(left := processes_of(proxy)) != 1:
            raise RuntimeError(f"{len(left)} processes after a replacement: {proxy.process.said()}")
        return left.pop()

    with proxy.running(prefix=unprivileged()), ThreadPoolExecutor(8) as pool:
        bench.check(proxy, "small", 1)
        # Slow responses take seconds, so some are under way at every change.
        clients = [pool.submit(keep_visiting, *kind) for kind in [("small", 20), ("slow", 2)] * 4]
        pid = proxy.process.pid
        try:
            for _ in range(REPLACEMENTS):
                for _ in range(RELOADS // REPLACEMENTS):
                    reload(pid)
                pid = replace(pid)
            time.sleep(1)
        finally:
            done.set()
            pool.shutdown()
            for pid in processes_of(proxy):
                os.kill(pid, signal.SIGKILL)
    visits = [visit for each in clients for visit in each.result()]
    failed, stalled = bench.failures(proxy, visits), sum(visit.has_stalled for visit in visits)
    title = f"failed requests in {RELOADS} reloads and {REPLACEMENTS} replacements"
    yield Row(title, "0", {OURS: f"{failed} of {sum(visit.requests for visit in visits):,}"}, failed > 0)
    yield Row("… and stalled handshakes", "0", {OURS: f"{stalled} of {len(visits):,}"}, stalled > 0)


def migration(bench: Bench) -> Iterator[Row]:
    proxy = bench.with_two_workers()

    def move(number: int) -> client.Visit:
        time.sleep(number * 0.04)
        # Every second client does not test its new path, as when a NAT has changed the port.
        options = ["--change-local-addr=500ms", "--delay-stream=2s", *["--nat-rebinding"] * (number % 2)]
        return client.visit(proxy.port, bench.folder, "small", 1, *options)

    with proxy.running(prefix=unprivileged()), ThreadPoolExecutor(100) as pool:
        visits = list(pool.map(move, range(100)))
    if any(not visit.failed and "Local address is now" not in visit.log for visit in visits):
        raise RuntimeError("a client has not changed its port")
    failed = bench.failures(proxy, visits)
    yield Row("failed requests of clients that change their port", "0", {OURS: f"{failed} of {len(visits)}"}, failed > 0)


@contextlib.contextmanager
def lossy(port: int) -> Iterator[None]:
    """Drops 5 % of the packets from and to the port."""
    rules = "".join(f"udp {side} {port} numgen random mod 100 < 5 counter drop; " for side in ("sport", "dport"))
    # Otherwise the loopback carries a batch of packets as one, and loses it whole.
    namespaces.run("ip", "link", "set", "lo", "gso_max_segs", "1")
    namespaces.run("nft", f"table inet loss {{ chain input {{ type filter hook input priority 0; {rules}}}; }}")
    try:
        yield
        dropped = re.findall(r"packets (\d+)", subprocess.check_output(["nft", "list table inet loss"], text=True))
        tools.note(f"dropped {dropped[0]} packets of the proxy and {dropped[1]} of the clients")
        if "0" in dropped:
            raise RuntimeError("no packet was lost")
    finally:
        namespaces.run("nft", "delete table inet loss")
        namespaces.run("ip", "link", "set", "lo", "gso_max_segs", "65535")


def loss(bench: Bench) -> Iterator[Row]:
    small = Row("failed requests with 5 % of the packets lost", "0", {})
    download = Row("… and a download of 16 MiB", "intact", {})
    for name in bench.kinds:
        proxy = bench.proxy(name)
        with proxy.running(), lossy(proxy.port), ThreadPoolExecutor(10) as pool:
            pending = [pool.submit(client.visit, proxy.port, bench.folder, "small", 50) for _ in range(20)]
            visits = [each.result() for each in pending]
            began = time.monotonic()
            is_broken = client.visit(proxy.port, bench.folder, "large", 1, "--quiet").failed > 0
            download.cells[name] = f"{'broken' if is_broken else 'intact'}, {time.monotonic() - began:.1f} s"
        failed = bench.failures(proxy, visits)
        small.cells[name] = f"{failed} of {sum(visit.requests for visit in visits):,}"
        if name == OURS:
            small.has_failures, download.has_failures = failed > 0, is_broken
    yield from (small, download)


def growth(bench: Bench, name: str, connections: int, path: str, options: Sequence[str], arrived: Callable[[], int]) -> float:
    """KiB of resident memory for each connection, in a new process. `arrived` counts the requests that were passed on."""
    proxy = bench.proxy(name)
    with proxy.running(), contextlib.ExitStack() as stack:
        bench.check(proxy, "small", 1)

        def resident_with_more(count: int) -> int:
            for _ in range(count):
                before = arrived()
                process = Process(client.command(proxy.port, [path], "--quiet", "--timeout=60s", *options), proxy.folder / "clients")
                stack.callback(process.kill)
                clients.append(process)
                wait(lambda before=before: arrived() > before, f"{name} passes a request on")
            time.sleep(2)
            return measure.resident_kib(proxy.process.pid)

        clients: list[Process] = []
        # The first connections pay for what all of them share.
        base = resident_with_more(connections // 10)
        grown = resident_with_more(connections) - base
        if not all(process.alive() for process in clients):
            raise RuntimeError(f"{name} has closed a connection: {clients[0].said()}")
    return grown / connections


def memory(bench: Bench) -> Iterator[Row]:
    upload = bench.folder / "upload"
    with upload.open("wb") as file:
        file.truncate(64 << 20)

    def waiting() -> int:
        """Connections in the backlog of the port that does not read."""
        sockets = subprocess.check_output(["ss", "-Hltn", f"sport = {bench.endpoint.deaf.getsockname()[1]}"], text=True)
        return int(sockets.split()[1])

    for title, goal, *how in (
        ("memory of an idle connection", "64 KiB", 150, "/small/0", [], bench.endpoint.requests),
        ("… of one whose service does not read its upload", "2,048 KiB", 20, "/deaf/0", ["-mPOST", f"--data={upload}"], waiting),
    ):
        yield Row(title, goal, {name: f"{growth(bench, name, *how):,.0f} KiB" for name in bench.kinds})


ALL = {part.__name__: part for part in (cpu, large, changes, migration, loss, memory)}
