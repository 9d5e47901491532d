"""The rows on static files and on buffered uploads. Of the peers only nginx has either."""

import http.client
import http.server
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import load
import measure
import peers
from cpu import Bodies, Tls, Work
from scenarios import Bench, Scenario


def nginxes(bench: Bench) -> list[type[peers.Peer]]:
    return [kind for kind in bench.kinds if issubclass(kind, peers.Nginx) and kind.is_current]


class Files(Work):
    key = "files"

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        root = bench.directory / "www"
        (root / "static").mkdir(parents=True, exist_ok=True)
        for name, size in {"small.css": peers.SMALL, "medium.js": 100_000, "large.bin": peers.LARGE}.items():
            (root / "static" / name).write_bytes(b"x" * size)
        own = peers.Lines(routes=f'- {{ match: {{ path_prefix: /static }}, files: "{root}" }}')
        theirs = peers.Lines(routes=f"location /static/ {{ root {root}; }}")
        return [kind.variant(lines=own) for kind in bench.builds] + [kind.variant(lines=theirs) for kind in nginxes(bench)]


class SmallFile(Files):
    title = "a file of 1 kB, HTTP/1.1: CPU per request"
    traffic = load.Traffic("/static/small.css")


class MediumFile(Files):
    title = "a file of 100 kB, HTTP/1.1: CPU per request"
    traffic, warm_up = load.Traffic("/static/medium.js", connections=16), 1_000


class FileOverTls(Files, Tls):
    title = "a file of 100 kB, HTTP/2 over TLS: CPU per request"
    traffic, warm_up = load.Traffic("/static/medium.js", connections=16, streams=8, tls=True), 1_000


class LargeFile(Files, Bodies):
    title = "a file of 1 MiB, HTTP/1.1 without TLS: CPU"
    traffic = load.Traffic("/static/large.bin", connections=16)


class Sink(http.server.BaseHTTPRequestHandler):
    """Reads a request to its end."""

    def do_POST(self) -> None:
        left = int(self.headers.get("content-length", 0))
        while left and (piece := self.rfile.read(min(left, 1 << 20))):
            left -= len(piece)
        self.send_response(400 if left else 200)
        self.send_header("content-length", "0")
        self.end_headers()

    do_GET = do_POST

    def log_message(self, *_: object) -> None:
        pass


class SinkServer(http.server.ThreadingHTTPServer):
    request_queue_size = 256


class SlowUploads(Scenario):
    """Needs 10 GB of disk."""

    key, title, unit = "buffer", "100 buffered uploads of 100 MB, each at 2 MB/s: greatest growth of resident memory", "MiB"
    CLIENTS, PIECES, PIECE, PAUSE = 100, 1_000, bytes(100_000), 0.05

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        own = [kind.variant(route="    buffer: true", checks=False) for kind in bench.builds]
        return own + [kind.variant(is_tuned=False) for kind in nginxes(bench)]

    def pieces(self) -> Iterator[bytes]:
        for _ in range(self.PIECES):
            yield self.PIECE
            time.sleep(self.PAUSE)

    def upload(self, port: int) -> int:
        client = http.client.HTTPConnection("127.0.0.1", port, timeout=300)
        client.request("POST", "/", self.pieces(), {"content-length": str(self.PIECES * len(self.PIECE))})
        return client.getresponse().status

    def growth(self, peer: peers.Peer) -> float:
        before = most = measure.resident_kib(peer.process.pid)
        with ThreadPoolExecutor(self.CLIENTS) as pool:
            uploads = [pool.submit(self.upload, peer.ports.http) for _ in range(self.CLIENTS)]
            while not all(upload.done() for upload in uploads):
                most = max(most, measure.resident_kib(peer.process.pid))
                time.sleep(0.1)
        if failed := sum(upload.result() != 200 for upload in uploads):
            self.failed[peer.label] = failed
        return (most - before) / 1024

    def run(self, bench: Bench) -> dict[str, list[float]]:
        figures = {}
        with SinkServer(("127.0.0.1", 0), Sink) as sink:
            threading.Thread(target=sink.serve_forever, daemon=True).start()
            for kind in self.kinds(bench):
                peer = bench.make(kind, [sink.server_port]).start(bench.core)
                try:
                    figures[peer.label] = [self.growth(peer)]
                finally:
                    peer.stop()
            sink.shutdown()
        return figures
