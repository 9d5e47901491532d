#!/usr/bin/env python3
"""The mesh without a controller on a real node: `node.py mesh.py [PART...]`. See README.md."""

import argparse
import json
import os
import re
import shutil
import signal
import sys
import threading
import time
from pathlib import Path

import yaml

from authority import DAY, spiffe_id
from control_plane import PORT, attempt, get, run, until
from node import PODS
from shop import (
    ETCD,
    KEPT_LOGS,
    LABEL,
    MANIFESTS,
    NAMESPACE,
    PROGRAMS,
    REFUNDS,
    SERVICES,
    Load,
    Shop,
    address,
    apply,
    container,
    is_ready,
    keep_logs,
    manifest,
    metric,
    process,
    readable_ports,
    resource,
    service,
    statuses,
    template,
)

FIVE = {"orders": "get://orders", "prices": "grpc://prices:9000", "postgres": "postgresql://app@postgres/postgres",
        "mail": "smtp://mail:25", "etcd": "etcd://etcd:2379"}
FIVE_PORTS = {8080, 9000, 5432, 2525, 2379}
MEMORY_MIB = 30


def succeeds(result: str) -> bool:
    return result.startswith("ok")


def fails(result: str) -> bool:
    """Not the opposite: a call that could not be tried is neither."""
    return result.startswith("failed")


class Trial(Shop):
    failed = 0

    def check(self, claim: str, holds: object, seen: object = "") -> None:
        print(time.strftime("%T", time.gmtime()), "ok     " if holds else "FAILED ", claim, flush=True)
        if not holds:
            self.failed += 1
            print(*(f"{'':17}{line}" for line in str(seen).splitlines()[-20:]), sep="\n", flush=True)

    def check_call(self, claim: str, caller: str, target: str, expected: str = "^ok", namespace: str = NAMESPACE) -> None:
        result = self.call(caller, target, namespace)
        self.check(claim, re.search(expected, result), result)

    def check_load(self, claim: str, load: Load) -> None:
        calls, failures = load.take()
        self.check(f"{claim} ({calls} calls)", not failures, "\n".join(failures))

    def check_control(self, claim: str, load: Load) -> None:
        calls, failures = load.take()
        self.check(f"control: {claim} ({sum(int(each.split()[0]) for each in failures)} of {calls} calls)", failures)

    def check_start(self, claim: str, namespace: str = NAMESPACE) -> None:
        until("the application", lambda: statuses(self.pod("newcomer", namespace)).get("app", {}).get("ready"))
        ready, _ = attempt(f"kubectl -n {namespace} wait --timeout 30s --for condition=Ready pod -l app=newcomer")
        self.check(claim, ready, get(address(self.pod("newcomer", namespace), 9901), "/readyz"))

    def check_wait(self, claim: str, namespace: str = NAMESPACE) -> None:
        def reason() -> str:
            pod = self.pod("newcomer", namespace)
            return get(address(pod, 9901), "/startupz")[1] if "podIP" in pod["status"] else ""

        until("the sidecar's reason", lambda: "the Services from the API server" in reason())
        # Longer than a start waits for what it can do without.
        time.sleep(12)
        self.check(claim, not statuses(self.pod("newcomer", namespace))["app"]["started"])

    def follows(self, name: str, namespace: str = NAMESPACE) -> bool:
        """Whether the newcomer has a cluster for this Service."""
        return f'cluster="{name}.shop:80"' in get(address(self.pod("newcomer", namespace), 9901), "/metrics")[1]

    def admission(self) -> None:
        """What the policies make of pods, and which they refuse."""
        probed = container("app", "") | {
            "ports": [{"name": "web", "containerPort": 8080}],
            "startupProbe": {"tcpSocket": {"port": "web"}}, "readinessProbe": {"httpGet": {"port": "web", "path": "up now?$(A)"}},
            "livenessProbe": {"grpc": {"port": 9000}}, "lifecycle": {"preStop": {"httpGet": {"port": 8443, "scheme": "HTTPS"}}},
        }
        own = container("own", "") | {"restartPolicy": "Always", "livenessProbe": {"tcpSocket": {"port": 7}},
                                      "readinessProbe": {"tcpSocket": {"port": 8, "host": "elsewhere"}}}
        pod = template("web", probed, True, initContainers=[own])
        pod["spec"]["volumes"].append({"name": "bellwether-config", "configMap": {"name": "mine"}})
        spec = json.loads(self.admit(pod)[1])["spec"]
        _, sidecar, _ = order = spec["initContainers"]
        self.check("capture and sidecar come before the pod's own init containers",
                   [each["name"] for each in order] == ["bellwether-capture", "bellwether", "own"])
        probes = next(each["value"] for each in sidecar["env"] if each["name"] == "BELLWETHER_PROBES")
        self.check("the sidecar is told the probes", probes == "tcp:8080 http:8080:/up%20now?$$(A) grpc:9000 https:8443 tcp:7", probes)
        asked = [spec["containers"][0]["startupProbe"], order[2]["livenessProbe"], order[2]["readinessProbe"]]
        asked = [each.get("httpGet", {}).get("path") for each in asked]
        self.check("probes that only connect ask the sidecar", asked == ["/readyz?port=8080", "/readyz?port=7", None], asked)
        files = [each["configMap"]["name"] for each in spec["volumes"] if each["name"] == "bellwether-config"]
        self.check("a pod's own volume is kept", files == ["mine"], files)

        plain = {"name": "app", "image": "app"}
        for case, message, metadata, change in [
            ("hostNetwork", "whole node", {}, {"hostNetwork": True}),
            ("the sidecar's user for the pod", "user 64102", {}, {"securityContext": {"runAsUser": 64102}}),
            ("the sidecar's user for an init container", "user 64102", {},
             {"initContainers": [{"name": "own", "image": "app", "securityContext": {"runAsUser": 64102}}]}),
            ("a port of the sidecar", "give the application", {}, {"containers": [plain | {"ports": [{"containerPort": 9901}]}]}),
            ("a port that is no number", "numbers", {"annotations": {"bellwether/except-ports": "http"}}, {}),
            ("a network that is none", "networks", {"annotations": {"bellwether/except-networks": "10.0.0.0/33"}}, {}),
            ("another value of the label", '"true" or "false"', {"labels": {"bellwether/mesh": "enabled"}}, {}),
            ("a startup probe that only connects, beside the sidecar of the components", "/readyz?port=", {},
             {"initContainers": [{"name": name, "image": "app"} for name in ["bellwether-capture", "bellwether"]],
              "containers": [plain | {"startupProbe": {"tcpSocket": {"port": 5432}}}]}),
            ("a sidecar without capture", "bellwether-capture", {}, {"initContainers": [{"name": "bellwether", "image": "app"}]}),
        ]:
            pod = {"metadata": {"labels": LABEL, **metadata}, "spec": {"containers": [plain], **change}}
            admitted, said = self.admit(pod)
            del pod["metadata"]["labels"]
            self.check(f"refused only with the label: {case}", not admitted and message in said and self.admit(pod)[0], said)

        misplaced = manifest("web", False)
        misplaced["metadata"]["labels"] = LABEL
        on_the_node = manifest("web", True)
        on_the_node["spec"]["template"]["spec"]["hostNetwork"] = True
        for case, workload, message in [
            ("the label on a Deployment itself", misplaced, "pod template"),
            ("hostNetwork", on_the_node, "whole node"),
        ]:
            said = attempt("kubectl apply --dry-run=server -f -", json.dumps(workload))[1]
            self.check(f"`kubectl apply` refuses {case}", message in said, said)
        apply(resource("v1", "Pod", "running", spec={"containers": [plain], "serviceAccountName": "web", "schedulerName": "none"}))
        said = attempt("kubectl label pod running bellwether/mesh=true")[1]
        self.check("a pod that exists cannot get the label", "Only new pods" in said, said)
        run("kubectl delete pod running")

    def adoption(self) -> None:
        """Five services and their caller are meshed one after the other under load, and then made strict."""
        self.remove(*FIVE, "web")
        self.configure("permissive", ETCD + REFUNDS)
        self.check("the shared file has at most 25 lines", len(self.file.splitlines()) <= 25)
        self.deploy(*FIVE, "web", "legacy", meshed=False)
        until("kube-proxy", lambda: all(succeeds(self.call("legacy", target)) for target in FIVE.values()))
        with self.load("web", *FIVE.values(), "once://orders") as load:
            seen = readable_ports(3)
            self.check("control: without the mesh, all five can be read on the network", seen >= FIVE_PORTS, seen)
            members = {self.call("legacy", FIVE["etcd"]) for _ in range(12)}
            self.check("control: without the mesh, writes go to any member of etcd", len(members) > 1, members)
            self.check_load("without the mesh no call fails", load)
            # Two servers go before their caller, and three after it.
            for name in ["orders", "postgres", "web", "prices", "mail", "etcd"]:
                kind = "statefulset" if name == "etcd" else "deployment"
                run(f"kubectl patch {kind} {name} -p '{json.dumps({'spec': {'template': {'metadata': {'labels': LABEL}}}})}'")
                self.settle(name)
                self.check_load(f"{name} gets the label, and no call fails", load)
            seen = readable_ports(3)
            self.check("nothing can be read on the network", not seen, seen)
            self.plain_callers()
            self.configure("strict", ETCD + REFUNDS)
            # Long enough for a failing liveness probe to restart a container.
            time.sleep(12)
            self.check_load("all become strict, and no call fails", load)
        pods = self.sidecars()
        troubled = [
            pod["metadata"]["name"] for pod in pods if not is_ready(pod) or any(one["restartCount"] for one in statuses(pod).values())
        ]
        self.check("httpGet, grpc, tcpSocket and exec probes pass", len(pods) >= 12 and not troubled, troubled)
        for name, target in FIVE.items():
            self.check_call(f"control: strict, {name} refuses a caller without a sidecar", "legacy", target, "^failed")
        status = json.loads(self.execute("etcd", "app", f"{PROGRAMS}/debian/usr/bin/etcdctl endpoint status -w json"))
        members = {self.call("web", FIVE["etcd"]) for _ in range(12)}
        self.check("with a written cluster, writes go to the leader of etcd", members == {f"ok {status[0]['Status']['leader']}"}, members)
        self.remove("prices", "postgres", "mail", "etcd")

    def plain_callers(self) -> None:
        legacy = self.pod("legacy")
        names = rf"{re.escape(legacy['status']['podIP'])}\b|{legacy['metadata']['name']}"
        said = self.execute("orders", "bellwether", "bellwether status")
        self.check(
            "control: `status` does not name a pod that has not called", "not found" not in said and not re.search(names, said), said
        )
        for target in [f"get://{address(self.pod('orders'), 8080)}", FIVE["prices"], FIVE["postgres"], FIVE["mail"]]:
            self.check_call(f"permissive, a caller without a sidecar is served by {target}", "legacy", target)
        said = self.execute("orders", "bellwether", "bellwether status")
        self.check("`status` names it", re.search(names, said), said)

    def probes(self) -> None:
        """The way for the kubelet is open for nothing else."""
        self.configure("strict")
        self.deploy("orders", "web", "legacy")
        orders = address(self.pod("orders"), 8080)

        def from_node(target: str) -> str:
            return attempt(f"python3 {Path(__file__).with_name('services.py')} call {target}")[1]

        self.check("the node may send the probe", succeeds(from_node(f"get://{orders}/healthz")))
        self.check("but no other path", fails(from_node(f"get://{orders}/")))
        self.check("and no other method", fails(from_node(f"post://{orders}/healthz")))
        self.check_call("a pod without a sidecar may not", "legacy", f"get://{orders}/healthz", "^failed")
        self.check_call("control: a meshed pod may, by the pod's address", "web", f"get://{orders}/healthz")

    def second_addresses(self) -> None:
        """A call to the second address of a pod, and probes from a second address of the node."""
        self.configure("strict")
        self.deploy("orders", "web")
        first = self.pod("orders")["status"]["podIP"]
        server = template("orders", container("app", "exec python3 /shared/echo.py serve"), True, terminationGracePeriodSeconds=1)
        apply(resource("v1", "Pod", "both", spec=server["spec"]) | {"metadata": {"name": "both", "labels": LABEL | {"app": "both"}}})
        until("a server for both families", lambda: is_ready(self.pod("both")))
        second = self.pod("both")["status"]["podIPs"][1]["ip"]
        seen = until("its answer", lambda: re.findall("backend.*", self.execute("web", "app", f"wget -qO- http://[{second}]:8080/")), 30)
        self.check("a call to a pod's second address has mutual TLS", "ns/shop/sa/web" in seen[0], seen)
        run("kubectl delete pod both")

        run("ip address replace 192.0.2.77/24 dev eth0")
        run(f"ip route replace {run(f'ip route show {first}').strip()} src 192.0.2.77")
        self.check("probes pass from another address of the node", until("a probe", lambda: get(f"{first}:8080", "/healthz")[0] == 200, 30))
        self.check("but no other path", get(f"{first}:8080")[0] == 403)

    def exceptions(self) -> None:
        """An excepted port stays open in plain text."""
        self.configure("strict")
        self.deploy("web", "legacy")
        excepted = manifest("newcomer", True)
        excepted["spec"]["template"]["metadata"]["annotations"] = {
            "bellwether/except-ports": "9090, 8080",
            "bellwether/except-outbound-ports": "81",
            "bellwether/except-networks": "198.51.100.0/24",
        }
        apply(excepted, service("newcomer", "newcomer"))
        self.settle("newcomer")
        rules = run(f"nsenter --net --target {process(self.pod('newcomer'), 'app')} bellwether capture show")
        self.check(
            "the annotations reach the rules", all(re.search(rf"\b{word}\b", rules) for word in ["9090", "81", "198.51.100.0"]), rules
        )
        target = f"get://{address(self.pod('newcomer'), 8080)}"
        self.check_call("a caller without a sidecar reaches an excepted port", "legacy", target)
        self.check_call("control: but not the same port of another pod", "legacy", f"get://{address(self.pod('web'), 8080)}", "^failed")
        self.check_call("a meshed caller reaches the metrics of a sidecar", "web", f"get://{address(self.pod('newcomer'), 9901)}/metrics")
        self.configure("permissive")
        self.check_call("a meshed caller reaches the excepted port", "web", "get://newcomer")
        self.remove("newcomer")

    def authorization(self) -> None:
        """Only billing may POST /refund."""
        self.configure("strict")
        self.deploy("orders", "web", "billing")
        self.check_call("control: without the route, web may POST /refund", "web", "post://orders/refund")
        self.configure("strict", REFUNDS)
        billing, web = spiffe_id(NAMESPACE, "billing"), spiffe_id(NAMESPACE, "web")
        self.check_call("billing may, and the application is told who called", "billing", "post://orders/refund", f"^ok.*URI={billing}")
        self.check_call("web may not", "web", "post://orders/refund", " 403 ")
        self.check_call("nor by the pod's address", "web", f"post://{address(self.pod('orders'), 8080)}/refund", " 403 ")
        self.check_call(
            "nor with billing's name in the header", "web", f"post://orders/refund x-forwarded-client-cert URI={billing}", " 403 "
        )
        self.check_call("web may GET it, under its own name", "web", f"get://orders/refund x-forwarded-client-cert URI={billing}",
                        f"^ok(?!.*billing).*URI={web}")
        self.check_call("the route exists only for orders", "web", "post://billing/refund")

    def failures(self) -> None:
        """A killed application, and a rolling update of one that answers 503 as soon as it is told to stop."""
        self.configure("strict")
        self.deploy("stock", "plain-stock", "web", "legacy")
        until("kube-proxy", lambda: succeeds(self.call("legacy", "get://plain-stock")))
        with (self.load("web", "get://stock", "once://stock") as load,
              self.load("legacy", "get://plain-stock", *(f"once://plain-stock/{number}" for number in range(4))) as control):
            for name in ["stock", "plain-stock"]:
                os.kill(process(self.pod(name), "app"), signal.SIGKILL)
                until("the restart", lambda name=name: statuses(pod := self.pod(name))["app"]["restartCount"] and is_ready(pod))
            self.check_load("a killed application fails no GET", load)
            self.check_control("without the mesh it does", control)
            run("kubectl rollout restart deployment/stock deployment/plain-stock")
            self.settle("stock", "plain-stock")
            self.check_load("a rolling update fails no GET", load)
            self.check_control("without the mesh it does", control)
        self.remove("stock", "plain-stock")

    def plain_rollout(self) -> None:
        """Meshed servers are replaced while a caller without a sidecar keeps its connections, as happens during the adoption."""
        self.configure("permissive")
        self.deploy("orders", "prices", "legacy")
        until("kube-proxy", lambda: succeeds(self.call("legacy", FIVE["prices"])))
        with self.load("legacy", FIVE["orders"], FIVE["prices"]) as load:
            run("kubectl rollout restart deployment/orders deployment/prices")
            self.settle("orders", "prices")
            self.check_load("no call fails", load)
            undrained = manifest("orders", True)
            undrained["spec"]["template"]["spec"]["volumes"].append({"name": "bellwether-config", "configMap": {"name": "no-admin"}})
            apply(resource("v1", "ConfigMap", "no-admin", data={"bellwether.yaml": self.file + "admin: off\n"}), undrained)
            self.settle("orders")
            load.take()
            self.deploy("orders")
            self.check_control("calls fail if the sidecar's preStop hook cannot reach it", load)
        self.remove("prices")

    def renewal(self) -> None:
        """Certificates expire under load. Those of web and orders are renewed in time, that of billing is not."""
        self.configure("strict")
        self.deploy("orders", "web", "billing")
        with self.load("web", "get://orders", "once://orders") as load, self.load("billing", "get://orders") as control:
            end = time.time() + 45
            self.renew("orders", "web", "billing", end=end)
            self.renew("orders", "web")
            time.sleep(max(0, end + 3 - time.time()))
            self.check_load("renewed certificates fail no GET", load)
            self.check("a pod whose certificate has expired is not ready", until("billing", lambda: not is_ready(self.pod("billing"))))
            self.check_control("an expired certificate fails", control)
        self.renew("billing")
        self.check("it recovers with a new one", until("billing", lambda: is_ready(self.pod("billing"))))
        self.check_call("and is served again", "billing", "get://orders")

    def pod_certificates(self, renewed: bool = False) -> None:
        """The kubelet gets the certificate from a signer."""
        self.configure("strict")
        self.deploy("orders")
        apply(self.authority.trust_bundle())
        run(f"kubectl apply -k {MANIFESTS}/identity/pod-certificates")
        until("the policy", lambda: "podCertificate" in self.admit(template("web", container("app", ""), True))[1])
        run("kubectl delete secret bellwether-newcomer")
        apply(manifest("newcomer", True), service("newcomer", "newcomer"))
        until("the kubelet's request", lambda: run("kubectl get podcertificaterequests -o name"))
        self.check(
            "control: the pod does not start before it is signed", not statuses(self.pod("newcomer")).get("bellwether", {}).get("started")
        )
        threading.Thread(target=self.authority.sign_pod_certificates, args=[self.api], daemon=True).start()
        self.settle("newcomer")
        self.check_call("a pod certificate is an identity", "newcomer", "get://orders", f"^ok.*{spiffe_id(NAMESPACE, 'newcomer')}")
        if renewed:
            with self.load("newcomer", "get://orders", "once://newcomer") as load:
                first = metric(self.pod("newcomer"), "certificate_not_after")
                until("the renewal", lambda: time.sleep(5) or metric(self.pod("newcomer"), "certificate_not_after") > first, 900)
                self.check_load("the kubelet renews it, and no GET fails", load)
        self.remove("newcomer")
        self.renew("newcomer")
        run(f"kubectl apply -k {MANIFESTS}/mesh")
        until("the policy", lambda: "podCertificate" not in self.admit(template("web", container("app", ""), True))[1])

    def pod_certificate_renewal(self) -> None:
        """The same, until the kubelet renews it. That takes up to eleven minutes, so this part runs only by name."""
        self.pod_certificates(renewed=True)

    def own_service(self) -> None:
        """A pod that is the only endpoint of the Service it calls."""
        self.configure("strict")
        self.deploy("web", "legacy")
        self.check_call("a pod calls its own Service", "web", "get://web", '^ok {"pod": "web-')
        self.check_call("and its own address", "web", f"get://{address(self.pod('web'), 8080)}")
        self.check_call("control: that Service is strict", "legacy", "get://web", "^failed")

    def cron_job(self) -> None:
        """A CronJob whose init container already calls a strict service."""
        self.configure("strict")
        self.deploy("orders")
        call = f"{SERVICES} call get://orders"
        for name, meshed in [("report", True), ("plain-report", False)]:
            pod = template("newcomer", container("app", call), meshed, initContainers=[container("own", call)], restartPolicy="Never")
            job = {"spec": {"backoffLimit": 0, "template": pod}}
            apply(resource("batch/v1", "CronJob", name, spec={"schedule": "@yearly", "jobTemplate": job}))
            run(f"kubectl create job {name} --from cronjob/{name}")
            ending = until("the Job", lambda name=name: re.search("Complete|Failed", run(f"kubectl get job {name} --no-headers")))[0]
            if meshed:
                self.check("the Job of a CronJob calls through its sidecar, and ends", ending == "Complete", self.log("newcomer", "own"))
            else:
                self.check("control: without the label it is refused", ending == "Failed")
        run("kubectl delete cronjob,job report plain-report --cascade=foreground")

    def components(self) -> None:
        """The Kustomize components, for clusters without the policy."""
        self.configure("strict")
        self.deploy("orders", "web", "legacy")
        folder = self.api.folder / "components"
        shutil.copytree(MANIFESTS, folder)
        volumes = [{"name": "bellwether-config", "configMap": {"name": "bellwether"}},
                   {"name": "bellwether-identity", "secret": {"secretName": "bellwether-newcomer"}}]
        meshed = manifest("newcomer", True)
        meshed["spec"]["template"]["spec"]["volumes"] += volumes
        meshed["spec"]["template"]["spec"]["automountServiceAccountToken"] = True
        on_the_node = template("legacy", container("app", "sleep 1"), False, hostNetwork=True)
        on_the_node["metadata"]["labels"] = {"app": "agent", "bellwether/capture": "true"}
        agent = resource("apps/v1", "DaemonSet", "agent", spec={"selector": {"matchLabels": {"app": "agent"}}, "template": on_the_node})
        (folder / "workloads.yaml").write_text(yaml.safe_dump_all(json.loads(json.dumps([meshed, service("newcomer", "newcomer"), agent]))))
        (folder / "kustomization.yaml").write_text("resources: [workloads.yaml]\ncomponents: [sidecar, capture]\n")
        run(f"kubectl apply -k {folder}")
        self.settle("newcomer")
        made, injected = (self.pod(name)["spec"]["initContainers"] for name in ["newcomer", "web"])
        for each in made + injected:
            each["env"] = {one["name"] for one in each["env"]} - {"BELLWETHER_PROBES", "POD_NAMESPACE", "POD_ACCOUNT"}
            each["volumeMounts"] = {one["mountPath"] for one in each.get("volumeMounts", []) if "bellwether" in one["mountPath"]}
        self.check("components and policy make the same containers", made == injected, f"{made}\n{injected}")
        self.check_call("such a pod passes its probes and is called", "web", "get://newcomer", f"^ok.*{spiffe_id(NAMESPACE, 'web')}")
        self.check_call("and it calls", "newcomer", "get://orders", f"^ok.*{spiffe_id(NAMESPACE, 'newcomer')}")
        self.check_call("control: it is strict", "legacy", "get://newcomer", "^failed")
        ended = until("capture", lambda: statuses(self.pod("agent")).get("bellwether-capture", {}).get("lastState", {}).get("terminated"))
        self.check("with hostNetwork, capture refuses and says why", ended["exitCode"] and "hostNetwork" in ended.get("message", ""), ended)
        self.check("the node has no rules", not attempt("bellwether capture show")[0])
        run("kubectl delete daemonset agent")
        self.remove("newcomer")

    def no_rights(self) -> None:
        """A namespace whose accounts lack the ClusterRole."""
        self.configure("strict")
        self.deploy("orders")
        run("kubectl create namespace other")
        apply(resource("v1", "ServiceAccount", "newcomer", "other"), self.authority.secret("other", "newcomer", time.time() + DAY),
              resource("v1", "ConfigMap", "bellwether", "other", data={"bellwether.yaml": self.file}), manifest("newcomer", True, "other"))
        self.check_wait("without rights a strict pod waits", "other")

        def status() -> str:
            return self.execute("newcomer", "bellwether", "bellwether status", "other")

        for place, said in [("the log", self.log("newcomer", namespace="other")), ("`status`", status())]:
            self.check(f"{place} names the ClusterRole", "bellwether-mesh" in said, said)
        self.grant("other")
        self.check_start("with them it starts", "other")
        until("the Service", lambda: succeeds(self.call("newcomer", "get://orders.shop", "other")) and self.follows("orders", "other"))
        self.check(
            "control: with it the Service is followed, and `status` is content", until("status", lambda: "bellwether-mesh" not in status())
        )
        run("kubectl -n other delete deployment newcomer")

    def broken_service(self) -> None:
        """A Service without pods, and one whose port is renamed under a written cluster."""
        written = "clusters:\n  renamed: { discovery: { kubernetes: { service: renamed, namespace: shop, port: http } } }\n"
        apply(service("renamed", "orders"), service("empty", "stock"))
        self.configure("strict", written)
        self.deploy("orders", "web")
        self.check_call("control: at first the Service works", "web", "get://renamed")
        with self.load("web", "get://orders") as load:
            run("""kubectl patch service renamed --type json -p '[{"op": "replace", "path": "/spec/ports/0/name", "value": "http-new"}]'""")
            self.check_call("a call to a Service without pods fails", "web", "get://empty", " 503 ")
            apply(manifest("newcomer", True))
            self.check_start("a new pod becomes ready")
            self.check_call("and calls other Services", "newcomer", "get://orders")
            self.check_load("no call to another Service fails", load)
        self.remove("newcomer", "renamed", "empty")

    def api_server_away(self) -> None:
        """First the API server is killed. Then it runs again, for the kubelet's sake, but pods cannot reach it."""
        self.configure("strict", "clusters:\n  own: { discovery: { kubernetes: { service: web, namespace: shop } } }\n")
        self.deploy("orders", "web", "legacy")
        rule = f"INPUT -s {PODS} -p tcp --dport {PORT} -j REJECT --reject-with tcp-reset"
        with self.load("web", "get://orders", "once://orders") as load:
            self.api.kill_server()
            run(f"iptables -I {rule}")
            load.wait(25)
            self.check_load("without the API server the last members stay", load)
            self.api.start_server()
            try:
                apply(manifest("newcomer", True))
                self.check_wait("a new strict pod waits")
            finally:
                run(f"iptables -D {rule}")
            self.check(
                "it recovers", until("the Service", lambda: succeeds(self.call("newcomer", "get://orders")) and self.follows("orders"))
            )
            self.check_load("and no call of the old pod has failed", load)
        self.remove("newcomer")

    def memory(self) -> None:
        """A sidecar among 1,000 Services, of which it calls ten. Needs a release build."""
        self.configure("strict")
        self.deploy("orders")
        apply(*(service(f"called-{number}", "orders") for number in range(10)))

        def measure() -> tuple[float, float]:
            self.deploy("newcomer")
            with self.load("newcomer", *(f"get://called-{number}" for number in range(10))) as load:
                load.wait(50)
                self.check_load("ten Services are called", load)
                status = Path(f"/proc/{process(self.pod('newcomer'), 'bellwether')}/status").read_text()
            self.remove("newcomer")
            now, highest = (int(re.findall(rf"{name}:\s+(\d+)", status)[0]) / 1024 for name in ["VmRSS", "VmHWM"])
            return now, highest

        few, _ = measure()
        for number in range(990):
            idle = service(f"idle-{number}", "orders")
            del idle["spec"]["selector"]
            idle["metadata"]["labels"] = {"idle": "true", "app.kubernetes.io/name": f"idle-{number}"}
            idle["metadata"]["annotations"] = {"kubectl.kubernetes.io/last-applied-configuration": json.dumps(idle)}
            self.api.call("POST", f"/api/v1/namespaces/{NAMESPACE}/services", idle)
        many, highest = measure()
        self.check(f"with 1,000 Services the sidecar has {many:.1f} MiB and never had more than {highest:.1f}; with ten it has {few:.1f}",
                   highest <= MEMORY_MIB, f"more than {MEMORY_MIB} MiB; is this a release build?")


PARTS = [
    "admission",
    "adoption",
    "probes",
    "second_addresses",
    "exceptions",
    "authorization",
    "failures",
    "plain_rollout",
    "renewal",
    "pod_certificates",
    "own_service",
    "cron_job",
    "components",
    "no_rights",
    "broken_service",
    "api_server_away",
    "memory",
]


def main() -> int:
    every = [*PARTS, "pod_certificate_renewal"]
    summary = "\n".join(f"  {name:24}{getattr(Trial, name).__doc__}" for name in every)
    parser = argparse.ArgumentParser(description=__doc__, epilog=f"parts:\n{summary}", formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", choices=every)
    parts = parser.parse_args().parts or PARTS
    trial = Trial()
    threading.Thread(target=keep_logs, daemon=True).start()
    for name in parts:
        print(f"--- {name}", flush=True)
        try:
            getattr(trial, name)()
        except RuntimeError as error:
            trial.check(f"{name} runs to its end", False, f"{error}\n{attempt('kubectl get pods')[1]}")
            trial.remove("newcomer")
    shutil.copytree(KEPT_LOGS, trial.api.folder / "pods")
    print(f"{trial.failed} failed")
    return int(trial.failed > 0)


if __name__ == "__main__":
    sys.exit(main())
