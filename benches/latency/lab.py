"""Runs one contender in one row, with servers and a load generator of its own.

run.py starts it in network and process namespaces of its own, so it can use fixed ports and all its processes end with it.
It reads its plan as a line of JSON, prints `ready`, reads the start time, and finally prints its result as a line of JSON.
"""

import asyncio
import gc
import json
import random
import socket
import sys
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), *(str(HERE.parent / name) for name in ["common", "overload", "chaos", "."])]

from compare.measure import cpu_seconds
from overload.lab import Lab

import envoy
import pods
from cell import Cell, Json
from clients import Address, Http
from contenders import Programs
from namespaces import run
from rows import WITH_SIDECARS, Call, Row, schedule
from scenarios import Request
from services import Service

#: Seconds until a client gives up. It does not retry.
DEADLINE = 30
HOST = "127.0.0.1"
SERVER_PORTS, SIDECAR_PORTS, CALLER_PORTS = 6000, 7000, 8000


class Client(Http):
    """The client behind one calling proxy. Its sockets may belong to a pod."""

    def __init__(self, target: Address, new_socket: Callable[[], socket.socket] = socket.socket) -> None:
        super().__init__()
        self.target = target
        self.new_socket = new_socket

    def reuse(self, address: Address) -> socket.socket:
        if not (connection := super().reuse(address)):
            connection = self.new_socket()
            connection.setblocking(False)
            # The first write waits until the connection is open, and fails if it was refused.
            connection.connect_ex(address)
        return connection


def bellwether(port: int, upstreams: list[int], listener_keys: str = "") -> str:
    return f"""listeners: {{ web: {{ address: "{HOST}:{port}", {listener_keys} }} }}
routes: [{{ cluster: app }}]
clusters: {{ app: {{ endpoints: {json.dumps([f"{HOST}:{upstream}" for upstream in upstreams])} }} }}
admin: off
telemetry: {{ access_log: {{ only: errors }} }}
runtime: {{ worker_threads: 1 }}
"""


def haproxy(port: int, upstreams: list[int]) -> str:
    servers = "".join(f"    server s{upstream} {HOST}:{upstream}\n" for upstream in upstreams)
    return f"""global
    nbthread 1
    maxconn 2000
listen web
    mode http
    bind {HOST}:{port}
    timeout connect 5s
    timeout client 50s
    timeout server 50s
    balance leastconn
    http-reuse always
{servers}"""


def least_request(port: int, upstreams: list[int]) -> str:
    cluster = envoy.cluster("app", [[envoy.endpoint(HOST, upstream) for upstream in upstreams]], {"lb_policy": "LEAST_REQUEST"})
    return envoy.bootstrap(port, [envoy.route("/", "app", {"timeout": "50s"})], [cluster])


class LatencyLab(Lab):
    def __init__(self, row: Row, contender: str, programs: Programs, folder: Path) -> None:
        cell = Cell("load", row.load, row.server, "one", row.servers, row.workers, contender, False, row.mean, DEADLINE, tries=1, seed=0)
        super().__init__(cell, programs, folder)
        self.row = row
        self.contender = contender
        self.balancing = "defaults: { cluster: { load_balancing: least_loaded } }\n" if contender == "least_loaded" else ""

    def server_command(self, port: int) -> list[str]:
        if self.row.server == "node":
            return ["node", str(HERE / "busy.js"), f"0.0.0.0:{port}"]
        command = Service("app", [], self.row.workers).command(self.cell, ("0.0.0.0", port), self.folder)
        return [*command, "-C", str(HERE / "puma.rb")] if self.row.server == "puma" else command

    def start_proxy(self, name: str, port: int, command: list[str], configuration: str) -> None:
        file = self.folder / f"{name}-{port}.{'cfg' if self.contender == 'haproxy' else 'yaml'}"
        file.write_text(configuration)
        self.start(file.stem, [*command, str(file)], port)

    def build_on_loopback(self, seed: int) -> list[Client]:
        ours = [self.programs.bellwether, "run", "-c"]
        upstreams = [SERVER_PORTS + number for number in range(self.row.servers)]
        for port in upstreams:
            self.start(f"app-{port}", self.server_command(port), port)
        if self.contender in WITH_SIDECARS:
            upstreams = [SIDECAR_PORTS + number for number in range(self.row.servers)]
            for number, port in enumerate(upstreams):
                self.start_proxy("server", port, ours, bellwether(port, [SERVER_PORTS + number], f"trusted_proxies: {HOST}"))
        ports = [CALLER_PORTS + number for number in range(self.row.callers)]
        chance = random.Random(seed)
        for port in ports:
            # With the same order, all callers would break their first ties in the same way.
            chance.shuffle(upstreams)
            if self.contender == "haproxy":
                self.start_proxy("caller", port, [self.programs.haproxy, "-db", "-f"], haproxy(port, upstreams))
            elif self.contender == "envoy":
                self.start_proxy("caller", port, [self.programs.envoy, *envoy.ARGUMENTS], least_request(port, upstreams))
            else:
                self.start_proxy("caller", port, ours, bellwether(port, upstreams) + self.balancing)
        return [Client((HOST, port)) for port in ports]

    def build_in_pods(self) -> list[Client]:
        mesh, port = pods.Mesh(self.row.callers, self.row.servers, "http", self.folder), pods.SERVICE[1]
        for pod in mesh.servers:
            self.start(f"app-{pod.name}", [*pod.inside, *self.server_command(port)], port, pod.socket)
        for pod in mesh.servers + mesh.callers:
            self.start(pod.name, mesh.sidecar_command(pod, self.programs.bellwether, self.balancing), pods.ADMIN_PORT, pod.socket)
        return [Client(pods.SERVICE, pod.socket) for pod in mesh.callers]

    def cpu(self, side: str) -> float:
        """The CPU time so far of the proxies on the side `caller` or `server`."""
        return sum(cpu_seconds(process.pid) for process in self.processes if process.log.name.startswith(side))

    async def measure(self, clients: list[Client], calls: list[Call], start: float, seconds: float) -> Json:
        """Sends each request on schedule, whatever happened to earlier ones."""
        result: Json = {"times": [], "failures": [], "late": []}

        async def perform(index: int, call: Call) -> None:
            client, began = clients[call.caller], time.monotonic()
            request = Request(at=call.at, client=call.caller, operation="items", seconds=call.seconds, deadline=DEADLINE, tries=1)
            outcome = await client.send(client.target, request, f"{index}.0 {call.seconds:.6f} 0 0 1")
            if call.at >= 0:
                result["late"].append(began - start - call.at)
                if outcome == "ok":
                    result["times"].append(time.monotonic() - began)
                else:
                    result["failures"].append(outcome)

        async def cpu_at(moment: float) -> dict[str, float]:
            await asyncio.sleep(start + moment - time.monotonic())
            return await asyncio.to_thread(lambda: {side: self.cpu(side) for side in ["caller", "server"]})

        async with asyncio.TaskGroup() as running:
            before, after = running.create_task(cpu_at(0)), running.create_task(cpu_at(seconds))
            for index, call in enumerate(calls):
                await asyncio.sleep(start + call.at - time.monotonic())
                running.create_task(perform(index, call))
        return result | {"cpu": {side: used - before.result()[side] for side, used in after.result().items()}}


def main() -> None:
    plan = json.loads(sys.stdin.readline())
    row = Row(**plan["row"])
    run("ip", "link", "set", "lo", "up")
    lab = LatencyLab(row, plan["contender"], Programs(**plan["programs"]), Path(plan["folder"]))
    clients = lab.build_in_pods() if row.mesh and lab.contender in WITH_SIDECARS else lab.build_on_loopback(plan["seed"])
    calls = schedule(row, plan["warm_up"], plan["seconds"], plan["seed"])
    # Garbage collections stop the generator, so they should not have to scan the schedule.
    gc.freeze()
    print("ready", flush=True)
    result = asyncio.run(lab.measure(clients, calls, float(sys.stdin.readline()), plan["seconds"]))
    for process in lab.processes:
        if not process.alive():
            raise RuntimeError(f"{process.log} ended during the run: {process.said()}")
    print(json.dumps(result), flush=True)
    # Ending all these processes would disturb the contenders that are still measured.
    sys.stdin.read()


if __name__ == "__main__":
    main()
