"""Transactions of two steps per second, against a service that does nothing."""

import dataclasses
import json
import pathlib
import subprocess

from lab import Lab
from process import free_ports

# Debian's psycopg2 belongs to Debian's Python.
PYTHON = "/usr/bin/python3"
SCRIPT = """
wrk.method, wrk.body = "POST", '{"account": 7, "amount": 10}'
function done(summary, latency)
  local errors = summary.errors
  print(string.format("[%.0f, %.1f, %.1f, %d]", (summary.requests - errors.status) / summary.duration * 1e6, latency:percentile(50) / 1e3,
    latency:percentile(99) / 1e3, errors.connect + errors.read + errors.write + errors.status + errors.timeout))
end
"""


@dataclasses.dataclass
class Rate:
    clients: int
    per_second: int
    p50_ms: float
    p99_ms: float
    errors: int


def run(lab: Lab, kind: str, seconds: int) -> list[Rate]:
    """`kind` is `file` or `postgres` for the proxy, or `application` for the coordinator in Python."""
    service, _ = lab.proxy({"routes": [{"direct_response": {"body": "ok"}}]})
    if kind == "application":
        url, (port,) = lab.postgres(), free_ports(1)
        server = lab.serve(kind, [PYTHON, pathlib.Path(__file__).with_name("coordinator.py"), port, service.port, url], port)
    else:
        steps = [
            {"name": name, "cluster": "service", "do": f"PUT /{name}/{{transaction}}", "undo": f"DELETE /{name}/{{transaction}}"}
            for name in ("first", "second")
        ]
        routes = [{"name": "saga", "match": {"method": "POST"}, "transaction": {"steps": steps}}]
        clusters = {"service": {"endpoints": [f"127.0.0.1:{service.port}"]}}
        server, _ = lab.proxy({"transactions": lab.store(kind), "routes": routes, "clusters": clusters})
    script = lab.folder / "post.lua"
    script.write_text(SCRIPT)
    rates = []
    for clients in (1, 64):
        command = ["wrk", "-t1", f"-c{clients}", f"-d{seconds}s", "--timeout", "10s", "-s", script, f"http://127.0.0.1:{server.port}/"]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        rates.append(Rate(clients, *json.loads(output.splitlines()[-1])))
    return rates
