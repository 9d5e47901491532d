#!/usr/bin/env python3
"""The response cache beside those of nginx, HAProxy and Varnish: CPU for a hit, a stampede, and memory under a flood of URLs.

    benches/cache/run.py target/release/bellwether [--only hits,stampede,memory,private] [--rounds 10] [--seconds 2]
"""

import argparse
import asyncio
import contextlib
import http.client
import os
import re
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent.parent / "common"))

import tools
from process import Process, family, free_ports, tasks

SIZES = {"1 kB": 1_000, "100 kB": 100_000}
CACHE_MIB = 64
CROWD = 1_000
CORES = [str(core) for core in sorted(os.sched_getaffinity(0))]
PROXY_CORE, LOAD_CORE = CORES[0], CORES[-1]
NGINX = "daemon off; master_process off; pid {name}.pid; error_log {name}.errors; events {{ worker_connections 4096; }}\n"
TEMPORARY = " ".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))


@dataclass
class Cache:
    name: str
    port: int
    process: Process

    def cpu_seconds(self) -> float:
        """Of all its processes and threads."""
        threads = (task for member in family(self.process.pid) for task in tasks(member))
        return sum(int((task / "schedstat").read_text().split()[0]) for task in threads) / 1e9

    def resident_mib(self) -> float:
        return int(Path(f"/proc/{self.process.pid}/statm").read_text().split()[1]) * resource.getpagesize() / 2**20


def command(name: str, binary: str, folder: Path, port: int, origin: int) -> list[str]:
    """Writes the configuration of a proxy. Each has one worker, keeps its connections, and coalesces requests if it can."""
    config = folder / f"{port}.conf"
    if name == "nginx":
        config.write_text(
            NGINX.format(name=port)
            + f"""http {{ access_log off; {TEMPORARY} keepalive_requests 100000000; sendfile on; tcp_nopush on;
            open_file_cache max=100; proxy_cache_path memory/{port} use_temp_path=off keys_zone=all:8m;
            upstream app {{ server 127.0.0.1:{origin}; keepalive 64; }}
            server {{ listen 127.0.0.1:{port} backlog=4096; location / {{ proxy_pass http://app; proxy_http_version 1.1;
              proxy_set_header Connection ""; proxy_cache all; proxy_cache_lock on; }} }} }}"""
        )
        return [tools.find("nginx"), "-p", str(folder), "-c", str(config)]
    if name == "HAProxy":
        config.write_text(f"""global\n nbthread 1\n maxconn 4096
defaults\n mode http\n timeout connect 5s\n timeout client 30s\n timeout server 30s
cache all\n total-max-size {CACHE_MIB}\n max-object-size 1000000\n max-age 3600
listen web\n bind 127.0.0.1:{port}\n http-request cache-use all\n http-response cache-store all\n server app 127.0.0.1:{origin}
""")
        return [tools.find("haproxy"), "-db", "-f", str(config)]
    if name == "Varnish":
        places = ["-a", f"127.0.0.1:{port}", "-b", f"127.0.0.1:{origin}", "-n", str(folder / f"varnish{port}"), "-T", "none"]
        return [tools.find("varnishd"), "-F", "-j", "none", *places, "-s", f"malloc,{CACHE_MIB}m", "-p", "thread_pools=1"]
    config.write_text(f"""listeners: {{ web: {{ address: "127.0.0.1:{port}", limits: {{ max_connections_per_ip: off }} }} }}
routes: [{{ cluster: app, cache: {"true" if name == "Bellwether" else "off"} }}]
clusters: {{ app: {{ endpoints: ["127.0.0.1:{origin}"] }} }}
admin: {{ address: "127.0.0.1:0" }}
telemetry: {{ access_log: off }}
runtime: {{ worker_threads: 1, cache: {{ max_size: {CACHE_MIB}MiB }} }}
""")
    return [binary, "run", "-c", str(config)]


def get(port: int, path: str, fields: dict[str, str] | None = None) -> int:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request("GET", path, headers=fields or {})
        response = connection.getresponse()
        response.read()
        return response.status


@contextlib.contextmanager
def started(name: str, arguments: list[str], port: int, folder: Path, core: str) -> Iterator[Cache]:
    process = Process(arguments, folder / f"{port}.log", core)
    try:
        until = time.monotonic() + 60
        while True:
            with contextlib.suppress(OSError):
                get(port, "/ready")
                break
            if not process.alive() or time.monotonic() > until:
                raise RuntimeError(f"{name} does not start: {process.said()}")
            time.sleep(0.1)
        yield Cache(name, port, process)
    finally:
        process.stop()


@dataclass
class Bench:
    binary: str
    folder: Path
    rounds: int
    seconds: int
    origin: int

    @contextlib.contextmanager
    def caches(self, names: list[str], origin: int | None = None) -> Iterator[list[Cache]]:
        with contextlib.ExitStack() as stack:
            each = zip(names, free_ports(len(names)), strict=True)
            commands = [(name, command(name, self.binary, self.folder, port, origin or self.origin), port) for name, port in each]
            yield [stack.enter_context(started(*one, self.folder, PROXY_CORE)) for one in commands]

    def cost(self, cache: Cache, path: str) -> float:
        """Microseconds of CPU for one request."""
        before = cache.cpu_seconds()
        load = ["taskset", "-c", LOAD_CORE, "wrk", "-t1", "-c32", f"-d{self.seconds}s", f"http://127.0.0.1:{cache.port}{path}"]
        said = subprocess.run(load, capture_output=True, text=True, check=True).stdout
        requests = re.search(r"(\d+) requests in", said)
        if not requests or "Non-2xx" in said:
            raise RuntimeError(f"{cache.name} has failed: {said}")
        return (cache.cpu_seconds() - before) * 1e6 / int(requests[1])

    def compare(self, title: str, caches: list[Cache], path: str) -> None:
        """Prints the medians, and the ratio of the first to the best of the others. They take turns, so noise hits all alike."""
        rounds = [[self.cost(cache, path) for cache in caches] for _ in range(self.rounds)]
        medians = [statistics.median(column) for column in zip(*rounds, strict=True)]
        best = min(range(1, len(caches)), key=medians.__getitem__)
        ratios = sorted(costs[0] / costs[best] for costs in rounds)
        cells = ", ".join(f"{cache.name} {median:.1f} µs" for cache, median in zip(caches, medians, strict=True))
        print(f"{title}: {cells}; ratio {statistics.median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})", flush=True)


PEERS = ["Bellwether", "nginx", "HAProxy", "Varnish"]


def hits(bench: Bench) -> None:
    log = bench.folder / "origin.access"
    with bench.caches(PEERS) as caches:
        for title, size in SIZES.items():
            for cache in caches:
                get(cache.port, f"/public/{size}")
                bench.cost(cache, f"/public/{size}")
            before = log.stat().st_size
            bench.compare(f"CPU for a hit of {title}", caches, f"/public/{size}")
            if log.stat().st_size != before:
                raise RuntimeError("some of these requests were not hits")


def private(bench: Bench) -> None:
    with bench.caches(["Bellwether", "without a cache"]) as caches:
        bench.compare("CPU for a private response of 1 kB", caches, "/private/1000")


def memory(bench: Bench) -> None:
    """Asks for ten times as many URLs, and then variants, as fit."""
    count = 10 * CACHE_MIB * 2**20 // SIZES["100 kB"]
    with bench.caches(["Bellwether"]) as (cache,):
        before = cache.resident_mib()
        for number in range(count):
            get(cache.port, f"/public/100000?{number}")
        after_urls = cache.resident_mib()
        for number in range(count):
            get(cache.port, "/varies/100000", {"x-variant": str(number)})
        growth = f"{after_urls - before:.0f} MiB after {count:,} URLs, {cache.resident_mib() - before:.0f} MiB after as many variants"
    print(f"growth of the process with a cache of {CACHE_MIB} MiB: {growth}", flush=True)


async def stampede(bench: Bench) -> None:
    reached = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal reached
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            if b"/slow" in await reader.readuntil(b"\r\n\r\n"):
                reached += 1
                await asyncio.sleep(2)
            writer.write(b"HTTP/1.1 200 OK\r\ncache-control: max-age=60\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")

    async def ask(port: int) -> bool:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        with contextlib.closing(writer):
            writer.write(b"GET /slow HTTP/1.1\r\nhost: bench.test\r\n\r\n")
            return b" 200 " in await reader.readline()

    async with await asyncio.start_server(serve, "127.0.0.1", 0, backlog=4096) as server:
        cells = []
        with contextlib.ExitStack() as stack:
            for cache in await asyncio.to_thread(stack.enter_context, bench.caches(PEERS, server.sockets[0].getsockname()[1])):
                reached = 0
                served = await asyncio.gather(*(ask(cache.port) for _ in range(CROWD)), return_exceptions=True)
                cells.append(f"{cache.name} {reached} ({served.count(True)} served)")
    print(f"requests that reach the service when {CROWD:,} clients miss at once: {', '.join(cells)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", default="hits,stampede,memory,private")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=int, default=2, help="of each proxy in each round")
    arguments = parser.parse_args()
    parts = {"hits": hits, "stampede": lambda bench: asyncio.run(stampede(bench)), "memory": memory, "private": private}
    if unknown := set(arguments.only.split(",")) - parts.keys():
        parser.error(f"no part {', '.join(unknown)}; there are {', '.join(parts)}")
    tools.ensure(["nginx", "haproxy", "varnishd", "wrk", "taskset"])
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    # nginx keeps its cache in files, which should cost no disk access.
    with tempfile.TemporaryDirectory(prefix="bellwether-cache-", dir="/dev/shm") as name, tempfile.TemporaryDirectory() as other:
        folder, (origin,) = Path(other), free_ports(1)
        for size in SIZES.values():
            (folder / str(size)).write_bytes(b"x" * size)
        (folder / "origin.conf").write_text(
            NGINX.format(name="origin")
            + f"""http {{ access_log off; {TEMPORARY} keepalive_requests 100000000; server {{ listen 127.0.0.1:{origin};
            location /public/ {{ alias {folder}/; access_log origin.access; add_header cache-control "max-age=3600"; }}
            location /varies/ {{ alias {folder}/; add_header cache-control "max-age=3600"; add_header vary x-variant; }}
            location /private/ {{ alias {folder}/; add_header cache-control private; }} }} }}"""
        )
        (folder / "memory").symlink_to(name)
        with started("the origin", [tools.find("nginx"), "-p", str(folder), "-c", "origin.conf"], origin, folder, LOAD_CORE):
            bench = Bench(str(arguments.binary.resolve()), folder, arguments.rounds, arguments.seconds, origin)
            print(tools.machine())
            for part in arguments.only.split(","):
                parts[part](bench)


if __name__ == "__main__":
    try:
        main()
    except (tools.Missing, RuntimeError) as problem:
        sys.exit(f"cache: {problem}")
