"""Mutual TLS by SPIFFE ID between Bellwether and Traefik, in both directions. See README.md."""

import argparse
import collections
import datetime
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from spiffe._proto import workload_pb2, workload_pb2_grpc

from control_plane import get, run, start, until

AUTHORITY_KEY = ec.generate_private_key(ec.SECP256R1())
LIFETIME = 10

BELLWETHER = """
identity: { spiffe: "unix:${HOME}/bellwether.sock" }
listeners:
  web: 127.0.0.1:8080
  in: { address: 127.0.0.1:8443, tls: { spiffe: "spiffe://test/traefik" } }
  closed: { address: 127.0.0.1:8444, tls: { spiffe: "spiffe://test/other" } }
defaults:
  route: { retry: off }
  cluster: { protocol: http1, connect_timeout: 5s, connection_pool: { max_requests_per_connection: 1 } }
routes:
  - { listeners: [in, closed], direct_response: { status: 200, body: arrived } }
  - { match: { path: /files }, cluster: files }
  - { match: { path: /other }, cluster: other }
  - { cluster: agent }
clusters:
  agent: { endpoints: [127.0.0.1:9443], tls: { spiffe: "spiffe://test/traefik" } }
  files: { endpoints: [127.0.0.1:9443], tls: { ca: ca.crt, cert: files.pem, key: files.pem, peer_names: "spiffe://test/traefik" } }
  other: { endpoints: [127.0.0.1:9443], tls: { ca: ca.crt, cert: files.pem, key: files.pem, peer_names: "spiffe://test/other" } }
runtime: { overload: off }
telemetry: { access_log: { only: errors } }
"""

TRAEFIK = {
    "http": {
        "routers": {name: {"rule": f"PathPrefix(`{path}`)", "service": name, "tls": {}} for name, path in [("in", "/"), ("closed", "/closed")]},
        "services": {name: {"loadBalancer": {"servers": [{"url": f"https://127.0.0.1:{port}"}], "serversTransport": "mesh"}}
                     for name, port in [("in", 8443), ("closed", 8444)]},
        "serversTransports": {"mesh": {"spiffe": {"ids": ["spiffe://test/bellwether"]}, "disableHTTP2": True, "maxIdleConnsPerHost": -1}},
    },
    "tls": {
        "stores": {"default": {"defaultCertificate": {"certFile": "traefik.pem", "keyFile": "traefik.pem"}}},
        "options": {"default": {"clientAuth": {"caFiles": ["ca.crt"], "clientAuthType": "RequireAndVerifyClientCert"}}},
    },
}


def issue(name: str, seconds: int, encoding: Encoding) -> tuple[bytes, bytes]:
    """Certificate and key of a workload, or of the authority for the name `ca`."""
    is_ca, now = name == "ca", datetime.datetime.now(datetime.UTC)
    key = AUTHORITY_KEY if is_ca else ec.generate_private_key(ec.SECP256R1())
    issuer, subject = (x509.Name.from_rfc4514_string(f"O={each}") for each in ["ca", name])
    certificate = (
        x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number())
        .not_valid_before(now).not_valid_after(now + datetime.timedelta(seconds=seconds))
        .add_extension(x509.BasicConstraints(is_ca, None), critical=True)
        .add_extension(x509.KeyUsage(not is_ca, False, False, False, False, is_ca, False, False, False), critical=True)
        .add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(f"spiffe://test/{name}")]), critical=False)
    )
    return certificate.sign(AUTHORITY_KEY, SHA256()).public_bytes(encoding), key.private_bytes(encoding, PrivateFormat.PKCS8, NoEncryption())


class Agent(workload_pb2_grpc.SpiffeWorkloadAPIServicer):
    def __init__(self, name: str) -> None:
        self.name, self.server = name, grpc.server(ThreadPoolExecutor())
        workload_pb2_grpc.add_SpiffeWorkloadAPIServicer_to_server(self, self.server)
        self.server.add_insecure_port(f"unix:{name}.sock")
        self.server.start()

    def FetchX509SVID(self, request: object, context: grpc.ServicerContext) -> Iterator[object]:
        bundle, _ = issue("ca", 3600, Encoding.DER)
        while context.is_active():
            chain, key = issue(self.name, LIFETIME, Encoding.DER)
            svid = {"spiffe_id": f"spiffe://test/{self.name}", "x509_svid": chain, "x509_svid_key": key, "bundle": bundle}
            yield workload_pb2.X509SVIDResponse(svids=[svid])
            time.sleep(2)


def claims(binary: Path) -> Iterator[tuple[str, bool]]:
    web, admin = "127.0.0.1:8080", "127.0.0.1:9900"
    agents = [Agent("bellwether"), Agent("traefik")]
    try:
        start("bellwether", f"{shlex.quote(str(binary))} run")
        start("traefik", f"""traefik --global.checkNewVersion=false --entryPoints.mesh.address=127.0.0.1:9443
            --providers.file.filename=routes.yaml --spiffe.workloadAPIAddr=unix://{Path.cwd()}/traefik.sock""")
        until("a request through both", lambda: get(web)[0] == 200, 60)
        yield "`peer_names` accepts Traefik by its ID", get(web, "/files") == (200, "arrived")
        yield "`peer_names` with another ID refuses it", get(web, "/other")[0] >= 500
        yield "a listener with another ID refuses it", get(web, "/closed")[0] >= 500
        results, end = collections.Counter[int](), time.monotonic() + 2 * LIFETIME
        while time.monotonic() < end:
            results[get(web)[0]] += 1
            time.sleep(0.01)
        yield f"two lifetimes of an SVID pass without a failure: {dict(results)}", set(results) == {200}
        agents[0].server.stop(0).wait()
        yield "without its agent the proxy goes on", get(web)[0] == 200
        until("the expiry", lambda: get(admin, "/readyz")[0] == 503, 60)
        yield "until the SVID has expired", get(web)[0] >= 500
        agents[0] = Agent("bellwether")
        yield "it recovers with a new agent", until("a new SVID", lambda: get(web)[0] == 200, 60)
    finally:
        for agent in agents:
            agent.server.stop(0)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        command = ["unshare", "--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child", sys.executable,
                   Path(__file__).resolve(), "--inside", "--binary", options.binary.resolve()]
        with tempfile.TemporaryDirectory() as folder:
            if code := subprocess.call(command, cwd=folder, env={"PATH": f"{os.environ['PATH']}:/usr/sbin", "HOME": folder}):
                print(*(log.read_text()[-3000:] for log in Path(folder).glob("*.log")))
            return code
    run("ip link set lo up")
    Path("ca.crt").write_bytes(issue("ca", 3600, Encoding.PEM)[0])
    for name in ["files", "traefik"]:
        Path(f"{name}.pem").write_bytes(b"".join(issue(name, 3600, Encoding.PEM)))
    Path("bellwether.yaml").write_text(BELLWETHER)
    Path("routes.yaml").write_text(json.dumps(TRAEFIK, indent=1))
    failed = False
    for claim, holds in claims(options.binary):
        print("ok     " if holds else "FAILED ", claim, flush=True)
        failed |= not holds
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
