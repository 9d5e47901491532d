"""What is measured: one class per row of the table.

`run` returns `{label: [one figure per round]}`. A row says how its figures are read (`unit`, `digits`).
"""

import contextlib
import dataclasses
import pathlib
import random
import shutil
import statistics
import time
from collections.abc import Iterator

import load
import measure
import peers
import tools


@dataclasses.dataclass
class Bench:
    """Everything that a scenario needs."""

    kinds: list
    binaries: dict
    directory: pathlib.Path
    certificate: str
    upstream: peers.Upstream
    generator: load.Generator
    core: str
    rounds: int
    seconds: float
    missing: set
    callgrind_out: pathlib.Path | None
    made: int = 0

    def make(self, kind):
        """A fresh instance of a peer, with ports and a directory of its own."""
        self.made += 1
        binary = self.binaries[kind.name if kind.name in self.binaries else peers.Bellwether.name]
        place = self.directory / str(self.made)
        return kind(binary, place, self.certificate, self.upstream.endpoints)

    @contextlib.contextmanager
    def running(self, kinds, **how):
        """One running instance of each kind, stopped at the end."""
        started = []
        try:
            for kind in kinds:
                started.append(self.make(kind).start(self.core, **how))
            yield started
        finally:
            for peer in started:
                peer.stop()

    @contextlib.contextmanager
    def served_by(self, upstream: peers.Http2Upstream | load.Apart) -> Iterator[None]:
        """Another upstream for the peers that start meanwhile; it is stopped at the end."""
        usual, self.upstream = self.upstream, upstream
        try:
            yield
        finally:
            self.upstream = usual
            upstream.stop()


class Scenario:
    key: str
    title: str
    unit = ""
    digits = 1
    subject = peers.Bellwether.name
    traffic = load.Traffic()

    def __init__(self):
        #: Requests that were not answered well, by label: a figure with failures is not a figure.
        self.failed = {}

    def kinds(self, bench):
        return bench.kinds

    def run(self, bench):
        raise NotImplementedError

    def count(self, peer, done):
        if done.failed:
            self.failed[peer.label] = self.failed.get(peer.label, 0) + done.failed
        return done.requests

    def send(self, bench: Bench, peer: peers.Peer, requests: int) -> int:
        """Sends the row's traffic and returns the number of successful requests."""
        done = self.count(peer, bench.generator.h2load(peer.ports.of(self.traffic), self.traffic, requests))
        if not done:
            raise RuntimeError(f"{peer.label} answered nothing: {peer.process.said()}")
        return done


class Work(Scenario):
    """Processor time per unit of work. Turns are short, so that the machine's speed changes little within a round."""

    unit = "µs"
    warm_up = 4_000

    def figure(self, seconds: float, requests: int) -> float:
        return seconds * 1e6 / requests

    def turn(self, bench: Bench, peer: peers.Peer, requests: int) -> tuple[float, int]:
        """CPU seconds, and the requests that they were used for."""
        before = measure.cpu_seconds(peer.process.pid)
        done = self.send(bench, peer, requests)
        return measure.cpu_seconds(peer.process.pid) - before, done

    def run(self, bench: Bench) -> dict[str, list[float]]:
        with bench.running(self.kinds(bench)) as running:
            values = {peer.label: [] for peer in running}
            requests, order = self.warm_up, random.Random(1)
            # Two more rounds warm up. Each round sets the number of requests of the next, which bounds the time of a row.
            for _ in range(2 + bench.rounds):
                started = time.monotonic()
                for peer in order.sample(running, len(running)):
                    values[peer.label].append(self.figure(*self.turn(bench, peer, requests)))
                rate = requests * len(running) / (time.monotonic() - started)
                requests = max(self.warm_up, round(rate * bench.seconds))
        return {label: figures[2:] for label, figures in values.items()}


class ToHttp2(Scenario):
    """A row whose endpoints use HTTP/2."""

    trailers: tuple[str, ...] = ()

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        return [kind.variant(to_http2=True) for kind in bench.kinds if issubclass(kind, (peers.Bellwether, peers.HAProxy))]

    def run(self, bench: Bench) -> dict[str, list[float]]:
        upstream = peers.Http2Upstream(tools.find("nghttpd"), bench.directory / self.key, bench.generator.core, self.trailers)
        with bench.served_by(upstream):
            return super().run(bench)


class KeepAlive(Work):
    key, title = "h1", "HTTP/1.1 keep-alive, 64 connections, 1 kB: CPU per request"


class Http2(Work):
    key, title = "h2", "HTTP/2 to HTTP/1.1, 16 connections of 8 streams, 1 kB: CPU per request"
    traffic = load.Traffic(connections=16, streams=8)


class Http2ToHttp2(ToHttp2, Work):
    key, title = "h2-h2", "HTTP/2 to HTTP/2, 16 connections of 8 streams, 1 kB: CPU per request"
    traffic = Http2.traffic


class Grpc(ToHttp2, Work):
    key, title = "grpc", "gRPC-like, 37 bytes sent, 100 back, trailers: CPU per call"
    traffic = load.Traffic("/call.grpc", connections=16, streams=8, headers=load.GRPC, body=load.grpc_message(37))
    trailers = ("grpc-status: 0",)


class Tls(Work):
    key, title = "tls", "HTTP/1.1 keep-alive over TLS 1.3: CPU per request"
    traffic = load.Traffic(tls=True)
    warm_up = 8_000

    def turn(self, bench: Bench, peer: peers.Peer, requests: int) -> tuple[float, int]:
        """Subtracts the handshakes, which would be a large part of a short turn."""
        handshakes, few = super().turn(bench, peer, self.traffic.connections)
        seconds, many = super().turn(bench, peer, requests)
        return seconds - handshakes, many - few


class Handshake(Work):
    key, title = "handshake", "full TLS 1.3 handshake (ECDSA P-256) and one request: CPU each"
    traffic, warm_up = load.Traffic(connections=6, tls=True, headers=load.CLOSE), 60


class Churn(Work):
    key, title = "churn", "a new connection for every request: CPU per request"
    traffic, warm_up = load.Traffic(headers=load.CLOSE), 1_000


class Bodies(Work):
    unit, digits, warm_up = "s/GiB", 2, 128

    def figure(self, seconds: float, requests: int) -> float:
        return seconds / (requests * peers.LARGE / 2**30)


class Down(Bodies):
    key, title = "down", "1 MiB responses, 16 connections: CPU"
    traffic = load.Traffic("/large", connections=16)


class DownSpliced(Bodies):
    key, title = "down-splice", "1 MiB responses, HAProxy with `option splice-response`: CPU"
    traffic = Down.traffic

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        ours = [kind for kind in bench.kinds if issubclass(kind, peers.Bellwether)]
        return ours + [kind.variant(splice=True) for kind in bench.kinds if issubclass(kind, peers.HAProxy)]


class Up(Bodies):
    key, title = "up", "1 MiB request bodies, 16 connections: CPU"
    traffic = load.Traffic("/upload", connections=16, body=b"x" * peers.LARGE)


class AccessLog(Work):
    key, title = "log", "JSON access log to a file, against the same without: CPU per request"
    subject = peers.BellwetherLogging.name

    def kinds(self, bench):
        return [peers.BellwetherLogging, peers.Bellwether] if peers.Bellwether in bench.kinds else []


class SystemCalls(Scenario):
    key, title, digits = "calls", "system calls per HTTP/1.1 keep-alive request", 2

    def run(self, bench):
        values = {}
        with bench.running(self.kinds(bench)) as running:
            for peer in running:
                url = f"http://127.0.0.1:{peer.ports.http}/"
                bench.generator.wrk(url, 1)
                counted = measure.count_system_calls(peer.process.pid, lambda url=url: bench.generator.wrk(url, 2))
                if counted is None:
                    tools.note("  neither perf nor strace can count here")
                    return {}
                done, calls = counted
                values[peer.label] = [calls / self.count(peer, done)]
        return values


class Instructions(Scenario):
    """User instructions, exact where time is noisy; the difference of two loads, so that connecting cancels out."""

    key, title, digits = "instructions", "user instructions per HTTP/1.1 keep-alive request", 0
    FEW, MANY = 1_000, 5_000

    def run(self, bench):
        if "valgrind" in bench.missing:
            tools.note("  no valgrind")
            return {}
        values = {}
        for kind in self.kinds(bench):
            try:
                with self.under_callgrind(bench, kind) as peer:
                    values[peer.label] = [self.per_request(bench, peer, self.key)]
                tools.note(f"  {peer.label}: {values[peer.label][0]:.0f}")
            except Exception as problem:  # noqa: BLE001 -- a peer that valgrind cannot run is left out, with the reason
                tools.note(f"  {kind.name} not counted: {problem}")
        return values

    @contextlib.contextmanager
    def under_callgrind(self, bench: Bench, kind: type[peers.Peer]) -> Iterator[peers.Peer]:
        peer = bench.make(kind)
        try:
            yield peer.start(bench.core, prefix=measure.callgrind([], peer.directory))
        finally:
            peer.stop()

    def per_request(self, bench: Bench, peer: peers.Peer, name: str) -> float:
        """`name` begins the name of the file that `--callgrind-out` keeps."""
        self.send(bench, peer, self.FEW)
        measure.instructions_since_last(peer.process.pid, peer.directory)
        few = self.send(bench, peer, self.FEW)
        cost_of_few = measure.instructions_since_last(peer.process.pid, peer.directory)
        many = self.send(bench, peer, self.MANY)
        cost_of_many = measure.instructions_since_last(peer.process.pid, peer.directory)
        if bench.callgrind_out:
            bench.callgrind_out.mkdir(parents=True, exist_ok=True)
            shutil.copy(peer.directory / f"callgrind.{peer.process.pid}.3", bench.callgrind_out / f"{name}.{peer.directory.name}.out")
        return (cost_of_many - cost_of_few) / (many - few)


class BrowserInstructions(Instructions):
    key, title = "browser-instructions", "user instructions per HTTP/1.1 request with a browser's 12 fields"
    traffic = load.Traffic(headers=load.BROWSER)


class Policies(Instructions):
    """What each policy costs: the same count with one of them changed."""

    key, title = "policies", "user instructions per HTTP/1.1 request, one policy changed"

    def kinds(self, bench):
        if peers.Bellwether not in bench.kinds:
            return []
        return [peers.Bellwether, *map(peers.with_policy, peers.POLICIES)]


class Http2Instructions(Instructions):
    key, title = "h2-instructions", "user instructions per HTTP/2 to HTTP/1.1 request"
    traffic = Http2.traffic


class GrpcInstructions(ToHttp2, Instructions):
    key, title = "grpc-instructions", "user instructions per gRPC-like call"
    traffic, trailers = Grpc.traffic, Grpc.trailers


class IdleConnections(Scenario):
    key, title, unit = "idle-connections", "memory per idle keep-alive connection, 4,000 of them", "KiB"
    CONNECTIONS = 4_000

    def run(self, bench):
        values = {}
        for kind in self.kinds(bench):
            with bench.running([kind]) as (peer,):
                # Some traffic first: what grows once belongs to no connection.
                bench.generator.wrk(f"http://127.0.0.1:{peer.ports.http}/", 1)
                time.sleep(1)
                before = measure.resident_kib(peer.process.pid)
                idle = load.Idle(peer.ports.http, self.CONNECTIONS)
                try:
                    time.sleep(2)
                    after = measure.resident_kib(peer.process.pid)
                finally:
                    idle.close()
                values[peer.label] = [(after - before) / self.CONNECTIONS]
        return values


class IdleProcess(Scenario):
    key, title, unit = "idle-process", "resident memory of the idle process", "MiB"

    def run(self, bench):
        values = {}
        for kind in self.kinds(bench):
            with bench.running([kind]) as (peer,):
                time.sleep(1)
                values[peer.label] = [measure.resident_kib(peer.process.pid) / 1024]
        return values


class StartUp(Scenario):
    key, title, unit = "start", "start-up to the first proxied request", "ms"

    def run(self, bench):
        values = {}
        for _ in range(5):
            for kind in self.kinds(bench):
                peer = bench.make(kind)
                try:
                    peer.start(bench.core, wait=False)
                    took = load.first_answer(peer.ports.http, peer.process.started)
                    values.setdefault(peer.label, []).append(took)
                finally:
                    peer.stop()
        return values


class Apart(Scenario):
    """What a delayed acknowledgement costs: without any the answer takes a fraction of a millisecond."""

    key, title, unit = "apart", "an answer whose head and content are written apart: median time", "ms"
    #: The kernel acknowledges the first 16 segments at once wherever a connection is new or has been idle.
    REQUESTS = 100

    def run(self, bench):
        with bench.served_by(load.Apart()), bench.running(self.kinds(bench)) as running:
            return {peer.label: [statistics.median(self.times(peer))] for peer in running}

    def times(self, peer):
        with load.ask(peer.ports.http) as connection:
            for _ in range(self.REQUESTS):
                started = time.monotonic()
                load.ask(peer.ports.http, connection=connection)
                yield (time.monotonic() - started) * 1000


class Reloads(Scenario):
    key, title, digits = "reloads", "failed requests during 20 reloads in 5 s under load", 0
    RELOADS = 20

    def run(self, bench):
        values = {}
        for kind in self.kinds(bench):
            if kind.reload_signal is None:
                continue
            with bench.running([kind], reloadable=True) as (peer,):

                def reloads(peer=peer):
                    for _ in range(self.RELOADS):
                        time.sleep(5 / self.RELOADS)
                        peer.reload()

                url = f"http://127.0.0.1:{peer.ports.http}/"
                done = load.while_running(reloads, lambda url=url: bench.generator.wrk(url, 7))
                values[peer.label] = [float(done.failed)]
                tools.note(f"  {peer.label}: {done.requests} requests, {done.failed} failed")
        return values


class BinarySize(Scenario):
    key, title, unit = "size", "size of the executable", "MiB"

    def run(self, bench):
        return {
            kind.name: [pathlib.Path(bench.binaries[kind.name]).stat().st_size / 2**20] for kind in self.kinds(bench)
        }
