"""Mock services, a proxy in front of them, and the checks that every view of the status page must pass."""

import contextlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from browser import Browser

MARKUP = "<img src=x onerror=console.log(1)>"
#: The `leader` setting for a cluster of `Service`s.
ROLE = {"http": {"path": "/role", "leader_when": {"json": "/leads", "equals": True}, "epoch": "/term"}}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        service = self.server
        service.requests += 1
        service.is_responsive.wait()
        if service.status is None:
            return
        service.reads += self.command == "GET" and self.path != "/role"
        body = json.dumps({"leads": service.term > 0, "term": service.term}).encode()
        with contextlib.suppress(OSError):
            self.send_response(service.status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        pass


class Service(ThreadingHTTPServer):
    """Responds with `status`, or closes each connection if that is None. Leads while it has a term."""

    request_queue_size = 128

    def __init__(self, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.is_responsive = threading.Event()
        self.is_responsive.set()
        self.status: int | None = 200
        self.term = self.reads = self.requests = 0
        self.address = f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def kill(self) -> None:
        """Refuses connections from now on."""
        self.is_responsive.set()
        self.shutdown()
        self.server_close()


def until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.05)


class Proxy:
    """A proxy whose log is in `out`. It has one port for clients, `web`."""

    def __init__(self, binary: Path, folder: Path, out: Path, name: str = "proxy") -> None:
        self.binary, self.config, self.out, self.log = binary, folder / f"{name}.yaml", out, out / f"{name}.log"
        # Sockets that do not listen keep the ports reserved while no proxy runs.
        self.reserved = [socket.socket(), socket.socket()]
        for reserved in self.reserved:
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
        self.web, self.admin = (f"127.0.0.1:{reserved.getsockname()[1]}" for reserved in self.reserved)
        self.log.write_text("")
        self.process: subprocess.Popen | None = None

    def write(self, **sections: Any) -> None:
        config = {
            "listeners": {"web": self.web},
            "admin": {"address": self.admin},
            # On a busy machine, the proxy would otherwise report problems of its own.
            "runtime": {"overload": "off", "self_health": "off", "worker_threads": 1, "drain": {"min": "100ms", "max": "10m"}},
            "telemetry": {"access_log": "off", "log": {"format": "text"}},
        }
        fresh = self.config.with_suffix(".new")
        fresh.write_text(json.dumps(config | sections, indent=1, ensure_ascii=False))
        fresh.replace(self.config)

    def start(self) -> None:
        starts = self.log.read_text().count("ready in")
        with self.log.open("a") as log:
            command = [self.binary, "run", "-c", self.config.name]
            self.process = subprocess.Popen(command, cwd=self.config.parent, stderr=log, process_group=0)
        until("the start", lambda: self.log.read_text().count("ready in") > starts or self.process.poll() is not None)
        assert self.process.poll() is None, self.log.read_text()

    def kill(self) -> None:
        """Ends the proxy, or the successor that it has started."""
        with contextlib.suppress(ProcessLookupError):
            if self.process:
                os.killpg(self.process.pid, signal.SIGKILL)

    def request(self, method: str, path: str) -> int | None:
        """Returns the status of the response, if there is one."""
        with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(http.client.HTTPConnection(self.web)) as web:
            web.request(method, path)
            response = web.getresponse()
            response.read()
            return response.status
        return None

    def api(self, path: str) -> Any:
        with contextlib.closing(http.client.HTTPConnection(self.admin)) as admin:
            admin.request("GET", f"/api/v1/{path}")
            return json.load(admin.getresponse())

    def command(self, *arguments: str) -> str:
        return subprocess.run([self.binary, *arguments, "--admin", self.admin], stdout=subprocess.PIPE, text=True, check=False).stdout

    def logs(self, pattern: str) -> None:
        until(f"{pattern} in the log", lambda: re.search(pattern, self.log.read_text()))


def look(out: Path, browser: Browser, scene: str, may_fail_to_connect: bool = False) -> None:
    """Checks the layout at several widths, and takes screenshots."""
    for width in (360, 600, 900, 1100, 1300, 1400):
        for scheme in ("dark", "light") if width in (360, 1400) else ("light",):
            browser.resize(width, scheme)
            overflow = browser.run("document.documentElement.scrollWidth - document.documentElement.clientWidth")
            assert overflow == 0, f"{scene}: {overflow} px too wide at {width} px"
            is_cut = "[...document.querySelectorAll('.long, .address, .leads')].some(cell => cell.scrollWidth > cell.clientWidth)"
            assert not browser.run(is_cut), f"{scene}: a reason or an address is cut off at {width} px"
            if width in (360, 900, 1400):
                browser.screenshot(out / f"{scene}-{scheme}-{width}.png")
    assert not re.search(r"undefined|NaN|\[object|\{until", browser.text("body")), browser.text("body")
    assert browser.run("document.images.length") == 0, "markup was interpreted"
    messages = browser.console()
    print(f"{scene}: {len(messages)} console messages", *sorted(set(messages)), sep="\n  ", flush=True)
    # The browser reports each failed connection itself, and a page cannot prevent that.
    assert all(may_fail_to_connect and message.startswith("Failed to load resource: net::ERR_") for message in messages)
