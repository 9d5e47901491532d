"""What all rows share. A row is a class; `rows` lists them.

`run` returns `{label: [one figure per round]}`. A row says how its figures are read (`unit`, `digits`).
"""

import contextlib
import dataclasses
import math
import pathlib
from collections.abc import Iterator

import load
import peers
import tools

#: The label of a control without a proxy.
DIRECT = "direct"


def tuned(label: str) -> str:
    return f"{label} tuned"


@dataclasses.dataclass
class Bench:
    """Everything that a scenario needs."""

    kinds: list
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

    @property
    def builds(self) -> list[type[peers.Peer]]:
        return [kind for kind in self.kinds if issubclass(kind, peers.Bellwether)]

    def make(self, kind, endpoints=None):
        """A fresh instance of a peer, with ports and a directory of its own."""
        self.made += 1
        place = self.directory / str(self.made)
        return kind(place, self.certificate, endpoints or self.upstream.endpoints)

    @contextlib.contextmanager
    def running(self, kinds, cores=None, **how):
        """One running instance of each kind, stopped at the end."""
        started = []
        try:
            for kind in kinds:
                started.append(self.make(kind).start(cores or self.core, **how))
            yield started
        finally:
            for peer in started:
                peer.stop()

    @contextlib.contextmanager
    def served_by(self, upstream: peers.Upstream | peers.Http2Upstream | load.ThreadedService) -> Iterator[None]:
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
    more_is_better = False
    #: Where the measurement gives up. Such a figure is shown as "over", and has no ratio.
    limit = math.inf
    #: In a row that compares each build with a variant of itself and not with a peer: what that variant is called.
    baseline = ""
    traffic = load.Traffic()

    def __init__(self):
        #: Requests that were not answered well, by label: a figure with failures is not a figure.
        self.failed = {}

    def kinds(self, bench):
        return bench.kinds

    @classmethod
    def baseline_of(cls, label: str) -> str:
        return f"{label}, {cls.baseline}"

    def run(self, bench):
        raise NotImplementedError

    def rows(self, bench: Bench) -> Iterator[tuple["Scenario", dict[str, list[float]]]]:
        """One measurement may fill several rows."""
        yield self, self.run(bench)

    def count(self, peer, done):
        if done.failed:
            self.failed[peer.label] = self.failed.get(peer.label, 0) + done.failed
        return done.requests

    def options(self, peer: peers.Peer, requests: int) -> tuple[str, ...]:
        """Further options of h2load."""
        return ()

    def send(self, bench: Bench, peer: peers.Peer, requests: int) -> int:
        """Sends the row's traffic and returns the number of successful requests."""
        done = self.count(peer, bench.generator.h2load(peer.ports.of(self.traffic), self.traffic, requests, self.options(peer, requests)))
        if not done:
            raise RuntimeError(f"{peer.label} answered nothing: {peer.process.said()}")
        return done


class DefaultAndTuned(Scenario):
    """A row that has the current HAProxy and nginx twice: with their defaults, and tuned for it. Bellwether is never tuned."""

    haproxy_tuning = peers.Lines()
    nginx_tuning = peers.Lines()

    def lines(self, kind: type[peers.Peer]) -> peers.Lines:
        """What the row's job needs, tuned or not."""
        return peers.Lines()

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        found = bench.builds
        for family, tuning in ((peers.HAProxy, self.haproxy_tuning), (peers.Nginx, self.nginx_tuning)):
            for kind in bench.kinds:
                if issubclass(kind, family) and kind.is_current:
                    found += [kind.variant(is_tuned=False), kind.variant(name=tuned(kind.name), lines=tuning)]
        return [kind.variant(lines=kind.lines + self.lines(kind)) for kind in found]


class ToHttp2(Scenario):
    """A row whose endpoints use HTTP/2."""

    trailers: tuple[str, ...] = ()

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        return [kind.variant(to_http2=True) for kind in bench.kinds if not issubclass(kind, peers.Envoy)]

    def run(self, bench: Bench) -> dict[str, list[float]]:
        upstream = peers.Http2Upstream(tools.find("nghttpd"), bench.directory / self.key, bench.generator.core, self.trailers)
        with bench.served_by(upstream):
            return super().run(bench)
