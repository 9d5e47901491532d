"""What the applications have in common: their processes, their pages and their visitors."""

import contextlib
import http.client
import http.cookies
import re
import socket
import subprocess
import sys
import time
import urllib.parse
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "benches" / "common"))

import tools
from process import Process, free_ports

__all__ = ["HERE", "RECIPES", "Answer", "Lab", "Page", "Server", "Site", "Visitor", "debian", "free_ports", "run", "tools"]

#: The values of `cache` that docs/cache.md recommends.
RECIPES = ("true", "{ stale_if_error: 1h }", "{ ttl: 1s, stale_while_revalidate: 10s }")
#: What differs between two responses even without a cache: Django's masked CSRF token, the time in WordPress's admin pages,
#: and the request's ID in an S3 error.
VOLATILE = re.compile(rb'csrfmiddlewaretoken" value="\w+|"time":"\d+"|<RequestId>\w+')
COMPARED_HEADERS = ("content-disposition", "content-range", "etag", "location")


@dataclass
class Page:
    target: str
    headers: dict[str, str] = field(default_factory=dict)
    #: Users identify themselves by this header instead of their cookies.
    tenant_header: str | None = None
    #: The statuses that ada, bob and the stranger get without a cache. They show that the application is set up as intended.
    statuses: tuple[int, int, int] | None = None
    #: The recipes with which the stranger must get this page while the application is stopped.
    survives: tuple[str, ...] = ()

    def __str__(self) -> str:
        return " ".join([self.target, *(f"({name}: {value})" for name, value in self.headers.items())])


@dataclass(frozen=True)
class Answer:
    status: int
    headers: tuple[str | None, ...]
    body: bytes
    cache_status: str = field(compare=False)

    @classmethod
    def of(cls, status: int, headers: Mapping[str, str], body: bytes) -> "Answer":
        return cls(status, tuple(headers.get(name) for name in COMPARED_HEADERS), VOLATILE.sub(b"", body), headers.get("cache-status", ""))


@dataclass
class Visitor:
    name: str
    #: Without a name, the host is the address that the visitor connects to.
    host: str | None
    cookies: dict[str, str] = field(default_factory=dict)

    def ask(self, port: int, page: Page, form: dict[str, str] | None = None) -> Answer:
        """Only forms change the cookies, so that the stranger stays one."""
        fields = page.headers | {"host": self.host or f"127.0.0.1:{port}"}
        if form:
            fields["content-type"] = "application/x-www-form-urlencoded"
        if self.cookies and page.tenant_header:
            fields[page.tenant_header] = self.name
        elif self.cookies:
            fields["cookie"] = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("POST" if form else "GET", page.target, urllib.parse.urlencode(form) if form else None, fields)
            response = connection.getresponse()
            for line in response.headers.get_all("set-cookie", []) if form else []:
                self.cookies |= {name: morsel.value for name, morsel in http.cookies.SimpleCookie(line.split(";")[0]).items()}
            return Answer.of(response.status, response.headers, response.read())


@dataclass
class Server:
    port: int
    command: list[str]
    log: Path
    #: For a server that opens its port before it can serve.
    ready: Callable[[], bool]
    process: Process | None = None

    def start(self) -> None:
        self.process = Process(self.command, self.log)
        until = time.monotonic() + 120
        while self.process.alive() and time.monotonic() < until:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", self.port)) == 0 and self.ready():
                    return
            time.sleep(0.1)
        sys.exit(f"{' '.join(self.command)} does not start: {self.process.said()}")

    def stop(self) -> None:
        if self.process:
            self.process.stop()
            self.process = None


@dataclass
class Site:
    host: str | None
    server: Server
    pages: list[Page]
    #: Makes a user from a name and the port at which to log in.
    log_in: Callable[[str, int], Visitor]
    recipes: tuple[str, ...] = RECIPES
    restarts: bool = True
    #: Whether some page differs for all three visitors.
    personal: bool = True
    #: The recipes with which this application has no response that can be a hit.
    without_hits: tuple[str, ...] = ()


@dataclass
class Lab:
    folder: Path
    stack: contextlib.ExitStack

    def serve(self, port: int, *command: object, ready: Callable[[], bool] = lambda: True) -> Server:
        server = Server(port, [str(word) for word in command], self.folder / f"{port}.log", ready)
        self.stack.callback(server.stop)
        server.start()
        return server


def run(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True, stdout=subprocess.DEVNULL)


def debian(*packages: str) -> None:
    if subprocess.run(["dpkg", "-s", *packages], capture_output=True, check=False).returncode != 0:
        tools.install(packages)
