#!/usr/bin/env python3
"""Sidecars by address, the Kustomize components, the chart and discovery on a real node: `node.py try.py`. See README.md."""

import argparse
import collections
import contextlib
import http.client
import json
import os
import re
import shutil
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import yaml

from control_plane import ROOT, SERVER, ControlPlane, Json, get, run, start, until
from node import ZONE

RECORDED = ROOT / "tests/kubernetes/recorded"
NAMESPACE = "bellwether-example"
OBJECTS = f"/api/v1/namespaces/{NAMESPACE}"
SLICES = f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"
ORDERS = f"{SLICES}?labelSelector=kubernetes.io/service-name%3Dorders"
EXAMPLE = "deploy/kubernetes/example"
WEB, ADMIN = "127.0.0.1:8080", "127.0.0.1:9900"
RATE, CONNECTIONS = 300, 30


@contextlib.contextmanager
def load(results: collections.Counter[str]) -> Iterator[None]:
    """Sends requests on a fixed schedule, and counts `ok` or the kind of failure."""
    stop, lock, began = threading.Event(), threading.Lock(), time.monotonic()

    def client(due: float) -> None:
        connection = http.client.HTTPConnection(WEB, timeout=30)
        while not stop.wait(due - time.monotonic()):
            due += CONNECTIONS / RATE
            try:
                connection.request("GET", "/")
                response = connection.getresponse()
                body = response.read().decode()
                result = "ok" if response.status == 200 else f"{response.status} {response.getheader('x-bellwether-rejected', body)}"
            except (OSError, http.client.HTTPException) as error:
                result = type(error).__name__
                connection.close()
            with lock:
                results[result] += 1
        connection.close()

    clients = [threading.Thread(target=client, args=[began + index / RATE], daemon=True) for index in range(CONNECTIONS)]
    for each in clients:
        each.start()
    yield
    stop.set()
    for each in clients:
        each.join()
    print(f"        {dict(results)}, {results.total() / (time.monotonic() - began):.0f} requests/s", flush=True)


def members() -> list[Json]:
    return json.loads(get(ADMIN, "/api/v1/clusters/orders/endpoints")[1])["endpoints"]


def logged(pattern: str) -> re.Match[str]:
    return until(f"`{pattern}` in proxy.log", lambda: re.search(pattern, Path("proxy.log").read_text()))


def responses_of_shop() -> list[str]:
    return run("kubectl logs deployment/shop -c app").splitlines()


def own_slice(name: str, service: str, endpoints: list[Json]) -> Json:
    return {"metadata": {"name": name, "labels": {"kubernetes.io/service-name": service}},
            "addressType": "IPv4", "ports": [{"name": "mesh", "port": 8443}], "endpoints": endpoints}


class Trial:
    def __init__(self) -> None:
        self.api, self.failed = ControlPlane(), 0
        self.recorded: dict[str, bytes] = {}
        os.chdir(self.api.folder)
        shutil.copytree(ROOT / "deploy", "deploy")
        run(f"kubectl config set-context --current --namespace {NAMESPACE}")

    def check(self, claim: str, holds: object) -> None:
        print("ok     " if holds else "FAILED ", claim, flush=True)
        self.failed += not holds

    def pods(self, selector: str = "app%3Dorders") -> list[Json]:
        return self.api.call("GET", f"{OBJECTS}/pods?labelSelector={selector}")["items"]

    @contextlib.contextmanager
    def proxy(self, service: str = "orders", account: str = "shop", port: str = "mesh") -> Iterator[None]:
        """A proxy outside the cluster, without retries and ejections, which would hide wrong endpoints."""
        Path("token").write_text(self.api.token_of(NAMESPACE, account))
        source = {"service": service, "port": port, "namespace": NAMESPACE, "server": SERVER, "token": "token", "ca": "api.crt"}
        own = f"{EXAMPLE}/identity/shop.pem"
        tls = {"ca": f"{EXAMPLE}/identity/ca.crt", "cert": own, "key": own, "peer_names": "spiffe://example/ns/*/sa/orders"}
        Path("proxy.yaml").write_text(json.dumps({
            "listeners": {"web": WEB}, "routes": [{"cluster": "orders", "retry": False}], "telemetry": {"access_log": {"only": "errors"}},
            "clusters": {"orders": {"discovery": {"kubernetes": source}, "tls": tls, "load_balancing": "round_robin",
                                    "outlier_detection": False, "connect_timeout": "5s"}},
            "runtime": {"overload": False, "worker_threads": 1},
        }).replace("false", "off"))
        process = start("proxy", "bellwether run -c proxy.yaml")
        until("the proxy", lambda: get(ADMIN, "/livez"), 30)
        yield
        process.kill()
        process.wait()

    def example(self) -> None:
        run(f"{EXAMPLE}/certificates.sh")
        run(f"kubectl apply -k {EXAMPLE}")
        run("kubectl rollout status deployment/orders deployment/shop")
        greeted = until("a response", lambda: any(line.startswith("hello from orders") for line in responses_of_shop()))
        self.check("shop calls orders through two sidecars, under Pod Security `restricted`", greeted)
        self.check(
            "the image has `bellwether` in its search path",
            "bellwether" in run("kubectl exec deployment/shop -c bellwether -- bellwether version"),
        )
        self.check(
            "pods get the zone of their node", all("topology.kubernetes.io/zone" in pod["metadata"]["labels"] for pod in self.pods())
        )
        self.check("the port for probes serves nothing else", get(f"{self.pods()[0]['status']['podIP']}:8081")[0] == 404)

    def components(self) -> None:
        both, own = ["bellwether-capture", "bellwether", "own"], ["own"]
        marks = {"bellwether/sidecar": "true", "bellwether/capture": "true"}
        cases = {"workload": (marks, {}, both), "template": ({}, marks, both), "mesh": ({}, {"bellwether/mesh": "true"}, both),
                 "mesh-on-workload": ({"bellwether/mesh": "true"}, {}, both), "sidecar": ({}, {"bellwether/sidecar": "true"}, both[1:]),
                 "off": ({}, {"bellwether/mesh": "false"}, own), "unmarked": ({}, {}, own)}
        workloads = []
        for name, (outer, inner, _) in cases.items():
            pod = {"containers": [{"name": "app", "image": "app"}], "initContainers": [{"name": "own", "image": "app"}],
                   "volumes": [{"name": "bellwether-config"}, {"name": "bellwether-identity"}]}
            job = {"template": {"metadata": {"labels": inner}, "spec": pod | {"restartPolicy": "Never"}}}
            replicated = {
                "selector": {"matchLabels": {"app": name}},
                "template": {"metadata": {"labels": inner | {"app": name}}, "spec": pod},
            }
            kinds = [("batch/v1", "Job", job), ("batch/v1", "CronJob", {"schedule": "@daily", "jobTemplate": {"spec": job}}),
                     *(("apps/v1", kind, replicated) for kind in ["Deployment", "StatefulSet", "DaemonSet"])]
            workloads += [{"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": outer}, "spec": spec}
                          for version, kind, spec in kinds]
        Path("deploy/marked").mkdir()
        Path("deploy/marked/workloads.yaml").write_text("\n---\n".join(map(json.dumps, workloads)))
        Path("deploy/marked/kustomization.yaml").write_text(
            "resources: [workloads.yaml]\ncomponents: [../kubernetes/sidecar, ../kubernetes/capture]\n"
        )
        made = json.loads(run("kubectl -n default create --dry-run=server -k deploy/marked -o jsonpath={@},").rstrip(",").join("[]"))
        for name, (_, _, expected) in cases.items():
            specs = [each["spec"].get("jobTemplate", each)["spec"] for each in made if each["metadata"]["name"] == name]
            first, *others = (spec["template"]["spec"]["initContainers"] for spec in specs)
            self.check(
                f"components, {name}: five kinds get {', '.join(expected)}",
                [each["name"] for each in first] == expected and others == [first] * 4,
            )

    def chart(self) -> None:
        Path("edge.yaml").write_text(Path(EXAMPLE, "shop-proxy.yaml").read_text().replace("127.0.0.1:15001", '":8080"')
                                     .replace("match: { host: orders }, ", ""))
        run("helm lint --strict deploy/helm/bellwether")
        values = {"replicas": 1, "service": {"annotations": {"a": "b"}}, "env": [{"name": "GREETING", "value": "hello"}],
                  "podLabels": {"team": "edge"}, "tolerations": [{"key": "edge", "operator": "Exists"}],
                  "nodeSelector": {"topology.kubernetes.io/zone": ZONE}, "podDisruptionBudget": {"maxUnavailable": 1},
                  "config": """{ listeners: { web: ":8080" }, routes: [{ direct_response: { status: 200, body: "${GREETING}" } }],
                                 telemetry: { metrics: { address: ":9901" } } }"""}
        Path("values.yaml").write_text(yaml.safe_dump(values))
        run("helm install tuned deploy/helm/bellwether --values values.yaml")
        run("helm install plain deploy/helm/bellwether --set replicas=1")
        run("helm install edge deploy/helm/bellwether --set replicas=1,files[0].secret.name=shop-identity --set-file config=edge.yaml")
        run("kubectl rollout status deployment/plain deployment/edge deployment/tuned")
        address = self.pods("app.kubernetes.io/instance%3Dedge")[0]["status"]["podIP"]
        self.check("the Helm chart starts with its defaults, and serves with a configuration", get(f"{address}:8080")[0] == 200)
        pod, service = self.pods("team%3Dedge")[0], self.api.call("GET", f"{OBJECTS}/services/tuned")
        budgets = run("kubectl get poddisruptionbudgets -o name").split()
        self.check("its values reach the pod", pod["spec"]["nodeSelector"] and values["tolerations"][0] in pod["spec"]["tolerations"])
        self.check("and the configuration", get(f"{pod['status']['podIP']}:8080") == (200, "hello"))
        self.check(
            "and Service and budget", service["metadata"]["annotations"]["a"] == "b" and budgets == ["poddisruptionbudget.policy/tuned"]
        )
        run("helm uninstall plain edge tuned")

    def mistakes(self) -> None:
        self.recorded["forbidden.json"] = self.api.open("GET", ORDERS, token=self.api.token_of(NAMESPACE, "default")).read()
        run("kubectl delete role bellwether-discovery")
        with self.proxy(account="default"):
            commands = logged("apply the Role: `(.*?)`")[1]
            self.check("without rights the proxy is not ready", get(ADMIN, "/readyz")[0] == 503)
            for command in commands.split(";"):
                run(command)
            self.check("the commands in its log grant them", until("members", members))
        with self.proxy(port="443"):
            self.check("a wrong port is reported with the right ones", logged(r"no target port 443.*`mesh` \(8443\)"))

    def changes(self) -> tuple[collections.Counter[str], float]:
        """Under load: every endpoint moves to another slice and back, and then the Deployment replaces all pods."""
        results: collections.Counter[str] = collections.Counter()
        until("three members", lambda: len(members()) == 3)
        began = time.monotonic()
        with load(results):
            time.sleep(1)
            slices = self.api.call("GET", ORDERS)["items"]
            self.api.call("POST", SLICES, own_slice("orders-moved", "orders", [one for each in slices for one in each["endpoints"]]))
            for each in slices:
                self.api.call("DELETE", f"{SLICES}/{each['metadata']['name']}")
            until("new slices", lambda: sum(len(each["endpoints"] or []) for each in self.api.call("GET", ORDERS)["items"]) == 6)
            self.api.call("DELETE", f"{SLICES}/orders-moved")
            run("kubectl rollout restart deployment/orders")
            run("kubectl rollout status deployment/orders")
            until("the end of the old pods", lambda: len(self.pods()) == 3)
            time.sleep(2)
        return results, results.total() / (time.monotonic() - began)

    def rolling_update(self) -> None:
        listed = self.recorded["list.json"] = self.api.open("GET", f"{ORDERS}&resourceVersion=0").read()
        with self.proxy():
            before = len(responses_of_shop())
            results, rate = self.changes()
            self.check("a rolling update fails no request", set(results) == {"ok"})
            self.check(f"the machine was idle enough for {RATE} requests/s", rate > 0.97 * RATE)
            lines = responses_of_shop()[before:]
            self.check("the pod `shop` saw no failure", lines and all(line.startswith("hello") for line in lines))
            expected = {(f"{pod['status']['podIP']}:8443", ZONE) for pod in self.pods()}
            self.check("the members are the new pods, with zones", {(one["address"], one["zone"]) for one in members()} == expected)
        watch = f"{ORDERS}&watch=1&allowWatchBookmarks=true&timeoutSeconds=5&resourceVersion="
        self.recorded["rolling-update.jsonl"] = self.api.open("GET", watch + json.loads(listed)["metadata"]["resourceVersion"]).read()

    def follow_differences(self) -> None:
        """The control: applies what each event adds and removes, and publishes the result as the service `differences`."""
        slices: dict[str, Json] = {}
        known: Json = {}
        self.api.call("POST", SLICES, own_slice("differences", "differences", []))
        with contextlib.suppress(OSError, http.client.HTTPException):
            for event in map(json.loads, self.api.open("GET", f"{ORDERS}&watch=1")):
                name, endpoints = event["object"]["metadata"]["name"], event["object"]["endpoints"] or []
                for address in slices.get(name, {}):
                    known.pop(address, None)
                slices[name] = {} if event["type"] == "DELETED" else {one["addresses"][0]: one for one in endpoints}
                known |= slices[name]
                self.api.call("PATCH", f"{SLICES}/differences", {"endpoints": list(known.values())})

    def control(self) -> None:
        threading.Thread(target=self.follow_differences, daemon=True).start()
        with self.proxy("differences"):
            self.check("control: a follower of differences fails requests", self.changes()[0]["503 no_endpoint"])

    def outage(self) -> None:
        results: collections.Counter[str] = collections.Counter()
        self.api.call("PATCH", f"{OBJECTS}/services/orders", {"spec": {"ipFamilyPolicy": "RequireDualStack"}})
        until("IPv6 slices", lambda: self.api.open("GET", ORDERS).read().count(b"fd00:244") == 3)
        self.recorded["dual-stack.json"] = self.api.open("GET", ORDERS).read()
        with self.proxy():
            self.check("a dual-stack service has one member per pod", len(until("members", members)) == 3)
            with load(results):
                self.api.kill_server()
                logged("the previous ones stay in use")
                time.sleep(5)
            self.check("no request fails while the API server is away", set(results) == {"ok"})
            self.api.start_server()
            self.recorded["expired.jsonl"] = self.api.open("GET", f"{ORDERS}&watch=1&timeoutSeconds=5&resourceVersion=1").read()
            run("kubectl scale deployment/orders --replicas 0")
            self.check("after its restart, scaling to zero is followed", until("no members", lambda: not members()))
        until("empty slices", lambda: b"addresses" not in self.api.open("GET", ORDERS).read())
        self.recorded["no-pods.json"] = self.api.open("GET", ORDERS).read()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", action="store_true", help="write the responses of the API server to recorded/")
    options = parser.parse_args()
    trial = Trial()
    for part in [trial.example, trial.components, trial.chart, trial.mistakes, trial.rolling_update, trial.control, trial.outage]:
        part()
        for name, content in trial.recorded.items() if options.record else []:
            (RECORDED / name).write_bytes(content)
    return int(trial.failed > 0)


if __name__ == "__main__":
    sys.exit(main())
