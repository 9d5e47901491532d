"""What the drills of the mesh with a controller share: the release, pods to call from, and checks that wait."""

import argparse
import contextlib
import functools
import http.client
import json
import os
import re
import shutil
import socket
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import images
from control_plane import Json, attempt, run, until
from gateway_lab import SYSTEM, Lab, Reply, manifest, name_of, request
from shop import KEPT_LOGS, LABEL, PROGRAMS, Load, Workloads, container, is_ready, keep_logs, process, statuses, template

RELEASE = "bellwether"
CHART_FOLDER = "deploy/helm/bellwether-gateway"
CHART = f"{RELEASE} {CHART_FOLDER} -n {SYSTEM}"
INSTALL = f"helm install {CHART} --create-namespace --set mesh.enabled=true"
ECHO = f"{PROGRAMS}/conda/bin/python3 /shared/echo.py"
UNMESHED = {"bellwether/mesh": "false"}
STRICT = {"bellwether/mode": "strict"}
HTTP = {"name": "http", "port": 80, "targetPort": 8080}
RESET = "reset"


def pod(name: str, command: str = f"exec {ECHO} serve", labels: Json | None = None, **spec: Any) -> Json:
    """NAMESPACE/APP, or NAMESPACE/APP-NUMBER."""
    item = manifest("Pod", name, spec=template("default", container("app", command), False, terminationGracePeriodSeconds=1)["spec"] | spec)
    item["metadata"]["labels"] = {"app": re.sub(r"-\d+$", "", item["metadata"]["name"]), **(labels or {})}
    return item


def service(name: str, app: str, *ports: Json, **spec: Any) -> Json:
    return manifest("Service", name, spec={"selector": {"app": app}, "ports": list(ports) or [HTTP], **spec})


def reference(service: str) -> Json:
    return {"group": "", "kind": "Service", "name": service}


def policy(name: str, target: Json, **spec: Any) -> Json:
    return manifest("BellwetherPolicy", name, spec={"targetRefs": [target], **spec})


def caller_of(reply: Reply) -> str:
    """NAMESPACE/ACCOUNT as the server was told, or `plain`, or the status if the server has not answered."""
    found = re.search(r"cluster\.local/ns/([\w-]+)/sa/([\w-]+)", json.dumps(reply.echo))
    return "/".join(found.groups()) if found else "plain" if reply.echo else str(reply.status)


def outcome(probe: Callable[[], Any]) -> Any:
    try:
        return probe()
    except (ConnectionResetError, BrokenPipeError):
        return RESET
    except (OSError, RuntimeError, http.client.HTTPException) as error:
        return repr(error)


class Running:
    """A pod. The test calls from its network, which is captured like a call of the application and starts no process."""

    def __init__(self, lab: Lab, item: Json) -> None:
        self.lab = lab
        self.item = item
        self.namespace, self.name = name_of(item).split("/")
        self.address = item["status"]["podIP"]
        self.process = process(item, "app")
        #: Of its sidecar.
        self.folder = Path(f"/var/lib/kubelet/pods/{item['metadata']['uid']}/volumes/kubernetes.io~empty-dir/bellwether-mesh")

    @contextlib.contextmanager
    def network(self) -> Iterator[None]:
        with open("/proc/thread-self/ns/net") as own, open(f"/proc/{self.process}/ns/net") as theirs:
            os.setns(theirs)
            try:
                yield
            finally:
                os.setns(own)

    def resolve(self, host: str) -> str:
        if host[0].isdigit() or ":" in host:
            return host
        name, namespace, *_ = *host.split("."), self.namespace
        return self.lab.get("Service", f"{namespace}/{name}")["spec"]["clusterIP"]

    def request(self, host: str, path: str = "/", port: int = 80, **more: Any) -> Reply:
        address = self.resolve(host)
        with self.network():
            return request(address, f"[{host}]" if ":" in host else host, path, port, **more)

    def seen_as(self, host: str, path: str = "/", port: int = 80, **more: Any) -> str:
        return outcome(lambda: caller_of(self.request(host, path, port, **more)))

    def connect(self, host: str, port: int) -> socket.socket:
        address = self.resolve(host)
        with self.network():
            return socket.create_connection((address, port), 30)

    def greeting(self, host: str, port: int) -> str:
        with self.connect(host, port) as connection:
            return connection.recv(1000).decode(errors="replace")

    def execute(self, command: str, inside: str = "app") -> str:
        return run(f"kubectl -n {self.namespace} exec {self.name} -c {inside} -- {command}")

    def log(self) -> str:
        return run(f"kubectl -n {self.namespace} logs {self.name} -c app")

    def sidecar_has(self, text: str) -> bool:
        return bool(attempt(f"grep -rsl {text} {self.folder}")[1])


class MeshLab(Lab):
    def __init__(self, options: argparse.Namespace, shop: Workloads) -> None:
        super().__init__(Path(shutil.which("bellwether-gateway") or sys.exit("start the node with --controller")))
        self.options = options
        self.shop = shop
        #: The one that is installed.
        self.chart = CHART_FOLDER
        #: Is closed after each part.
        self.undo = contextlib.ExitStack()
        threading.Thread(target=keep_logs, daemon=True).start()

    def prepare_node(self, channel: str) -> None:
        """The node has the image, and the mesh must start without the definitions of Gateway API."""

    def run(self, *parts: Callable[["MeshLab"], None]) -> int:
        began = time.monotonic()
        for part in parts:
            print(f"--- {part.__name__} ({time.monotonic() - began:.0f} s)", flush=True)
            with self.reporting(f"{part.__name__} runs to its end"):
                part(self)
            with self.reporting(f"{part.__name__} is undone"):
                self.undo.close()
        shutil.copytree(KEPT_LOGS, self.api.folder / "pods")
        print(f"{self.failed} failed ({time.monotonic() - began:.0f} s)")
        return int(self.failed > 0)

    @contextlib.contextmanager
    def reporting(self, claim: str) -> Iterator[None]:
        try:
            yield
        except Exception:  # noqa: BLE001 -- the other parts must run, whatever has ended this one
            self.check(claim, False, traceback.format_exc() + attempt("kubectl get pods --all-namespaces")[1])

    def install_mesh(self) -> None:
        image = ""
        if old := getattr(self.options, "old", None):
            executables, source = old
            images.load_bellwether(executables / "bellwether", f"{images.GATEWAY}-old", executables / "bellwether-gateway")
            image = f" --set image={images.GATEWAY}-old"
            self.chart = str(source / CHART_FOLDER)
        run(INSTALL.replace(CHART_FOLDER, self.chart) + image)

    def need_gateway_api(self) -> None:
        if not self.exists("GatewayClass", "bellwether"):
            self.create_definitions("standard")
            until("Helm to see them", lambda: self.upgrade() or self.exists("GatewayClass", "bellwether"))

    def upgrade(self, options: str = "") -> None:
        run(f"helm upgrade {RELEASE} {self.chart} -n {SYSTEM} --reuse-values --wait {options}")
        until("the end of former controllers", lambda: len(self.items("Pod", SYSTEM)) == 2)

    def equal(self, claim: str, seen: object, expected: object) -> None:
        self.check(claim, seen == expected, f"-- {seen!r} in place of {expected!r}")

    def becomes(self, claim: str, probe: Callable[[], Any], expected: object = True) -> None:
        """Unlike `soon`, shows what was seen last, and lets the part go on."""
        seen = []
        with contextlib.suppress(RuntimeError):
            until(claim, lambda: seen.append(outcome(probe)) or seen[-1] == expected, self.options.patience)
        self.equal(claim, seen[-1], expected)

    def check_load(self, claim: str, load: Load) -> None:
        calls, failures = load.take()
        self.check(f"{claim}: none of {calls} calls fails", not failures, "\n".join(failures))

    def namespace(self, name: str, meshed: bool = True) -> None:
        """A meshed one is strict."""
        item = manifest("Namespace", name)
        item["metadata"] |= {"labels": LABEL, "annotations": STRICT} if meshed else {}
        self.apply(item)
        until("its account", lambda: self.exists("ServiceAccount", f"{name}/default"))

    def add(self, *items: Json) -> None:
        """For the rest of this part."""
        for item in items:
            self.apply(item)
            self.undo.callback(self.remove, item)

    def remove(self, item: Json) -> None:
        with contextlib.suppress(OSError):
            self.delete(item["kind"], name_of(item))

    def start(self, *pods: Json) -> list[Running]:
        self.add(*pods)
        return [self.ready(name_of(item)) for item in pods]

    def ready(self, name: str) -> Running:
        until(f"the pod {name}", lambda: is_ready(self.get("Pod", name)), self.options.patience)
        return Running(self, self.get("Pod", name))

    def app(self, name: str) -> Running:
        """A pod of a Deployment of the shop."""
        return self.ready(name_of(self.shop.pod(name)))

    @functools.cached_property
    def visitor(self) -> Running:
        """A meshed pod in another namespace than the shop's."""
        self.namespace("other")
        self.apply(pod("other/visitor"))
        return self.ready("other/visitor")

    def restarts(self) -> dict[str, int]:
        return {name_of(item): statuses(item)["bellwether"]["restartCount"] for item in self.shop.sidecars()}

    def edges(self, namespace: str = "shop") -> Json:
        return json.loads(run(f"bellwether-gateway edges -n {namespace} --json"))

    def admit(self, item: Json) -> tuple[bool, str]:
        """What the API server would make of an object."""
        return attempt("kubectl apply --dry-run=server -o json -f -", json.dumps(item))

    @contextlib.contextmanager
    def without_checks(self) -> Iterator[None]:
        """As when a backup is restored before the webhook."""
        path = f"/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/{RELEASE}.{SYSTEM}"
        self.api.call("PATCH", path, {"webhooks": []})
        try:
            yield
        finally:
            self.upgrade()
            until("the webhooks", lambda: all(each["clientConfig"].get("caBundle") for each in self.api.call("GET", path)["webhooks"]))
