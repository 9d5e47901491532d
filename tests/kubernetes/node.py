"""A stand-in for scheduler and kubelet.

Containers are local programs in a network namespace per pod, with the arguments, variables, volumes, probes and order that the
manifest gives them. Images, users, limits and restarts are not imitated.
"""

import base64
import contextlib
import http.client
import shlex
import subprocess
import sys
import threading
import time
from pathlib import Path

from control_plane import HOST, NAMESPACE, PORT, ControlPlane, Json, get, run, start, until

OBJECTS = f"/api/v1/namespaces/{NAMESPACE}"
ZONES = ["east", "west"]


def run_pods(api: ControlPlane, binary: str) -> None:
    for zone in ZONES:
        api.call("POST", "/api/v1/nodes", {"metadata": {"name": f"node-{zone}", "labels": {"topology.kubernetes.io/zone": zone}}})
    pods: dict[str, Pod] = {}
    while True:
        with contextlib.suppress(OSError, http.client.HTTPException):
            for pod in api.call("GET", f"{OBJECTS}/pods")["items"]:
                name = pod["metadata"]["name"]
                if name not in pods:
                    pods[name] = Pod(api, binary, name, len(pods) + 2)
                    threading.Thread(target=pods[name].live, daemon=True).start()
                if "deletionTimestamp" in pod["metadata"]:
                    pods[name].deleted.set()
        time.sleep(0.5)


class Pod:
    def __init__(self, api: ControlPlane, binary: str, name: str, number: int) -> None:
        self.api, self.binary, self.name, self.number = api, binary, name, number
        self.path, self.ip = f"{OBJECTS}/pods/{name}", f"10.244.0.{number}"
        self.deleted = threading.Event()

    def live(self) -> None:
        node = f"node-{ZONES[self.number % len(ZONES)]}"
        self.api.call("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"kind": "Node", "name": node}})
        pod = self.api.call("GET", self.path)
        spec, link = pod["spec"], f"pod{self.number}"
        run("ip -batch -", f"netns add {link}\nlink add {link} type veth peer eth0 netns {link}\nlink set {link} master pods up\n")
        run(f"ip -n {link} -batch -", f"link set lo up\naddr add {self.ip}/24 dev eth0\nlink set eth0 up\n")
        for volume in spec["volumes"]:
            folder = Path(self.name, volume["name"])
            folder.mkdir(parents=True)
            for file, text in self.files(volume, spec["serviceAccountName"]).items():
                (folder / file).write_text(text)
        self.report("False")
        containers = [(each, self.start(each, pod["metadata"]["labels"])) for each in spec.get("initContainers", []) + spec["containers"]]
        self.report("True")
        self.deleted.wait()
        for container, process in reversed(containers):
            time.sleep(container.get("lifecycle", {}).get("preStop", {}).get("sleep", {}).get("seconds", 0))
            process.terminate()
            process.wait()
        self.report("False")
        run(f"ip link delete {link}")
        self.api.call("DELETE", f"{self.path}?gracePeriodSeconds=0")

    def files(self, source: Json, account: str) -> dict[str, str]:
        match source:
            case {"configMap": {"name": name}}:
                return until(name, lambda: self.api.call("GET", f"{OBJECTS}/configmaps/{name}"))["data"]
            case {"secret": {"secretName": name} | {"name": name}}:
                data = self.api.call("GET", f"{OBJECTS}/secrets/{name}")["data"]
                return {file: base64.b64decode(text).decode() for file, text in data.items()}
            case {"projected": {"sources": parts}}:
                return {file: text for part in parts or [] for file, text in self.files(part, account).items()}
            case {"serviceAccountToken": {"path": file}}:
                return {file: self.api.token_of(account)}
            case {"downwardAPI": {"items": [{"path": "namespace"}]}}:
                return {"namespace": NAMESPACE}
        raise ValueError(f"unknown volume {source}")

    def start(self, container: Json, labels: dict[str, str]) -> subprocess.Popen[bytes]:
        steps = [f"hostname {self.name}", "mount -n -t tmpfs none /run", "mount -n -t tmpfs none /etc"]
        for mount in container["volumeMounts"]:
            steps += [f"mkdir -p {mount['mountPath']}", f"mount -n --bind {self.name}/{mount['name']} {mount['mountPath']}"]
        variables = [f"KUBERNETES_SERVICE_HOST={HOST}", f"KUBERNETES_SERVICE_PORT={PORT}"]
        for variable in container.get("env", []):
            value = variable.get("value") or labels.get(variable["valueFrom"]["fieldRef"]["fieldPath"].split("'")[1], "")
            variables.append(f"{variable['name']}={value}")
        command = [sys.executable if word == "python3" else word for word in container.get("command", [self.binary])]
        script = " && ".join([*steps, shlex.join(["exec", "env", *variables, *command, *container.get("args", [])])])
        inside = f"nsenter --net=/run/netns/pod{self.number} unshare --mount --uts"
        process = start(f"{self.name}.{container['name']}", f"{inside} sh -c {shlex.quote(script)}")
        if probe := container.get("startupProbe", container.get("readinessProbe", {})).get("httpGet"):
            until(f"the probe of {self.name}", lambda: get(f"{self.ip}:{probe['port']}", probe["path"])[0] == 200)
        return process

    def report(self, ready: str) -> None:
        addresses = [{"ip": self.ip}, {"ip": f"fd00:244::{self.number}"}]
        status = {"phase": "Running", "podIP": self.ip, "podIPs": addresses, "conditions": [{"type": "Ready", "status": ready}]}
        self.api.call("PATCH", f"{self.path}/status", {"status": status})
