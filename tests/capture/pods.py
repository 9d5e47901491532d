"""Two network namespaces with sidecars. Only for a process that has network, mount and PID namespaces of its own."""

import contextlib
import ctypes
import http.client
import http.server
import json
import os
import pathlib
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator

PATIENCE = 30
PROXY_USER = 64102
ADMIN = 9900
FOLDER = pathlib.Path("/run/test")
BINARY = str(FOLDER / "bellwether")

Address = tuple[str, int]


def run(*command: str, code: int = 0) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=4 * PATIENCE, check=False)
    assert done.returncode == code, done
    return done.stdout + done.stderr


def as_user(user: int) -> list[str]:
    return ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]


def eventually(condition: Callable[[], object]) -> None:
    until = time.monotonic() + PATIENCE
    while True:
        # A captured connection is accepted by the sidecar, so its refusal arrives as a reset.
        with contextlib.suppress(ConnectionRefusedError, ConnectionResetError):
            if condition():
                return
        assert time.monotonic() < until, f"not true within {PATIENCE} s"
        time.sleep(0.02)


class Echo(http.server.BaseHTTPRequestHandler):
    """Responds with the number of proxies on the way, and the ends of its connection."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        hops = len(self.headers.get_all("via", []))
        body = json.dumps({"hops": hops, "local": self.connection.getsockname()[0], "port": self.client_address[1]}).encode()
        self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))


def echo_http(connection: socket.socket) -> None:
    Echo(connection, connection.getpeername(), None)


def greet(connection: socket.socket) -> None:
    """Speaks first, and then returns what it gets."""
    connection.sendall(b"hello")
    while data := connection.recv(65536):
        connection.sendall(data)


class Pod:
    def __init__(self, name: str, number: int) -> None:
        self.name = name
        self.v4, self.v6 = f"192.0.2.{number}", f"2001:db8::{number}"
        self.log = FOLDER / f"{name}.log"
        self.config = FOLDER / f"{name}.yaml"
        self.run("ip", "address", "add", f"{self.v4}/24", "dev", "eth0")
        self.run("ip", "address", "add", f"{self.v6}/64", "dev", "eth0", "nodad")
        for interface in ("lo", "eth0"):
            self.run("ip", "link", "set", interface, "up")

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Sockets and processes that this thread creates meanwhile belong to the pod."""
        setns = ctypes.CDLL(None).setns
        with open("/proc/thread-self/ns/net") as before, open(f"/run/netns/{self.name}") as pod:
            if setns(pod.fileno(), 0) != 0:
                raise OSError(f"cannot enter {self.name}")
            try:
                yield
            finally:
                setns(before.fileno(), 0)

    def run(self, *command: str, code: int = 0) -> str:
        with self.entered():
            return run(*command, code=code)

    def start(self, *command: str) -> None:
        with self.entered(), self.log.open("a") as log:
            subprocess.Popen(command, stdout=log, stderr=log)

    def capture(self, arguments: str, code: int = 0) -> str:
        return self.run(BINARY, "capture", *arguments.split(), code=code)

    def packets(self, rule: str) -> int:
        return sum(int(line.split()[1]) for line in self.capture("show").splitlines() if rule in line)

    def configure(self, capture: str = "true", inbound: str = "", more: str = "") -> None:
        self.config.write_text(
            "profile: sidecar\nruntime: { overload: off, worker_threads: 2, reload: { watch: false } }\nlisteners:\n"
            f"  out: {{ address: ':15001', direction: outbound, original_destination: {capture} }}\n"
            f"  in: {{ address: ':15006', original_destination: {capture}, {inbound} }}\n{more}"
        )

    def sidecar(self, options: str = "", **settings: str) -> None:
        self.configure(**settings)
        self.start(*as_user(PROXY_USER), BINARY, "run", "-c", str(self.config))
        self.run(BINARY, "wait", "--timeout", f"{PATIENCE}s")
        self.capture(f"install --inbound 15006 --outbound 15001 {options}")

    def serve(self, address: Address, handle: Callable[[socket.socket], None]) -> None:
        with self.entered():
            listener = socket.create_server(address, family=socket.AF_INET6 if ":" in address[0] else socket.AF_INET)

        def one(connection: socket.socket) -> None:
            with connection, contextlib.suppress(ConnectionError):
                handle(connection)

        def accept() -> None:
            while True:
                threading.Thread(target=one, args=listener.accept()[:1], daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()

    def connect(self, address: Address) -> socket.socket:
        with self.entered():
            return socket.create_connection(address, PATIENCE)

    def is_reset(self, address: Address, sent: bytes = b"") -> bool:
        try:
            with self.connect(address) as connection:
                connection.sendall(sent)
                connection.recv(100)
        except ConnectionResetError:
            return True
        return False

    def get(self, address: Address, path: str = "/", host: str = "localhost") -> tuple[int, str]:
        with self.entered(), contextlib.closing(http.client.HTTPConnection(*address, timeout=PATIENCE)) as client:
            client.request("GET", path, headers={"host": host})
            response = client.getresponse()
            return response.status, response.read().decode()

    def echo(self, address: Address) -> dict[str, int | str]:
        status, body = self.get(address)
        assert status == 200, body
        return json.loads(body)

    def metric(self, name: str, label: str = "") -> float:
        lines = self.get(("127.0.0.1", ADMIN), "/metrics")[1].splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(f"bellwether_{name}{{") and label in line)

    def has_refused(self, reason: str, count: int) -> None:
        eventually(lambda: self.metric("downstream_connections_rejected_total", f'reason="{reason}"') == count)

    def has_logged(self, text: str) -> None:
        eventually(lambda: text in self.log.read_text())


def pods(binary: str) -> tuple[Pod, Pod]:
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    # Sidecars keep the names that their pods have resolved there.
    run("mount", "-t", "tmpfs", "tmpfs", "/dev/shm")
    FOLDER.mkdir()
    os.chdir(FOLDER)
    # Other users may not be able to enter the folder of the build.
    pathlib.Path(BINARY).touch()
    run("mount", "--bind", binary, BINARY)
    for name in ("client", "server"):
        run("ip", "netns", "add", name)
    run("ip", "link", "add", "eth0", "netns", "client", "type", "veth", "peer", "name", "eth0", "netns", "server")
    return Pod("client", 1), Pod("server", 2)
