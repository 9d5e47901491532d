#!/usr/bin/env python3
"""Sends every kind of traffic through an instrumented Bellwether, which writes its counters when it exits. Called by build.sh.

The compiler optimises code that never ran for size, so each common use of the proxy needs a load here. The numbers of requests
are fixed, so that the weights do not depend on the machine. One failed request fails the training.
"""

import argparse
import contextlib
import http.client
import json
import os
import pathlib
import re
import signal
import string
import subprocess
import sys
import tempfile
from collections.abc import Iterator

HERE = pathlib.Path(__file__).resolve().parent
sys.path[1:1] = [str(HERE.parents[1] / "benches" / name) for name in ("compare", "common")]

import clients
import load
import peers
import tools
from load import BROWSER, CLOSE, GRPC, Traffic
from process import Process, free_ports

LISTENERS = ("plain", "secure", "quic", "to_http2", "routed", "tcp", "admin")
JSON = ("content-type: application/json", "traceparent: 00-0123456789abcdef0123456789abcdef-0123456789abcdef-01")
CALL = load.grpc_message(37)
Load = tuple[str, int, Traffic]

#: Listener of training.yaml, number of requests, and their kind.
LOADS: list[Load] = [
    ("plain", 40_000, Traffic()),
    ("plain", 2_000, Traffic(connections=1)),
    ("plain", 12_000, Traffic("/?page=2&sort=name", headers=BROWSER)),
    ("plain", 6_000, Traffic(headers=CLOSE)),
    ("plain", 3_000, Traffic("/upload", headers=JSON, body=b"x" * 700)),
    ("plain", 200, Traffic("/upload", connections=8, body=b"x" * peers.LARGE)),
    ("plain", 600, Traffic("/large", connections=16)),
    ("plain", 2_000, Traffic("/chunked")),
    ("plain", 60, Traffic("/chunked/large", connections=4)),
    ("plain", 12_000, Traffic(connections=16, streams=8)),
    ("plain", 1_000, Traffic("/upload", connections=16, streams=1, headers=JSON, body=b"x" * 700)),
    ("secure", 6_000, Traffic(tls=True)),
    ("secure", 400, Traffic(connections=8, tls=True, headers=CLOSE)),
    ("secure", 2_000, Traffic(connections=16, streams=8, tls=True, headers=BROWSER[1:])),
    ("secure", 40, Traffic("/large", connections=4, streams=2, tls=True)),
    ("secure", 20, Traffic("/upload", connections=4, streams=1, tls=True, body=b"x" * peers.LARGE)),
    ("to_http2", 10_000, Traffic(connections=16, streams=8)),
    ("to_http2", 1_000, Traffic()),
    ("to_http2", 40, Traffic("/large", connections=4, streams=2)),
    ("routed", 8_000, Traffic("/call.grpc", connections=16, streams=8, headers=GRPC, body=CALL)),
    ("routed", 1_000, Traffic("/call.grpc", connections=4, streams=1, headers=(*GRPC, "grpc-timeout: 20S"), body=CALL)),
    ("routed", 2_000, Traffic("/tls", connections=16)),
    ("routed", 2_000, Traffic("/policies/items/7", headers=(*BROWSER, "x-tenant: acme", "cookie: visitor=1; theme=dark"))),
    ("routed", 1_000, Traffic("/edge/index.html", headers=(*BROWSER, "origin: https://bench.test"))),
    ("routed", 1_500, Traffic("/leader")),
    ("routed", 1_000, Traffic("/leader", headers=JSON, body=b"x" * 200)),
    ("tcp", 5_000, Traffic()),
    ("tcp", 500, Traffic(headers=CLOSE)),
    ("tcp", 100, Traffic("/large", connections=4)),
]
#: Path, number of connections, and requests on each.
HTTP3 = [("/", 4, 2_500), ("/large", 2, 40), ("/", 20, 1)]
LOGGED: list[Load] = [("plain", 4_000, Traffic()), ("plain", 1_000, Traffic(connections=16, streams=8))]


class Service(peers.Upstream):
    """The upstream of the benchmarks, with TLS and chunked responses (nginx does not know the length of a page with SSI)."""

    def __init__(self, directory: pathlib.Path, certificate: str, tls_port: int) -> None:
        self.extra = f"""
    listen 127.0.0.1:{tls_port} ssl;
    ssl_certificate {certificate}.crt;
    ssl_certificate_key {certificate}.key;
    ssl_protocols TLSv1.3;
    ssi_types *;
    location = /replication {{ return 200 '{{"port": "$server_port", "epoch": 7, "position": 1000}}'; }}
    location = /session {{ add_header x-commit-position 1000; return 200 "ok"; }}
    location = /chunked {{ ssi on; return 200 "{"x" * 2000}"; }}
    location = /chunked/large {{ ssi on; alias {directory}/upstream/files/large; }}
    location / {{ default_type text/html; expires 1h; add_header Set-Cookie "visitor=1"; return 200 "{"text " * 400}"; }}
"""
        super().__init__(tools.find("nginx"), directory, None)


class Training:
    def __init__(self, binary: pathlib.Path, directory: pathlib.Path, stack: contextlib.ExitStack) -> None:
        self.binary, self.directory = binary, directory
        self.config = directory / "bellwether.yaml"
        self.ports: dict[str, int] = {}
        certificate = peers.certificate(tools.find("openssl"), directory)
        (tls_port,) = free_ports(1)
        self.values = {"certificate": certificate, "tls_service": f"127.0.0.1:{tls_port}"}
        for name, start in {
            "http1": lambda: Service(directory, certificate, tls_port),
            "http2": lambda: peers.Http2Upstream(tools.find("nghttpd"), directory / "http2", None),
            "grpc": lambda: peers.Http2Upstream(tools.find("nghttpd"), directory / "grpc", None, ("grpc-status: 0",)),
            "echo": clients.WebSocketService,
        }.items():
            service = start()
            stack.callback(service.stop)
            self.values |= {f"{name}_{at}": f"127.0.0.1:{port}" for at, port in enumerate(service.endpoints)}

    def run(self) -> None:
        with self.proxy():
            self.send(LOADS)
            clients.browse(self.ports["plain"], 2_000)
            self.send_http3()
            clients.keep_session(self.ports["routed"], 1_000)
            clients.upload_in_chunks(self.ports["plain"], 300)
            clients.chat(self.ports["routed"], connections=40, messages=50)
        for form, workers in (("json", 1), ("text", 2)):
            with self.proxy(access_log=f'{{ format: {form}, output: "{self.directory}/access.log" }}', workers=workers):
                self.send(LOGGED)
        with self.proxy(routes=1_000):
            self.send([("routed", 100, Traffic(f"/service-{number}/items", connections=4)) for number in range(0, 1_000, 100)])
            self.write(routes=1_001)
            if (outcome := json.loads(self.admin("POST", "/api/v1/reload"))["outcome"]) != "applied":
                raise RuntimeError(f"the outcome of the reload is {outcome}")
            self.admin("GET", "/metrics")

    def write(self, access_log: str = "off", workers: int = 1, routes: int = 0) -> None:
        names = [f"service-{number}" for number in range(routes)]
        text = string.Template((HERE / "training.yaml").read_text()).substitute(
            self.values | self.ports,
            leader_port=self.values["http1_0"].rpartition(":")[2],
            access_log=access_log,
            workers=workers,
            more_routes="".join(f"\n  - {{ listeners: routed, match: {{ path_prefix: /{name} }}, cluster: {name} }}" for name in names),
            more_clusters="".join(f'\n  {name}: {{ endpoints: ["{self.values["http1_0"]}"] }}' for name in names),
        )
        self.config.write_text(text)

    @contextlib.contextmanager
    def proxy(self, **settings: str | int) -> Iterator[None]:
        self.ports = dict(zip(LISTENERS, free_ports(len(LISTENERS)), strict=True))
        self.write(**settings)
        process = Process([self.binary, "run", "-c", self.config], self.directory / "log")
        try:
            load.first_answer(self.ports["plain"], process.started, alive=process.alive)
            yield
            # Only an orderly exit writes the counters.
            process.signal(signal.SIGTERM)
            if status := process.child.wait(60):
                raise RuntimeError(f"the proxy exited with status {status}")
        except (OSError, RuntimeError, http.client.HTTPException, subprocess.SubprocessError) as problem:
            raise RuntimeError(f"{problem}\nThe end of the proxy's log:\n{process.said()}") from problem
        finally:
            process.kill()

    def send(self, loads: list[Load]) -> None:
        for listener, requests, traffic in loads:
            if failed := load.Generator(None, self.directory).h2load(self.ports[listener], traffic, requests).failed:
                raise RuntimeError(f"{failed} of {requests} requests to listener `{listener}` failed: {traffic}")

    def send_http3(self) -> None:
        """The client's exit code says nothing about the responses, so the proxy's count is checked."""
        port = self.ports["quic"]
        for path, connections, requests in HTTP3:
            options = ["--quiet", "--exit-on-all-streams-close", "--timeout=60s", f"--nstreams={requests}"]
            command = ["gtlsclient", *options, "127.0.0.1", str(port), f"https://bench.test:{port}{path}"]
            for client in [subprocess.Popen(command) for _ in range(connections)]:
                client.wait(300)
        sent = sum(connections * requests for _, connections, requests in HTTP3)
        counts = re.findall(rb'^bellwether_requests_total{route="quic",code="200".*} (\d+)$', self.admin("GET", "/metrics"), re.MULTILINE)
        if failed := sent - sum(map(int, counts)):
            raise RuntimeError(f"{failed} of {sent} requests over HTTP/3 failed")

    def admin(self, method: str, path: str) -> bytes:
        with clients.connect(self.ports["admin"]) as connection:
            return clients.request(connection, method, path, ("content-type: application/json", "x-bellwether-admin: 1"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path, help="an instrumented executable")
    parser.add_argument("counters", type=pathlib.Path, help="the folder for its .profraw files")
    arguments = parser.parse_args()
    os.environ["LLVM_PROFILE_FILE"] = str(arguments.counters.resolve() / "%p.profraw")
    load.raise_open_files()
    # The services have sessions of their own, so they must be stopped from here.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("train: terminated"))
    with tempfile.TemporaryDirectory(prefix="bellwether-training-") as directory, contextlib.ExitStack() as stack:
        Training(arguments.binary.resolve(), pathlib.Path(directory), stack).run()


if __name__ == "__main__":
    try:
        main()
    except (OSError, RuntimeError) as problem:
        sys.exit(f"train: {problem}")
