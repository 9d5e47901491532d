"""One proxy with its servers and clients, in which a scenario plays while its metrics are scraped."""

import asyncio
import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benches" / "common"))

from process import Process

#: Seconds after which a client gives up.
PATIENCE = 3
#: Every lab has a loopback address of its own, so that a stopped server's port is not taken by another.
ADDRESSES = (f"127.77.{os.getpid() % 256}.{number}" for number in itertools.count(1))
WEB, ADMIN = 18080, 19900


async def ask(host, port, method="GET", path="/", patience=PATIENCE):
    """The status and the body of a response. The status is None if there was none in time."""
    try:
        async with asyncio.timeout(patience):
            reader, writer = await asyncio.open_connection(host, port)
            with contextlib.closing(writer):
                writer.write(f"{method} {path} HTTP/1.0\r\nhost: localhost\r\ncontent-length: 0\r\n\r\n".encode())
                head, _, body = (await reader.read()).partition(b"\r\n\r\n")
                return int(head.split()[1]), body.decode()
    except (OSError, IndexError):
        return None, ""


class Server:
    def __init__(self, host, port):
        self.place = host, port
        self.address = f"{host}:{port}"
        #: The status for a method and a path.
        self.status = lambda _method, _path: 200
        self.seconds = 0.01
        self.workers = asyncio.Semaphore(1000)
        self.role = {"role": "replica", "epoch": 1, "position": 1}
        self.connections = set()

    async def start(self):
        self.listener = await asyncio.start_server(self.serve, sock=socket.create_server(self.place))

    def stop(self):
        self.listener.close()
        for writer in self.connections:
            writer.transport.abort()

    async def respond(self, method, path):
        if path in ("/health", "/role"):
            return 200, json.dumps(self.role)
        if path == "/stream":
            await asyncio.Event().wait()
        async with self.workers:
            await asyncio.sleep(self.seconds)
        return self.status(method, path), "served"

    async def serve(self, reader, writer):
        self.connections.add(writer)
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            while True:
                method, path, version = (await reader.readuntil(b"\r\n\r\n")).decode().split()[:3]
                status, body = await self.respond(method, path)
                writer.write(f"HTTP/1.1 {status} -\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
                if version == "HTTP/1.0":
                    break
        self.connections.discard(writer)


class Lab:
    """Starts as the route `shop` with the cluster `app`, which has one server with a health check."""

    def __init__(self, binary, folder):
        self.binary = binary
        self.folder = folder
        self.host = next(ADDRESSES)
        self.servers = []
        self.route = {"name": "shop", "cluster": "app"}
        self.config = {
            "listeners": {"web": f"{self.host}:{WEB}"},
            "admin": {"address": f"{self.host}:{ADMIN}"},
            # A busy machine must not change what the proxy decides.
            "runtime": {"worker_threads": 1, "overload": "off", "self_health": False, "reload": {"watch": False}},
            "telemetry": {"access_log": "off"},
            "routes": [self.route],
            "clusters": {},
        }
        self.app = self.add_server("app")
        self.cluster = self.config["clusters"]["app"]
        #: Requests per second.
        self.rate = 4
        #: The method and the path for the number of a request.
        self.next_request = lambda number: ("POST" if number % 4 == 3 else "GET", f"/items/{number}")
        #: The times at which clients sent the requests that the service did not serve.
        self.lost = []
        self.proxy = None
        self.tasks = set()

    def add_server(self, cluster):
        server = Server(self.host, 19000 + len(self.servers))
        self.servers.append(server)
        self.config["clusters"].setdefault(cluster, {"endpoints": [], "health_check": "/health"})["endpoints"].append(server.address)
        return server

    def write(self):
        path = self.folder / "bellwether.yaml"
        path.write_text(json.dumps(self.config))
        return str(path)

    async def start_proxy(self):
        self.proxy = await asyncio.to_thread(Process, [self.binary, "run", "-c", self.write()], self.folder / "log")
        while (await ask(self.host, ADMIN, path="/readyz"))[0] != 200:
            if not self.proxy.alive():
                raise RuntimeError(self.proxy.said())
            await asyncio.sleep(0.2)

    def reload(self):
        self.write()
        self.proxy.signal(signal.SIGHUP)

    async def command(self, *arguments):
        # In a thread, because starting a large executable on a busy machine would stall all servers and clients.
        words = [self.binary, *arguments, "--admin", f"{self.host}:{ADMIN}"]
        done = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"{arguments}: {done.stderr}")

    async def scrape(self):
        status, text = await ask(self.host, ADMIN, path="/metrics", patience=5)
        lines = (line.rpartition(" ") for line in text.splitlines() if status == 200 and not line.startswith("#"))
        return {"up": int(status == 200)} | {series: float(value) for series, _, value in lines}

    async def visit(self, number):
        sent = time.monotonic()
        status, body = await ask(self.host, WEB, *self.next_request(number))
        # A 4xx is a correct response, whereas a fallback page is not, whatever its status.
        if not (status == 200 and body == "served" or status in range(400, 500)):
            self.lost.append(sent)

    async def send_traffic(self):
        for number in itertools.count():
            if self.rate:
                task = asyncio.create_task(self.visit(number))
                self.tasks.add(task)
                task.add_done_callback(self.tasks.discard)
            await asyncio.sleep(1 / (self.rate or 1))

    def close(self):
        # The group of a proxy also has its successor after an upgrade.
        if self.proxy:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.proxy.pid, signal.SIGKILL)
