"""Runs one cell: `lab.py FOLDER` reads plan.json there and writes result.json.

run.py starts it in network and process namespaces of its own. So it can use fixed ports, and all its processes end with it.
"""

import contextlib
import dataclasses
import json
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "common"), str(HERE.parent / "chaos")]

import pods
import scenarios
import scoring
import tools
from cell import Cell
from clients import CLIENT_NETWORK, Address, Attempt
from contenders import ADMIN_OFFSET, Programs, Proxy
from namespaces import run
from process import Process, family, tasks
from services import Service, file_server_command

START_TIMEOUT = 90
#: An application behind nginx listens this far above the port of its endpoint.
APPLICATION_OFFSET = 500


@dataclasses.dataclass(frozen=True)
class Caller:
    """Where a load generator runs, and the addresses that it calls."""

    inside: list[str]
    targets: list[Address]


def runnable_seconds(pid: int) -> float:
    """How long the threads of a process have been running or waiting for a CPU."""
    nanoseconds = 0
    for task in tasks(pid):
        with contextlib.suppress(OSError):
            nanoseconds += sum(map(int, (task / "schedstat").read_text().split()[:2]))
    return nanoseconds / 1e9


class Lab:
    def __init__(self, cell: Cell, programs: Programs, folder: Path) -> None:
        self.cell = cell
        self.programs = programs
        self.folder = folder
        self.processes: list[Process] = []
        #: The deepest service comes first.
        self.services: list[Service] = []
        #: The command that prints the status of each Bellwether.
        self.status_commands: dict[str, list[str]] = {}

    def start(self, name: str, command: list[str], port: int, new_socket: Callable[[], socket.socket] = socket.socket) -> None:
        """Waits until it listens, but sends no request, so that a cold proxy has seen none."""
        process = Process(command, self.folder / f"{name}.log")
        self.processes.append(process)
        end = time.monotonic() + START_TIMEOUT
        while True:
            with new_socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    return
            if not process.alive() or time.monotonic() > end:
                raise RuntimeError(f"{name} did not start: {process.said()}")
            time.sleep(0.1)

    def watch(self, name: str, inside: list[str], admin_port: int) -> None:
        self.status_commands[name] = [*inside, self.programs.bellwether, "status", "--admin", f"127.0.0.1:{admin_port}"]

    def serve(self, service: Service, replicas: int) -> list[Address]:
        """Starts a service and the proxies in front of it, and returns the addresses for its callers."""
        self.services.append(service)
        for _, port in service.addresses:
            own_port = port
            if self.cell.scenario == "static":
                own_port += APPLICATION_OFFSET
                self.start(f"nginx-{port}", file_server_command(port, own_port, self.folder), port)
            self.start(f"{service.name}-{port}", service.command(self.cell, ("0.0.0.0", own_port), self.folder), own_port)
        if self.cell.contender == "direct":
            return service.addresses
        ports = [7000 + 10 * len(self.services) + replica for replica in range(replicas)]
        for port in ports:
            name = f"proxy-{service.name}-{port}"
            file = self.folder / f"{name}.{'cfg' if self.cell.contender.startswith('haproxy') else 'yaml'}"
            self.start(name, Proxy(self.cell, service, port, replicas).command(self.programs, file), port)
            if self.cell.is_bellwether:
                self.watch(name, [], port + ADMIN_OFFSET)
        return [("127.0.0.1", port) for port in ports]

    def build(self) -> list[Caller]:
        cell = self.cell
        if cell.topology == "sidecars":
            return self.build_mesh()
        deepest = Service("app", [("127.0.0.1", 6000 + number) for number in range(cell.endpoints)], cell.workers)
        targets = self.serve(deepest, 3 if cell.topology == "three" else 1)
        if cell.is_chain:
            front_timeout, middle_timeout = cell.deadline, cell.deadline
            if cell.topology == "tight-chain":
                front_timeout, middle_timeout = cell.deadline * 5 / 6, cell.deadline * 4 / 6
            workers = max(64, 4 * cell.all_workers)
            targets = self.serve(Service("middle", [("127.0.0.1", 6100)], workers, targets, middle_timeout), 1)
            targets = self.serve(Service("front", [("127.0.0.1", 6200)], workers, targets, front_timeout), 1)
        return [Caller([], targets)]

    def build_mesh(self) -> list[Caller]:
        cell, port = self.cell, pods.SERVICE[1]
        mesh = pods.Mesh(3, cell.endpoints, "grpc" if cell.is_grpc else "http", self.folder)
        service = Service("app", [(pod.address, port) for pod in mesh.servers], cell.workers)
        self.services.append(service)
        for pod in mesh.servers:
            self.start(f"app-{pod.name}", [*pod.inside, *service.command(cell, ("0.0.0.0", port), self.folder)], port, pod.socket)
        for pod in mesh.servers + mesh.callers:
            command = mesh.sidecar_command(pod, self.programs.bellwether, self.programs.defaults(cell))
            self.start(pod.name, command, pods.ADMIN_PORT, pod.socket)
            self.watch(pod.name, pod.inside, pods.ADMIN_PORT)
        return [Caller(pod.inside, [pods.SERVICE]) for pod in mesh.callers]

    def generate_load(self, callers: list[Caller], status_at: float | None) -> tuple[float, list[Attempt]]:
        """Returns the start on the monotonic clock, and all attempts."""
        pipes = []
        for number, caller in enumerate(callers):
            command = [*caller.inside, "env", f"PYTHONPATH={tools.GRPCIO}", sys.executable, str(HERE / "clients.py")]
            generator = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            assert generator.stdin and generator.stdout
            plan = {"cell": vars(self.cell), "targets": caller.targets, "generator": number, "generators": len(callers)}
            print(json.dumps(plan), file=generator.stdin, flush=True)
            pipes.append((generator.stdin, generator.stdout))
        if not all(output.readline() for _, output in pipes):
            raise RuntimeError("a load generator did not start")
        # The pause lets the first health checks finish.
        start = time.monotonic() + 1
        for commands, _ in pipes:
            print(start, file=commands, flush=True)
        if status_at is not None:
            time.sleep(start + status_at - time.monotonic())
            for name, command in self.status_commands.items():
                Process(command, self.folder / f"{name}.status")
        return start, [Attempt(**attempt) for _, output in pipes for attempt in json.loads(output.readline())]


def main(folder: Path) -> None:
    plan = json.loads((folder / "plan.json").read_text())
    cell = Cell(**plan["cell"])
    run("ip", "link", "set", "lo", "up")
    # A local route without a preferred source makes the kernel use the destination as the source address.
    run("ip", "route", "add", "local", f"{CLIENT_NETWORK}.0/24", "dev", "lo")
    lab = Lab(cell, Programs(**plan["programs"]), folder)
    traffic = scenarios.traffic_of(cell)
    status_at = traffic.slowdown.end if cell.scenario == "slowdown" else traffic.end - 3
    if cell.scenario in scenarios.ASYNCHRONOUS:
        status_at = traffic.slowdown.end - 1
    callers = lab.build()
    before = {pid: runnable_seconds(pid) for process in lab.processes for pid in family(process.pid)}
    start, attempts = lab.generate_load(callers, status_at if plan["keep"] else None)
    busiest = max(runnable_seconds(pid) - seconds for pid, seconds in before.items()) / traffic.end
    for process in lab.processes:
        if not process.alive():
            raise RuntimeError(f"{process.log} ended during the run: {process.said()}")
    jobs = {service.name: scoring.read_jobs(service.record(folder), start) for service in lab.services}
    (folder / "result.json").write_text(json.dumps(scoring.score(traffic, attempts, jobs, busiest)))
    if plan["keep"]:
        (folder / "attempts.jsonl").write_text("".join(f"{json.dumps(vars(attempt))}\n" for attempt in attempts))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
