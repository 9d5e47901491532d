"""etcd, kube-apiserver and kube-controller-manager. They run in a private network namespace, so their addresses are fixed."""

import http.client
import json
import os
import secrets
import shlex
import ssl
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

HOST, PORT = "10.244.0.1", 6443
SERVER = f"https://{HOST}:{PORT}"
NAMESPACE = "bellwether-example"
Json = dict[str, Any]


def run(command: str, stdin: str = "") -> str:
    done = subprocess.run(shlex.split(command), input=stdin, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode:
        raise RuntimeError(f"{command}: {done.stdout}{done.stderr}")
    return done.stdout


def start(name: str, command: str) -> subprocess.Popen[bytes]:
    """Starts a program with its output in NAME.log. It ends with the PID namespace at the latest."""
    with open(f"{name}.log", "ab") as log:
        return subprocess.Popen(shlex.split(command), stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def until(what: str, holds: Callable[[], Any], patience: float = 180) -> Any:
    end = time.monotonic() + patience
    while time.monotonic() < end:
        try:
            if found := holds():
                return found
        except (OSError, http.client.HTTPException):
            pass
        time.sleep(0.3)
    raise RuntimeError(f"waited {patience} s for {what}")


def get(address: str, path: str = "/") -> tuple[int, str]:
    connection = http.client.HTTPConnection(address, timeout=10)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


class ControlPlane:
    """Keeps its files in the current directory."""

    def __init__(self) -> None:
        run("ip -batch -", f"link add pods address 02:00:00:00:00:01 type bridge\naddr add {HOST}/24 dev pods\nlink set pods up\n")
        run(f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:{HOST} -keyout api.key -out api.crt")
        self.token, self.tls = secrets.token_hex(), ssl.create_default_context(cafile="api.crt")
        Path("tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        Path("kubeconfig").write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "lab",
            "clusters": [{"name": "lab", "cluster": {"server": SERVER, "certificate-authority": "api.crt"}}],
            "users": [{"name": "lab", "user": {"token": self.token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab", "namespace": NAMESPACE}}],
        }))
        os.environ["KUBECONFIG"] = str(Path("kubeconfig").resolve())
        start("etcd", "etcd --data-dir etcd")
        self.start_server()
        # Small slices, so that three pods need several.
        start("controllers", """kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0
            --controllers deployment,replicaset,endpointslice,serviceaccount,root-ca-cert-publisher,garbagecollector
            --root-ca-file api.crt --max-endpoints-per-slice 2""")

    def start_server(self) -> None:
        self.server = start("api", f"""kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address {HOST}
            --advertise-address {HOST} --secure-port {PORT} --tls-cert-file api.crt --tls-private-key-file api.key
            --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24,fd00:96::/112
            --service-account-issuer {SERVER} --service-account-key-file api.key --service-account-signing-key-file api.key
            --feature-gates PodTopologyLabelsAdmission=true""")
        until("the API server", lambda: self.open("GET", "/readyz").status == 200)

    def open(self, method: str, path: str, body: Json | None = None, token: str = "") -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(HOST, PORT, context=self.tls, timeout=300)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"authorization": f"Bearer {token or self.token}", "content-type": kind, "connection": "close"}
        connection.request(method, path, body and json.dumps(body), headers)
        return connection.getresponse()

    def call(self, method: str, path: str, body: Json | None = None) -> Json:
        with self.open(method, path, body) as response:
            if response.status >= 300:
                raise OSError(f"{method} {path}: {response.read().decode()}")
            return json.load(response)

    def token_of(self, account: str) -> str:
        return self.call("POST", f"/api/v1/namespaces/{NAMESPACE}/serviceaccounts/{account}/token", {"spec": {}})["status"]["token"]
