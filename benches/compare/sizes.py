"""The rows on sizes: of memory, of a scrape, of the executable."""

import gzip
import pathlib
import re
import time
import urllib.request

import load
import measure
import peers
import tools
from scenarios import Bench, Scenario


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


class Scrape(Scenario):
    key, title, unit, digits = "scrape", "a scrape with 1,000 routes in use, as Prometheus asks for it: body on the wire", "MB", 2
    ROUTES = 1_000
    #: As Prometheus 2.42 sends them.
    HEADERS = (
        (
            "Accept",
            "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75,text/plain;version=0.0.4;q=0.5,*/*;q=0.1",
        ),
        ("Accept-Encoding", "gzip"),
    )

    def run(self, bench: Bench) -> dict[str, list[float]]:
        with bench.running([build.variant(further_routes=self.ROUTES - 1) for build in bench.builds]) as running:
            return {peer.label: [self.scrape(peer) / 1e6] for peer in running}

    def scrape(self, peer: peers.Peer) -> int:
        # The start has already sent a request to the last route, which matches every host.
        for number in range(peer.further_routes):
            load.fetch(urllib.request.Request(f"http://127.0.0.1:{peer.ports.http}/", headers={"Host": f"s{number}.test"}))
        head, body = load.fetch(urllib.request.Request(f"http://127.0.0.1:{peer.ports.admin}/metrics", headers=dict(self.HEADERS)))
        text = gzip.decompress(body) if head["content-encoding"] == "gzip" else body
        used = set(re.findall(rb'^bellwether_requests_total{.*?route="([^"]*)".*} [1-9]', text, re.MULTILINE))
        if len(used) != self.ROUTES:
            raise RuntimeError(f"the scrape of {peer.label} shows requests to {len(used)} routes instead of {self.ROUTES}")
        series = sum(not line.startswith(b"#") for line in text.splitlines())
        tools.note(f"  {peer.label}: {series} series, {len(text) / 1e6:.2f} MB of text")
        return len(body)


class BinarySize(Scenario):
    key, title, unit = "size", "size of the executable", "MiB"

    def run(self, bench):
        return {kind.name: [pathlib.Path(kind.binary).stat().st_size / 2**20] for kind in self.kinds(bench)}
