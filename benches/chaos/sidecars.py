"""A Bellwether in front of each server, with mutual TLS, in the two ways of docs/sidecar.md.

`sidecars`: callers name its address, as in deploy/kubernetes/example. `capture`: rules in the kernel redirect the
connections of the client and those to the server, as in examples/capture.
"""

import dataclasses
import pathlib

from namespaces import run
from process import Process
from servers import Place

TOPOLOGIES = ("direct", "sidecars", "capture")
INBOUND = 15006
OUTBOUND = 15001
#: What a captured client dials. Nobody has this address, as with a Service of Kubernetes.
SERVICE = ("192.0.2.100", 80)
#: The user whose connections are not captured.
AS_PROXY_USER = ["setpriv", "--reuid=64102", "--regid=64102", "--clear-groups"]


def issue_certificates(directory: pathlib.Path) -> None:
    """An authority and two identities, for one run."""

    def new(name: str, *more: str) -> None:
        key = directory / f"{name}.key"
        kind = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "90", "-subj", f"/O={name}"]
        run("openssl", "req", "-x509", *kind, "-keyout", str(key), "-out", f"{directory}/{name}.crt", *more)
        key.chmod(0o644)

    new("ca")
    for name in ("caller", "server"):
        issuer = ["-CA", f"{directory}/ca.crt", "-CAkey", f"{directory}/ca.key"]
        new(name, *issuer, "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=URI:spiffe://chaos/{name}")


def caller_tls(certificates: pathlib.Path) -> str:
    files = f"ca: {certificates}/ca.crt, cert: {certificates}/caller.crt, key: {certificates}/caller.key"
    return f'{{ {files}, peer_names: ["spiffe://chaos/server"] }}'


class Sidecar:
    def __init__(self, binary: str, server: Place, port: int, captures: bool, certificates: pathlib.Path, path: pathlib.Path) -> None:
        self.binary, self.captures = binary, captures
        self.place = dataclasses.replace(server, port=INBOUND if captures else port)
        if captures:
            listener = f'address: ":{INBOUND}", original_destination: {{ http_ports: {server.port}, other_ports: refuse }}'
            routes = ""
        else:
            listener = f'address: "{server.address}:{port}", direction: inbound'
            routes = f"""routes: [{{ name: app, cluster: app, retry: off }}]
clusters: {{ app: {{ endpoints: ["{server.address}:{server.port}"] }} }}"""
        path.write_text(f"""
profile: sidecar
listeners:
  in: {{
    {listener},
    tls: {{
      certificates: [{{ cert: {certificates}/server.crt, key: {certificates}/server.key }}],
      client_auth: {{ ca: {certificates}/ca.crt, allowed_names: ["spiffe://chaos/caller"] }} }} }}
{routes}
telemetry: {{ access_log: {{ only: errors }} }}
admin: off
runtime: {{ worker_threads: 1 }}
""")
        user = AS_PROXY_USER if captures else []
        self.process = Process([*server.inside, *user, binary, "run", "-c", str(path)], path.with_suffix(".log"))

    async def ready(self) -> None:
        await self.place.listening(self.process)
        if self.captures:
            run(*self.place.inside, self.binary, "capture", "install", "--inbound", str(INBOUND))


def capture_client(binary: str) -> None:
    """Redirects the connections of this network namespace, which must be that of a lab."""
    run("ip", "route", "add", SERVICE[0], "dev", "near1")
    run(binary, "capture", "install", "--outbound", str(OUTBOUND))
