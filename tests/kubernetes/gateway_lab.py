"""What the tests of Gateway API share: a load balancer, backends, certificates, requests and objects."""

import base64
import collections
import contextlib
import datetime
import http.client
import ipaddress
import itertools
import json
import os
import re
import shutil
import socket
import socketserver
import ssl
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

import images
from authority import Authority
from control_plane import HOST, ROOT, ControlPlane, Json, run, until

GROUP = "gateway.networking.k8s.io"
CLASS, CONTROLLER, SYSTEM = "bellwether", "bellwether-gateway", "bellwether-system"
POOL = ipaddress.ip_network("198.51.100.0/24")
APIS = {"Deployment": "apps/v1", "EndpointSlice": "discovery.k8s.io/v1", "Lease": "coordination.k8s.io/v1",
        "BellwetherPolicy": "gateway.bellwether.dev/v1alpha1", "ClusterRole": "rbac.authorization.k8s.io/v1",
        "PodDisruptionBudget": "policy/v1", "ResourceQuota": "v1", "LimitRange": "v1",
        **dict.fromkeys(["Ingress", "IngressClass"], "networking.k8s.io/v1"),
        **dict.fromkeys(["Namespace", "Service", "Secret", "ConfigMap", "ServiceAccount", "Pod", "Event", "Node"], "v1")}


def manifest(kind: str, name: str, **fields: Any) -> Json:
    """`name` is NAMESPACE/NAME, or NAME for a kind without namespaces."""
    namespace, _, name = name.rpartition("/")
    metadata = {"name": name} | ({"namespace": namespace} if namespace else {})
    return {"apiVersion": APIS.get(kind, f"{GROUP}/v1"), "kind": kind, "metadata": metadata, **fields}


def name_of(item: Json) -> str:
    return f"{item['metadata'].get('namespace', '')}/{item['metadata']['name']}"


def path_of(kind: str, name: str) -> str:
    namespace, _, name = name.rpartition("/")
    api, word = APIS.get(kind, f"{GROUP}/v1"), kind.lower()
    plural = word[:-1] + "ies" if word.endswith("cy") else word + ("es" if word.endswith("s") else "s")
    parts = ["api" if api == "v1" else "apis", api, namespace and f"namespaces/{namespace}", plural, name]
    return "/" + "/".join(filter(None, parts))


def route(name: str, gateway: str, host: str, backend: str) -> Json:
    rules = [{"backendRefs": [{"name": backend, "port": 80}]}]
    return manifest("HTTPRoute", name, spec={"parentRefs": [{"name": gateway}], "hostnames": [host], "rules": rules})


def gateway(name: str, *listeners: Json, **spec: Any) -> Json:
    http = {"name": "http", "protocol": "HTTP", "port": 80}
    return manifest("Gateway", name, spec={"gatewayClassName": CLASS, "listeners": list(listeners) or [http], **spec})


def process_of(pod: Json) -> int:
    """Of its first container."""
    container = pod["status"]["containerStatuses"][0]["containerID"].rpartition("/")[2]
    return int(re.findall(rf"{container}\s+(\d+)", run("ctr -n k8s.io tasks list"))[0])


@dataclass
class Reply:
    status: int
    headers: http.client.HTTPMessage
    #: What a backend of `Lab.echo` has seen, or nothing.
    echo: Json
    certificate: str


def request(address: str, host: str = "any.test", path: str = "/", port: int = 80, tls: ssl.SSLContext | None = None,
            headers: dict[str, str] | None = None, method: str = "GET") -> Reply:
    with contextlib.closing(http.client.HTTPConnection(address, port, timeout=30)) as connection:
        connection.connect()
        certificate = ""
        if tls:
            connection.sock = tls.wrap_socket(connection.sock, server_hostname=host)
            certificate = ssl.DER_cert_to_PEM_cert(connection.sock.getpeercert(binary_form=True))
        connection.request(method, path, headers={"host": host, **(headers or {})})
        response = connection.getresponse()
        body = response.read()
        return Reply(response.status, response.headers, json.loads(body) if response.getheader("x-echo") else {}, certificate)


@contextlib.contextmanager
def load(address: str, host: str, port: int = 80, pause: float = 0.02) -> Iterator[collections.Counter[int | str]]:
    """Sends requests on new connections without retries, and counts statuses and errors."""
    results: collections.Counter[int | str] = collections.Counter()
    stop = threading.Event()

    def client() -> None:
        while not stop.wait(pause):
            try:
                results[request(address, host, port=port).status] += 1
            except (OSError, http.client.HTTPException) as error:
                results[type(error).__name__] += 1

    thread = threading.Thread(target=client)
    thread.start()
    try:
        yield results
    finally:
        stop.set()
        thread.join()


class Lab:
    def __init__(self, controller: Path, channel: str = "standard") -> None:
        self.api = ControlPlane()
        if not os.environ.get("GATEWAY_API_DATA"):
            sys.exit("set GATEWAY_API_DATA to a folder with `crd` and `conformance` of Gateway API; see tests/kubernetes/README.md")
        self.data = Path(os.environ["GATEWAY_API_DATA"]).resolve()
        self.controller = controller
        self.failed = 0
        self.authority = Authority()
        self.tls = ssl.create_default_context(cadata=self.authority.certificate)
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.seen: collections.Counter[tuple[str, str]] = collections.Counter()
        self.grpc_servers: list[grpc.Server] = []
        self.prepare_node(channel)
        os.chdir(self.api.folder)
        shutil.copytree(ROOT / "deploy", "deploy")
        threading.Thread(target=self.assign_addresses, daemon=True).start()

    def prepare_node(self, channel: str) -> None:
        with ThreadPoolExecutor() as pool:
            image = pool.submit(images.load_bellwether, self.api.folder / "bin/bellwether", images.GATEWAY, self.controller)
            self.create_definitions(channel)
            image.result()

    def create_definitions(self, channel: str) -> None:
        run("kubectl create " + " ".join(f"-f {file}" for file in self.data.glob(f"crd/{channel}/gateway.*.yaml")))
        run("kubectl wait --for condition=Established crd --all --timeout 180s")

    def install(self, options: str = "") -> None:
        run(f"helm upgrade --install {CONTROLLER} deploy/helm/bellwether-gateway -n {SYSTEM} --create-namespace --wait {options}")

    def assign_addresses(self) -> None:
        """Stands in for a load balancer. kube-proxy sends connections to these addresses on to the pods."""
        free = map(str, POOL.hosts())
        while True:
            with contextlib.suppress(OSError, http.client.HTTPException):
                for service in self.api.call("GET", "/api/v1/services?fieldSelector=spec.type=LoadBalancer")["items"]:
                    has = [entry["ip"] for entry in service["status"]["loadBalancer"].get("ingress", [])]
                    asked = service["spec"].get("loadBalancerIP")
                    wanted = ([asked] if ipaddress.ip_address(asked) in POOL else []) if asked else has or [next(free)]
                    if wanted != has:
                        status = {"loadBalancer": {"ingress": [{"ip": address} for address in wanted]}}
                        self.patch("Service", name_of(service), {"status": status}, "/status")
            time.sleep(0.5)

    def check(self, claim: str, holds: object, detail: object = "") -> None:
        print("ok     " if holds else "FAILED ", claim, *([] if holds else [detail]), flush=True)
        self.failed += not holds

    def soon(self, claim: str, holds: Callable[[], Any]) -> Any:
        """Ends the part if the claim does not come true."""
        found = until(claim, holds, 120)
        self.check(claim, True)
        return found

    def get(self, kind: str, name: str) -> Json:
        return self.api.call("GET", path_of(kind, name))

    def items(self, kind: str, namespace: str = "", selector: str = "") -> list[Json]:
        return self.api.call("GET", f"{path_of(kind, namespace + '/')}?labelSelector={selector}")["items"]

    def exists(self, kind: str, name: str) -> bool:
        with self.api.open("GET", path_of(kind, name)) as response:
            return response.status == 200

    def patch(self, kind: str, name: str, patch: Json, subresource: str = "") -> None:
        self.api.call("PATCH", path_of(kind, name) + subresource, patch)

    def apply(self, *items: Json) -> None:
        for item in items:
            if self.exists(item["kind"], name_of(item)):
                self.patch(item["kind"], name_of(item), item)
            else:
                self.api.call("POST", path_of(item["kind"], item["metadata"].get("namespace", "") + "/"), item)

    def delete(self, kind: str, name: str) -> None:
        self.api.call("DELETE", path_of(kind, name))

    def conditions(self, kind: str, name: str) -> set[str]:
        """All that are about the current generation, at any depth, as TYPE=STATUS and TYPE=STATUS/REASON."""
        item = self.get(kind, name)
        status = item.get("status", {})
        holders = [status, *(entry for key in ["parents", "ancestors", "listeners"] for entry in status.get(key) or [])]
        found = set()
        for holder in holders:
            prefix = f"{holder['name']}:" if "name" in holder else ""
            for condition in holder.get("conditions", []):
                if condition.get("observedGeneration") == item["metadata"]["generation"]:
                    short = prefix + "{type}={status}".format_map(condition)
                    found |= {short, f"{short}/{condition['reason']}"}
        return found

    def has(self, kind: str, name: str, *conditions: str) -> None:
        try:
            self.soon(f"{kind} {name}: {', '.join(conditions)}", lambda: self.conditions(kind, name) >= set(conditions))
        except RuntimeError as error:
            raise RuntimeError(f"{error}; its status is {self.get(kind, name).get('status')}") from None

    def address(self, name: str, port: int = 80) -> str:
        """Of a Gateway, when it is programmed and kube-proxy has followed."""
        self.has("Gateway", name, "Accepted=True", "Programmed=True")
        address = self.get("Gateway", name)["status"]["addresses"][0]["value"]
        until(f"{address}:{port}", lambda: socket.create_connection((address, port), 1).close() is None)
        return address

    def certificate(self, *hosts: str) -> dict[str, str]:
        """The entries of a Secret."""
        key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
        issuer = x509.load_pem_x509_certificate(self.authority.certificate.encode()).subject
        day = datetime.timedelta(days=1)
        certificate = (
            x509.CertificateBuilder(issuer, x509.Name.from_rfc4514_string("CN=server"), key.public_key(), x509.random_serial_number())
            .not_valid_before(now - day).not_valid_after(now + 90 * day)
            .add_extension(x509.SubjectAlternativeName(list(map(x509.DNSName, hosts))), critical=False)
            .sign(self.authority.key, SHA256())
        )
        return {"tls.crt": certificate.public_bytes(Encoding.PEM).decode(),
                "tls.key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()}

    def secret(self, name: str, *hosts: str) -> str:
        """Returns its new certificate."""
        entries = self.certificate(*hosts)
        self.apply(manifest("Secret", name, type="kubernetes.io/tls", stringData=entries))
        return entries["tls.crt"]

    def echo(self, backend: str, tls_host: str = "", address: tuple[str, int] = (HOST, 0)) -> int:
        """Starts a server on the node that answers with its name and the request. Returns its port."""
        seen = self.seen

        class Echo(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"
            wbufsize = -1

            def do_GET(self) -> None:
                seen[backend, self.path] += 1
                headers = {name.lower(): ",".join(self.headers.get_all(name, [])) for name in self.headers}
                body = json.dumps({"backend": backend, "path": self.path, "headers": headers}).encode()
                self.send_response_only(200)
                self.send_header("x-echo", "1")
                self.send_header("content-length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)

        server = socketserver.ThreadingTCPServer(address, Echo)
        server.daemon_threads = True
        server.socket.listen(128)
        server.handle_error = lambda *_: None
        if tls_host:
            Path("echo.pem").write_text("".join(self.certificate(tls_host).values()))
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain("echo.pem")
            server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, args=[60], daemon=True).start()
        return server.server_address[1]

    def grpc_echo(self, backend: str) -> int:
        class EveryMethod(grpc.GenericRpcHandler):
            def service(self, _: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
                return grpc.unary_unary_rpc_method_handler(lambda *_: backend.encode())

        server = grpc.server(ThreadPoolExecutor(2), [EveryMethod()])
        port = server.add_insecure_port(f"{HOST}:0")
        server.start()
        self.grpc_servers.append(server)
        return port

    def endpoints(self, service: str, ports: dict[str, int], addresses: dict[str, str] | None = None) -> None:
        """For a Service without a selector. `addresses` are by the name of a pod."""
        namespace = service.partition("/")[0]
        endpoints = [{"addresses": [address], "conditions": {"ready": True},
                      "targetRef": {"kind": "Pod", "namespace": namespace, "name": pod}}
                     for pod, address in (addresses or {"echo": HOST}).items()]
        item = manifest("EndpointSlice", service, addressType="IPv4", endpoints=endpoints,
                        ports=[{"name": name, "port": port} for name, port in ports.items()])
        item["metadata"]["labels"] = {"kubernetes.io/service-name": item["metadata"]["name"]}
        self.apply(item)

    def backend(self, service: str) -> None:
        self.apply(manifest("Service", service, spec={"ports": [{"port": 80}]}))
        self.endpoints(service, {"": self.echo(service.partition("/")[2])})

    def pods(self, gateway: str) -> list[Json]:
        namespace, _, name = gateway.partition("/")
        return self.items("Pod", namespace, f"{GROUP}/gateway-name={name}")

    def ask_controller(self, release: str, address: str, path: str, poll: Json, token: str) -> tuple[int, str]:
        """As a pod does."""
        authority = base64.b64decode(self.get("Secret", f"{SYSTEM}/{release}")["data"]["ca.crt"]).decode()
        tls = ssl.create_default_context(cadata=authority)
        tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with contextlib.closing(http.client.HTTPConnection(address, 8443, timeout=30)) as connection:
            connection.connect()
            connection.sock = tls.wrap_socket(connection.sock, server_hostname="bellwether-gateway")
            connection.request("POST", path, json.dumps(poll), {"authorization": f"Bearer {token}"} if token else {})
            response = connection.getresponse()
            return response.status, response.read().decode()

    def controller_logs(self) -> str:
        return "".join(log.read_text() for log in Path("/var/log/pods").glob(f"{SYSTEM}_*/*/*.log"))

    def keep_logs(self) -> None:
        for log in itertools.chain(*(Path("/var/log/pods").glob(f"*bellwether*/{name}/*.log") for name in ["controller", "f*", "bell*"])):
            shutil.copy(log, "-".join(log.parts[-3:]))
