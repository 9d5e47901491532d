"""What `leader` adds to a request: the user instructions with it, less those of the same request on a plain route.

A count is only reported if the proxy's metrics show that every request took the intended path, and that no member was probed meanwhile.
"""

import dataclasses
import re
import time
import urllib.request

import load
import peers
import tools
from counts import Instructions
from process import free_ports
from scenarios import Bench

#: Callgrind slows requests down about 50 times, but not timers. So the members are probed at the start, and not again during a count.
LEADER = """
    leader:
      http: { path: /replication, leader_when: { json: /role, equals: leader }, epoch: /epoch, position: /position }
      interval: 10m
      timeout: 20s
      max_age: 30m
"""


class Group(peers.Upstream):
    """A leader and two replicas that are up to date, so that a read has a choice as on the plain route."""

    def __init__(self, bench: Bench, name: str) -> None:
        (self.third,) = free_ports(1)
        super().__init__(tools.find("nginx"), bench.directory / name, bench.generator.core)

    @property
    def endpoints(self) -> list[int]:
        return [*super().endpoints, self.third]

    @property
    def extra(self) -> str:
        return f"""
    listen 127.0.0.1:{self.third} backlog=4096;
    add_header x-commit-position 1000;
    location = /replication {{
      if ($server_port = {self.third}) {{ return 200 '{{"role": "leader", "epoch": 7, "position": 1000}}'; }}
      return 200 '{{"role": "replica", "epoch": 7, "position": 1000}}';
    }}"""


@dataclasses.dataclass
class Metrics:
    """One scrape."""

    text: str

    @classmethod
    def of(cls, peer: peers.Peer) -> "Metrics":
        return cls(load.fetch(urllib.request.Request(f"http://127.0.0.1:{peer.ports.admin}/metrics"))[1].decode())

    def total(self, name: str, *labels: str) -> float:
        series = re.findall(rf"^bellwether_{name}{{(.*)}} (\S+)$", self.text, re.MULTILINE)
        return sum(float(value) for present, value in series if all(label in present for label in labels))


class Added(Instructions):
    key = "leader-instructions"
    #: Names the files of callgrind.
    case: str
    route = "    consistency: eventual"
    #: Counters that every request must increase, each with its labels.
    evidence: tuple[tuple[str, ...], ...]

    def run(self, bench: Bench) -> dict[str, list[float]]:
        if "valgrind" in bench.missing:
            tools.note("  no valgrind")
            return {}
        with bench.served_by(Group(bench, self.case)):
            return {kind.name: [self.added(bench, kind)] for kind in bench.builds}

    def added(self, bench: Bench, kind: type[peers.Peer]) -> float:
        # A check that times out under callgrind would take a member out.
        kind = kind.variant(health_check="{ path: /healthz, interval: 1m, timeout: 30s }")
        with self.under_callgrind(bench, kind.variant(route=self.route, cluster=LEADER)) as peer:
            self.prepare(peer)
            # The first requests may still wait for a member. They are not counted.
            self.send(bench, peer, self.FEW)
            before = Metrics.of(peer)
            with_leader = self.per_request(bench, peer, f"{self.key}.{self.case}.with-leader")
            self.verify(before, Metrics.of(peer))
        with self.under_callgrind(bench, kind) as peer:
            plain = self.per_request(bench, peer, f"{self.key}.{self.case}.without-leader")
        tools.note(f"  {kind.name}: {with_leader:.0f} with `leader`, {plain:.0f} without")
        return with_leader - plain

    def prepare(self, peer: peers.Peer) -> None:
        """Waits for the reports of all members."""
        deadline = time.monotonic() + 30
        while Metrics.of(peer).total("leader_probe_total", 'result="answered"') < len(peer.upstreams):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{peer.label} has not heard from all members: {peer.process.said()}")
            time.sleep(0.2)

    def verify(self, before: Metrics, after: Metrics) -> None:
        sent = 2 * self.FEW + self.MANY
        expected = {**dict.fromkeys(self.evidence, sent), ("upstream_attempts_total",): sent, ("leader_probe_total",): 0}
        for counter, wanted in expected.items():
            grown = after.total(*counter) - before.total(*counter)
            if grown != wanted:
                raise RuntimeError(f"{self.title}: {' '.join(counter)} grew by {grown:.0f} instead of {wanted}")


class EventualRead(Added):
    case, title = "read", "user instructions that `leader` adds to an eventual read"
    evidence = (("consistency_reads_total", 'policy="eventual"', 'result="replica"'),)


class Write(Added):
    case, title = "write", "user instructions that `leader` adds to a write"
    traffic = load.Traffic(body=b"x" * 100)
    evidence = (("operations_total", 'operation="write"', 'role="leader"'),)


class SessionRead(Added):
    case, title = "session", "user instructions that `leader` adds to a read with a session"
    route = "    consistency: { policy: read_your_writes, token: { response_header: x-commit-position } }"
    evidence = (
        ("consistency_reads_total", 'policy="read_your_writes"', 'result="replica"'),
        ("session_tokens_total", 'result="accepted"'),
    )

    def prepare(self, peer: peers.Peer) -> None:
        """Writes once, and sends the cookie of that write from then on, also to the plain route."""
        super().prepare(peer)
        headers, _ = load.fetch(urllib.request.Request(f"http://127.0.0.1:{peer.ports.http}/", data=b"x"))
        if "set-cookie" not in headers:
            raise RuntimeError(f"{peer.label} has issued no session after a write")
        self.traffic = load.Traffic(headers=(*type(self).traffic.headers, f"cookie: {headers['set-cookie'].partition(';')[0]}"))


class FirstSessionRead(SessionRead):
    """A connection remembers its last token, so only a new one has its signature checked."""

    case, title = "first-session", "the same with a token that is new on its connection"
    traffic = load.Traffic(headers=load.CLOSE)
