"""The real servers behind the proxies. All run the same application (apps/), nginx as far as its configuration can say it.

`/healthz` is the health check. `/over-quota` gets 429. Everything else is work, which takes `service` seconds.

The application misbehaves while its state directory has a file with the name of a fault. It writes one line per event
to its record, at once, so that the line survives `kill -9`: the wall clock, what happened, and the ID of the request.
`received`: the request has arrived whole. `executed`: the work is done, whether or not anybody still waits for it.
`copy`: a proxy sent it as a copy that nobody waits for. `check`: a health check (nginx leaves these out).
"""

import asyncio
import dataclasses
import pathlib
import signal
import socket
import time

import tools
from namespaces import Namespace
from process import Process

APPS = pathlib.Path(__file__).resolve().parent / "apps"
#: How long the work takes: long enough that a process which dies has requests under way.
SERVICE = 0.020
PATIENCE = 30.0


@dataclasses.dataclass
class Place:
    """Where a server listens."""

    address: str
    port: int
    namespace: Namespace | None = None

    @property
    def inside(self) -> list[str]:
        """What stands before a command that is to run there."""
        return self.namespace.inside if self.namespace else []

    async def listening(self, process: Process) -> None:
        """Waits until the port accepts connections. Asks from within, where no sidecar accepts them in its stead."""
        until = time.monotonic() + PATIENCE
        while True:
            with self.namespace.socket() if self.namespace else socket.socket() as probe:
                probe.settimeout(1)
                if probe.connect_ex((self.address, self.port)) == 0:
                    return
            if not process.alive() or time.monotonic() > until:
                raise RuntimeError(f"nothing listens on {self.address}:{self.port}: {process.said()}")
            await asyncio.sleep(0.02)


class Server:
    #: The program, which is also the name of this kind of server.
    program: str
    #: What its application can be told to do, and `service` and `workers` if it heeds these.
    abilities: frozenset[str]
    #: What a service manager sends to stop it.
    stop_signal = signal.SIGTERM

    def __init__(self, name: str, place: Place, directory: pathlib.Path, service: float = SERVICE, workers: int | None = None) -> None:
        self.name, self.place, self.service, self.workers = name, place, service, workers
        self.directory = directory / name
        self.state = self.directory / "state"
        self.state.mkdir(parents=True)
        self.record = self.directory / "record"
        self.record.touch()
        self.process: Process | None = None

    def arguments(self) -> list[str]:
        raise NotImplementedError

    async def start(self) -> None:
        """Returns when it accepts connections."""
        settings = {"NAME": self.name, "STATE": self.state, "RECORD": self.record, "SERVICE": self.service}
        environment = ["env", "PYTHONDONTWRITEBYTECODE=1", *(f"CHAOS_{name}={value}" for name, value in settings.items())]
        self.process = Process([*self.place.inside, *environment, *self.command()], self.directory / "log")
        await self.place.listening(self.process)

    def command(self) -> list[str]:
        return [tools.find(self.program), *self.arguments()]

    async def stop(self) -> None:
        self.process.signal(self.stop_signal)
        await self.ended()

    async def kill(self) -> None:
        self.process.signal_group(signal.SIGKILL)
        await self.ended()

    async def ended(self) -> None:
        until = time.monotonic() + PATIENCE
        while self.process.alive():
            if time.monotonic() > until:
                raise RuntimeError(f"{self.program} does not end: {self.process.said()}")
            await asyncio.sleep(0.01)

    def tell(self, fault: str | None) -> None:
        for flag in self.state.iterdir():
            flag.unlink()
        if fault:
            (self.state / fault).touch()


STATUSES = frozenset({"gray", "gray503", "maintenance", "unready"})
PROGRAMMED = STATUSES | {"service", "slow", "errors", "hang"}


class Gunicorn(Server):
    """Closes the connection after each response, as its default workers do; threads stand in for many of these."""

    program = "gunicorn"
    abilities = (PROGRAMMED | {"workers"}) - {"hang"}

    def arguments(self) -> list[str]:
        bind = f"{self.place.address}:{self.place.port}"
        return ["--bind", bind, "--threads", str(self.workers or 128), "--keep-alive", "0", "--chdir", str(APPS), "app:wsgi"]


class Uvicorn(Server):
    program = "uvicorn"
    abilities = PROGRAMMED

    def arguments(self) -> list[str]:
        place = ["--host", self.place.address, "--port", str(self.place.port)]
        return [*place, "--no-access-log", "--lifespan", "off", "--ws", "none", "--app-dir", str(APPS), "app:asgi"]


class Node(Server):
    """Ends at once on SIGTERM, as Node does unless told otherwise."""

    program = "node"
    abilities = PROGRAMMED | {"refuse", "stall", "reset", "drip"}

    def arguments(self) -> list[str]:
        return [str(APPS / "app.js"), self.place.address, str(self.place.port)]

    def tell(self, fault: str | None) -> None:
        super().tell(fault)
        self.process.signal(signal.SIGUSR2)


class Nginx(Server):
    """Responds at once: it has no way to wait."""

    program = "nginx"
    abilities = STATUSES
    stop_signal = signal.SIGQUIT

    def arguments(self) -> list[str]:
        path = self.directory / "nginx.conf"
        path.write_text(f"""
daemon off;
user root;
pid {self.directory}/pid;
error_log stderr error;
events {{ worker_connections 1024; }}
http {{
  {nginx_paths(self.directory)}
  map $http_x_bellwether_copy $arrival {{ "" received; default copy; }}
  map $arrival$status $executed {{ received200 1; default 0; }}
  log_format arrival "$msec $arrival $http_x_request";
  log_format executed "$msec executed $http_x_request";
  server {{
    listen {self.place.address}:{self.place.port};
    access_log off;
    location = /healthz {{
      if (-f {self.state}/unready) {{ return 503; }}
      return 200 ok;
    }}
    location / {{
      access_log {self.record} arrival;
      access_log {self.record} executed if=$executed;
      add_header x-upstream {self.name} always;
      if (-f {self.state}/gray) {{ return 500 no; }}
      if (-f {self.state}/gray503) {{ return 503 no; }}
      if (-f {self.state}/maintenance) {{ add_header retry-after 30 always; return 503 no; }}
      return 200 {"x" * 1024};
    }}
  }}
}}
""")
        return ["-p", str(self.directory), "-c", str(path)]


def nginx_paths(directory: pathlib.Path) -> str:
    """Keeps nginx out of the folders of the system."""
    return " ".join(f"{kind}_temp_path {directory}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))


ALL = {kind.program: kind for kind in (Gunicorn, Uvicorn, Node, Nginx)}
