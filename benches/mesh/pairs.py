"""A calling pod and a serving pod, as two network namespaces: without sidecars, with those of the mesh, and with Envoys."""

import json
import subprocess
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import load
from namespaces import Namespace, run
from process import Process

Json = dict[str, Any]
ROOT = Path(__file__).resolve().parents[2]
CALLER, SERVER, SERVICE = "10.244.0.2", "10.244.0.3", "10.96.0.10"
#: The name decides how a port of the Service is treated. The pod has the same numbers.
PORTS = {"http": 8080, "grpc": 9000, "tcp": 5432}
API_PORT = 8001
TURN = "300ms"
#: The sidecars run as root, whose connections are not captured.
AS_APPLICATION = ["setpriv", "--reuid=1000", "--regid=1000", "--clear-groups"]


def spiffe_id(account: str) -> str:
    return f"spiffe://cluster.local/ns/shop/sa/{account}"


def prepare(folder: Path) -> None:
    """Writes the certificates, and the files of the servers."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "90"]
    for name in ["ca", "caller", "server"]:
        issued = ["-CA", f"{folder}/ca.crt", "-CAkey", f"{folder}/ca.key", "-addext", "basicConstraints=CA:FALSE",
                  "-addext", f"subjectAltName=URI:{spiffe_id(name)}"]
        files = ["-keyout", f"{folder}/{name}.key", "-out", f"{folder}/{name}.crt"]
        run("openssl", "req", "-x509", *key, "-subj", f"/O={name}", *files, *(issued if name != "ca" else []))
    (folder / "load").mkdir()
    (folder / "load").chmod(0o777)
    (folder / "request").write_bytes(load.grpc_message(37))
    (folder / "call.grpc").write_bytes(load.grpc_message(100))
    (folder / "types").write_text("application/grpc grpc\n")
    temporary = " ".join(f"{kind}_temp_path {folder}/{kind};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    (folder / "nginx.conf").write_text(f"""daemon off; master_process off; pid {folder}/pid; error_log stderr crit; events {{}}
http {{ access_log off; keepalive_requests 1000000000; {temporary}
  server {{ listen {PORTS["http"]}; listen {PORTS["tcp"]}; return 200 "{"x" * 1024}"; }} }}
""")


class Direct:
    name = "direct"
    #: What the application calls.
    address = SERVER

    def __init__(self, folder: Path, application_core: str) -> None:
        self.folder = folder
        self.sidecars: list[Process] = []
        log = folder / "servers.log"
        self.pods = {"caller": Namespace(log), "server": Namespace(log)}
        caller, server = self.pods.values()
        run("ip", "link", "add", "eth0", "netns", str(caller.pid), "type", "veth", "peer", "eth0", "netns", str(server.pid))
        for pod, address in [(caller, CALLER), (server, SERVER)]:
            for command in [f"address add {address}/24 dev eth0", "link set eth0 up", "route add default dev eth0"]:
                run(*pod.inside, "ip", *command.split())
        Process([*server.inside, "nginx", "-p", str(folder), "-c", f"{folder}/nginx.conf"], log, application_core)
        grpc = ["--no-tls", f"--htdocs={folder}", f"--mime-types-file={folder}/types", "--no-content-length", "--trailer=grpc-status: 0"]
        Process([*server.inside, "nghttpd", *grpc, str(PORTS["grpc"])], log, application_core)

    def request(self, port: str, connections: int, core: str) -> list[int]:
        """The times of the requests of one turn, in microseconds. All must succeed."""
        # Not beside the files that the sidecars watch, where each line would wake them.
        times = self.folder / "load" / "times"
        times.unlink(missing_ok=True)
        kind = ["-d", f"{self.folder}/request", *(f"-H{header}" for header in load.GRPC)] if port == "grpc" else ["--h1"]
        url = f"http://{self.address}:{PORTS[port]}/call.grpc"
        command = [*self.pods["caller"].inside, "taskset", "-c", core, *AS_APPLICATION, "h2load", f"-c{connections}", f"-D{TURN}", *kind]
        said = subprocess.run([*command, f"--log-file={times}", url], capture_output=True, text=True, timeout=60, check=True).stdout
        rows = [line.split("\t") for line in times.read_text().splitlines()]
        if len(rows) < 2 or any(status != "200" for _, status, _ in rows) or " 0 failed, 0 errored" not in said:
            raise RuntimeError("\n".join([f"{self.name}: requests to {url} fail", said, *(each.said() for each in self.sidecars)]))
        return [int(duration) for _, _, duration in rows]

    def wait_until_serving(self, core: str) -> None:
        end = time.monotonic() + 30
        for port in PORTS:
            while True:
                try:
                    self.request(port, 16, core)
                    break
                except RuntimeError:
                    if time.monotonic() > end:
                        raise
                    time.sleep(0.5)


class Captured(Direct):
    """Both kinds of sidecar get their connections from the same rules."""

    address = SERVICE

    def start(self, bellwether: str, executable: str, core: str) -> None:
        for account, pod in self.pods.items():
            run(*pod.inside, bellwether, "capture", "install", "--inbound", "15006", "--outbound", "15001", "--except-user", "0")
            file = self.folder / f"{self.name}-{account}.yaml"
            self.sidecars.append(Process([*pod.inside, *self.command(executable, account, file)], file.with_suffix(".log"), core))

    def command(self, executable: str, account: str, file: Path) -> list[str]:
        raise NotImplementedError


class Mesh(Captured):
    name = "Bellwether"

    def command(self, executable: str, account: str, file: Path) -> list[str]:
        api = ThreadingHTTPServer(("127.0.0.1", API_PORT), ApiServer, bind_and_activate=False)
        api.socket = self.pods[account].socket()
        api.socket.bind(api.server_address)
        api.server_activate()
        threading.Thread(target=api.serve_forever, daemon=True).start()
        shared = (ROOT / "deploy/kubernetes/mesh/bellwether.yaml").read_text()
        shared = shared.replace("/var/run/bellwether/tls", f"{self.folder}/{account}").replace("/var/run/bellwether", str(self.folder))
        file.write_text(shared.replace("permissive", f'{{ mode: strict, namespace: shop, server: "http://127.0.0.1:{API_PORT}" }}'))
        return ["env", "BELLWETHER_PROBES=", f"BELLWETHER_WORKLOAD=shop/{account}", executable, "run", "-c", str(file)]


class ApiServer(BaseHTTPRequestHandler):
    """Knows one Service with one pod, and never has news."""

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        named = {"name": "server", "namespace": "shop", "uid": "1", "resourceVersion": "1"}
        ports = [{"name": name, "port": number, "protocol": "TCP"} for name, number in PORTS.items()]
        pod = {"metadata": named | {"labels": {"bellwether/mesh": "true"}}, "status": {"podIP": SERVER},
               "spec": {"serviceAccountName": "server", "initContainers": [{"name": "bellwether"}]}}
        endpoint = {"addresses": [SERVER], "conditions": {"ready": True}, "targetRef": named | {"kind": "Pod"}}
        item = {
            "services": {"metadata": named, "spec": {"clusterIPs": [SERVICE], "ports": ports}},
            "endpointslices": {"metadata": named | {"labels": {"kubernetes.io/service-name": "server"}}, "addressType": "IPv4",
                               "ports": ports, "endpoints": [endpoint]},
            "pods": pod,
        }.get(url.path.split("/")[-1])
        self.send_response_only(200)
        self.send_header("content-type", "application/json")
        self.end_headers()
        if "watch=" in url.query:
            self.rfile.read()
        else:
            self.wfile.write(json.dumps({"metadata": {"resourceVersion": "1"}, "items": [item]} if item else pod).encode())


def typed(name: str, kind: str, **settings: object) -> Json:
    return {"name": f"envoy.{name}", "typed_config": {"@type": f"type.googleapis.com/envoy.extensions.{kind}", **settings}}


class Envoys(Captured):
    """The least that does the same job: fixed endpoints, the peer's identity checked and passed on, retries and ejection."""

    name = "Envoy"

    def command(self, executable: str, account: str, file: Path) -> list[str]:
        calls = account == "caller"
        listener = {
            "address": {"socket_address": {"address": "0.0.0.0", "port_value": 15001 if calls else 15006}},
            "listener_filters": [typed("filters.listener.original_dst", "filters.listener.original_dst.v3.OriginalDst")],
            "filter_chains": [{"filter_chain_match": {"destination_port": number}, "filters": [self.filter(port, calls)],
                               **({} if calls else self.tls(account))} for port, number in PORTS.items()],
        }
        clusters = [self.cluster(port) | (self.tls(account) | {"outlier_detection": {}} if calls else {}) for port in PORTS]
        file.write_text(json.dumps({"static_resources": {"listeners": [listener], "clusters": clusters}}, indent=1))
        return [executable, "-c", str(file), "--log-level", "error", "--concurrency", "1", "--disable-hot-restart"]

    def filter(self, port: str, calls: bool) -> Json:
        if port == "tcp":
            return typed("filters.network.tcp_proxy", "filters.network.tcp_proxy.v3.TcpProxy", stat_prefix=port, cluster=port)
        retry = {"retry_policy": {"retry_on": "connect-failure,refused-stream,reset,gateway-error"}} if calls else {}
        host = {"name": "all", "domains": ["*"], "routes": [{"match": {"prefix": "/"}, "route": {"cluster": port, **retry}}]}
        identity = {} if calls else {"forward_client_cert_details": "SANITIZE_SET", "set_current_client_cert_details": {"uri": True}}
        return typed("filters.network.http_connection_manager", "filters.network.http_connection_manager.v3.HttpConnectionManager",
                     stat_prefix=port, route_config={"virtual_hosts": [host]}, **identity,
                     http_filters=[typed("filters.http.router", "filters.http.router.v3.Router")])

    def cluster(self, port: str) -> Json:
        endpoint = {"endpoint": {"address": {"socket_address": {"address": SERVER, "port_value": PORTS[port]}}}}
        cluster = {
            "name": port,
            "lb_policy": "LEAST_REQUEST",
            "load_assignment": {"cluster_name": port, "endpoints": [{"lb_endpoints": [endpoint]}]},
        }
        if port == "grpc":
            http2 = typed("", "upstreams.http.v3.HttpProtocolOptions", explicit_http_config={"http2_protocol_options": {}})
            cluster["typed_extension_protocol_options"] = {"envoy.extensions.upstreams.http.v3.HttpProtocolOptions": http2["typed_config"]}
        return cluster

    def tls(self, account: str) -> Json:
        def file(name: str) -> Json:
            return {"filename": str(self.folder / name)}

        peer, side, more = (
            ("server", "Upstream", {}) if account == "caller" else ("caller", "Downstream", {"require_client_certificate": True})
        )
        common = {
            "tls_params": {"tls_minimum_protocol_version": "TLSv1_3", "tls_maximum_protocol_version": "TLSv1_3"},
            "tls_certificates": [{"certificate_chain": file(f"{account}.crt"), "private_key": file(f"{account}.key")}],
            "validation_context": {"trusted_ca": file("ca.crt"),
                                   "match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {"exact": spiffe_id(peer)}}]},
        }
        return {
            "transport_socket": typed(
                "transport_sockets.tls", f"transport_sockets.tls.v3.{side}TlsContext", common_tls_context=common, **more
            )
        }
