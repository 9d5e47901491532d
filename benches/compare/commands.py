"""The rows on what an operator does with a proxy that has 10,000 routes, each with a cluster of its own."""

import email.message
import http.client
import resource
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator

import load
import measure
import peers
from scenarios import Bench, Scenario

ROUTES = 10_000
ROUNDS = 3
PATIENCE = 120


class Timing(Scenario):
    key, unit, digits = "commands", "s", 2

    def __init__(self, title: str = "") -> None:
        super().__init__()
        self.title = f"10,000 routes, {title}"


def cpu_of_command(command: list[str]) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    ended = subprocess.run(command, capture_output=True, text=True, check=False, timeout=PATIENCE)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    if ended.returncode:
        raise RuntimeError(f"{' '.join(command)}: {(ended.stdout + ended.stderr)[-1000:]}")
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def cpu_of_proxy(peer: peers.Peer, work: Callable[[], object]) -> float:
    before = measure.cpu_seconds(peer.process.pid)
    work()
    return measure.cpu_seconds(peer.process.pid) - before


def check(peer: peers.Peer) -> float:
    return cpu_of_command(peer.check_command())


def explain(peer: peers.Peer) -> float | None:
    if peer.family() != peers.Bellwether:
        return None
    url = f"http://s{ROUTES - 2}.test:{peer.ports.http}/"
    return with_proxy(peer, [peer.binary, "explain", "-c", str(peer.path), "GET", url])


def status(peer: peers.Peer) -> float | None:
    if peer.family() == peers.HAProxy:
        return cpu_of_proxy(peer, lambda: get(peer.ports.admin, "/stats;csv"))
    return with_proxy(peer, [peer.binary, "status", "-c", str(peer.path)]) if peer.family() == peers.Bellwether else None


def with_proxy(peer: peers.Peer, command: list[str]) -> float:
    """CPU of a command, and of the proxy that it queries."""
    own: list[float] = []
    return cpu_of_proxy(peer, lambda: own.append(cpu_of_command(command))) + own[0]


def scrape(peer: peers.Peer) -> float | None:
    return None if peer.family() == peers.Nginx else cpu_of_proxy(peer, lambda: get(peer.ports.admin, "/metrics"))


def get(port: int, path: str) -> tuple[email.message.Message, bytes]:
    return load.fetch(urllib.request.Request(f"http://127.0.0.1:{port}{path}"))


def reload(peer: peers.Peer) -> float:
    peer.reload()
    started = time.monotonic()
    while get(peer.ports.http, "/")[0]["x-generation"] != str(peer.generation):
        if time.monotonic() - started > PATIENCE:
            raise RuntimeError(f"{peer.label} does not reload: {peer.process.said()}")
        time.sleep(0.01)
    return time.monotonic() - started


def use_every_route(peer: peers.Peer) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", peer.ports.http, timeout=PATIENCE)
    for number in range(peer.further_routes):
        # The service would otherwise get an idle connection for each cluster.
        connection.request("GET", "/closing", headers={"host": f"s{number}.test"})
        response = connection.getresponse()
        response.read()
        if response.status != 200:
            raise RuntimeError(f"{peer.label} responds with {response.status} on route {number}")
    connection.close()


class Commands(Scenario):
    key, title = Timing.key, "commands and reloads with 10,000 routes"
    #: Reloads come last, because they reset the counters of the peers.
    STEPS: tuple[tuple[str, Callable[[peers.Peer], float | None]], ...] = (
        ("validating the configuration: CPU", check),
        ("`explain`: CPU of the command and the proxy", explain),
        ("`status`, or HAProxy's statistics: CPU of the command and the proxy", status),
        ("a scrape after a request to each: CPU", scrape),
        ("a reload: time until the change applies", reload),
    )

    def rows(self, bench: Bench) -> Iterator[tuple[Scenario, dict[str, list[float]]]]:
        kinds = [kind.variant(further_routes=ROUTES - 1) for kind in bench.kinds if kind.family() != peers.Envoy]
        with bench.running(kinds, reloadable=True) as running:
            for peer in running:
                use_every_route(peer)
            for title, step in self.STEPS:
                values: dict[str, list[float]] = {}
                for peer in running * ROUNDS:
                    if (figure := step(peer)) is not None:
                        values.setdefault(peer.label, []).append(figure)
                yield Timing(title), values
