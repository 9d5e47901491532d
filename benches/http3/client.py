"""Connections of ngtcp2's `gtlsclient`. Its exit code says nothing about the responses, so they are read from its downloads."""

import dataclasses
import pathlib
import re
import subprocess
import tempfile
from collections.abc import Sequence

from servers import BODIES

FINISH = "--exit-on-all-streams-close"
#: Seconds after which the client would have repeated its first packet.
STALL = 1.0


def command(port: int, paths: Sequence[str], *options: str) -> list[str]:
    return ["gtlsclient", *options, "127.0.0.1", str(port), *(f"https://bench.test:{port}{path}" for path in paths)]


@dataclasses.dataclass
class Visit:
    """What happened on one connection."""

    requests: int
    failed: int
    log: str

    @property
    def has_stalled(self) -> bool:
        before, completed, _ = self.log.partition("QUIC handshake has completed")
        milliseconds = re.findall(r"^I(\d{8}) ", before, re.MULTILINE)
        return not completed or int(milliseconds[-1]) >= STALL * 1000


def visit(port: int, folder: pathlib.Path, body: str, requests: int, *options: str) -> Visit:
    """Sends the requests on a new connection, and compares each response with the endpoint's file."""
    with tempfile.TemporaryDirectory(dir=folder) as downloads:
        paths = [f"/{body}/{number}" for number in range(requests)]
        words = command(port, paths, FINISH, "--no-quic-dump", "--no-http-dump", "--timeout=15s", f"--download={downloads}", *options)
        try:
            log = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=90, check=False).stdout
        except subprocess.TimeoutExpired as overdue:
            log = overdue.stdout or b""
        complete = sum(file.read_bytes() == BODIES[body] for file in pathlib.Path(downloads).iterdir())
    return Visit(requests, requests - complete, log.decode(errors="replace"))


def load(port: int, body: str, connections: int, requests: int, core: str) -> None:
    """Sends that many requests on each connection, and discards the responses. The caller counts them at the endpoint."""
    words = ["taskset", "-c", core, *command(port, [f"/{body}/0"], FINISH, "--quiet", "--timeout=15s", f"--nstreams={requests}")]
    clients = [subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) for _ in range(connections)]
    if complaints := "".join(each.communicate(timeout=90)[0] for each in clients):
        raise RuntimeError(f"gtlsclient: {complaints[-500:]}")
