"""How pods get into the mesh, and what they are given."""

import json
import re
import subprocess

import shop
from authority import spiffe_id
from control_plane import Json, has_feature_gates, run, until
from drills_lab import RELEASE, RESET, UNMESHED, MeshLab, pod, policy, reference, service
from gateway_lab import SYSTEM, manifest
from shop import LABEL, SERVICES, container, readable_ports, statuses

APPS = ["orders", "web", "billing"]
GUARANTEED = {kind: {"cpu": "20m", "memory": "64Mi"} for kind in ["requests", "limits"]}


def with_resources(item: Json) -> Json:
    item["spec"]["containers"][0]["resources"] = GUARANTEED
    return item


def goal(lab: MeshLab) -> None:
    """Four commands mesh three service accounts, under load and under a quota on limits.cpu"""
    lab.check("the feature gates are off", not has_feature_gates())
    lab.add(manifest("ResourceQuota", "shop/cpu", spec={"hard": {"limits.cpu": "20"}}))
    until("the quota", lambda: lab.get("ResourceQuota", "shop/cpu")["status"].get("used"))
    for name in APPS:
        deployment = shop.manifest(name, False)
        with_resources(deployment["spec"]["template"])
        if name == "orders":
            # Callers without a sidecar depend on kube-proxy, which is late on a busy machine.
            deployment["spec"]["template"]["spec"]["containers"][0]["lifecycle"] = {"preStop": {"sleep": {"seconds": 8}}}
        lab.apply(deployment, shop.service(name, name))
    lab.apply(with_resources(pod("shop/legacy", labels=UNMESHED)))
    lab.shop.settle(*APPS)
    legacy = lab.app("legacy")
    lab.becomes("control: without the mesh, a caller has no identity", lambda: lab.app("web").seen_as("orders"), "plain")

    with lab.shop.load("web", "once://orders") as load, lab.shop.load("billing", "once://orders"):
        lab.soon("control: and calls can be read on the network", lambda: readable_ports(0.5))
        lab.install_mesh()
        run("kubectl label namespace shop bellwether/mesh=true")
        run("kubectl -n shop rollout restart deployment,statefulset,daemonset")
        lab.shop.settle(*APPS)
        lab.equal("with it, they cannot", readable_ports(1), set())
        lab.equal("the server is told who calls", [lab.app(name).seen_as("orders") for name in APPS], [f"shop/{name}" for name in APPS])
        lab.equal("Guaranteed pods stay so", {item["status"]["qosClass"] for item in lab.shop.sidecars()}, {"Guaranteed"})
        lab.becomes("permissive, a pod without a sidecar is served", lambda: legacy.seen_as("orders"), "plain")

        def missing_edges() -> set[tuple[str, bool]]:
            legacy.request("orders")
            shown = {(edge["from"], edge["mutual_tls"]) for edge in lab.edges()["edges"] if edge["to"] == "shop/orders"}
            return {("shop/web", True), ("shop/billing", True), ("plain", False)} - shown

        lab.becomes("`edges` shows both callers, and the plain one", missing_edges, set())
        table = run("bellwether-gateway edges -n shop")
        lab.check("also as a table", re.search(r"shop/web +shop/orders", table), table)
        run("kubectl annotate namespace shop bellwether/mode=strict")
        servers = [item["status"]["podIP"] for item in lab.shop.sidecars()]
        lab.becomes("strict, it is refused", lambda: {legacy.seen_as(server, port=8080) for server in servers}, {RESET})
        lab.check_load("from plain text to strict", load)


def admission(lab: MeshLab) -> None:
    """What the webhook makes of pods, and which it refuses"""

    def sidecar(item: Json) -> Json | None:
        admitted, said = lab.admit(item)
        if not admitted:
            raise RuntimeError(said)
        return next((each for each in json.loads(said)["spec"].get("initContainers", []) if each["name"] == "bellwether"), None)

    def annotated(key: str, value: str) -> Json:
        item = pod("default/trial", labels=LABEL)
        item["metadata"]["annotations"] = {f"bellwether/{key}": value}
        return item

    lab.check("the label works on a pod too", sidecar(pod("default/trial", labels=LABEL)))
    lab.check("control: without it there is no sidecar", not sidecar(pod("default/trial")))
    for namespace in ["kube-system", SYSTEM]:
        lab.check(f"nor is there one in {namespace}", not sidecar(pod(f"{namespace}/trial", labels=LABEL)))
    lab.equal("an annotation sets resources", sidecar(annotated("memory-limit", "99Mi"))["resources"]["limits"]["memory"], "99Mi")
    lab.check("containers may use up the resources of their pod", sidecar(with_resources(pod("shop/trial", resources=GUARANTEED))))
    for word, item in [
        ("except-port", annotated("except-port", "80")),
        ("strict", annotated("mode", "strikt")),
        ("hostNetwork", pod("default/trial", labels=LABEL, hostNetwork=True)),
        ("64102", pod("default/trial", labels=LABEL, securityContext={"runAsUser": 64102})),
    ]:
        admitted, said = lab.admit(item)
        lab.check(f"a refusal names {word}", not admitted and word in said, said)
    lab.check(
        "a misspelled mode of a namespace is refused",
        not lab.admit(manifest("Namespace", "shop") | {"metadata": {"name": "shop", "annotations": {"bellwether/mode": "strikt"}}})[0],
    )

    lab.namespace("ranged")
    lab.add(
        manifest("LimitRange", "ranged/ratio", spec={"limits": [{"type": "Container", "maxLimitRequestRatio": {"cpu": 2, "memory": 2}}]})
    )
    burstable = pod("ranged/trial")
    burstable["spec"]["containers"][0]["resources"] = GUARANTEED | {"limits": {"cpu": "40m", "memory": "128Mi"}}
    lab.soon(
        "control: a LimitRange with a ratio refuses a pod without limits", lambda: not lab.admit(pod("ranged/trial", labels=UNMESHED))[0]
    )
    lab.becomes("the sidecar keeps that ratio", lambda: bool(sidecar(burstable)))


def identity(lab: MeshLab) -> None:
    """A pod has no rights, and gets only the identity of its own token"""
    rights = [run(f"kubectl -n shop auth can-i --list --as system:serviceaccount:{account}") for account in ["shop:web", "default:default"]]
    lab.check("a meshed account has no more rights than any other", rights[0] == rights[1] and "pods" not in rights[0], rights[0])
    spec = lab.shop.pod("web")["spec"]
    sources = [source for volume in spec["volumes"] for source in volume.get("projected", {}).get("sources", [])]
    audiences = [source["serviceAccountToken"].get("audience") for source in sources if "serviceAccountToken" in source]
    lab.equal("its only token is for the controller", audiences, ["bellwether-gateway"])
    lab.equal(
        "the application mounts nothing of the sidecar",
        {each["name"] for each in spec["containers"][0]["volumeMounts"]},
        {"programs", "shared"},
    )

    request = run(
        "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout asked.key -subj /CN=billing "
        f"-addext subjectAltName=URI:{spiffe_id('shop', 'billing')}"
    )
    address = lab.get("Service", f"{SYSTEM}/{RELEASE}")["spec"]["clusterIP"]

    def ask(options: str) -> tuple[int, str]:
        return lab.ask_controller(RELEASE, address, "/v1/mesh", {"request": request}, run(f"kubectl create token web {options}").strip())

    bound = f"--bound-object-kind Pod --bound-object-name {lab.app('web').name}"
    chain = json.loads(ask(f"--audience {audiences[0]} {bound}")[1])["issued"]["chain"]
    shown = run("openssl x509 -noout -text", chain)
    lab.check("web asks for billing's name, and gets its own", spiffe_id("shop", "web") in shown and "billing" not in shown, shown)
    lab.equal("a token for the API server gets nothing", ask(bound)[0], 401)
    lab.equal("nor does one that belongs to no pod", ask(f"--audience {audiences[0]}")[0], 401)


def unprotected(lab: MeshLab) -> None:
    """A pod is older than the label of its namespace: its policy and `check` say so, until it is replaced"""

    def check() -> tuple[int, str]:
        done = subprocess.run(["bellwether-gateway", "check", "-n", "older"], capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    status, said = check()
    lab.check("`check` refuses a namespace that does not exist", status == 1 and "does not exist" in said, said)
    lab.namespace("older", meshed=False)
    lab.start(pod("older/store-0"))
    lab.becomes("control: outside the mesh, the pod is no problem", check, (0, "No problem found.\n"))
    lab.namespace("older")
    only_web = {"allow": {"peers": [spiffe_id("older", "web")]}}
    lab.add(service("older/store", "store"), policy("older/store", reference("store"), route=only_web))
    lab.has("BellwetherPolicy", "older/store", "Accepted=True", "Enforced=False/UnprotectedPods")
    lab.check("`kubectl get` shows it", "UnprotectedPods" in run("kubectl -n older get bellwetherpolicies"))
    status, said = check()
    lab.check("`check` names pod and policy", status == 3 and "Pod older/store-0" in said and "BellwetherPolicy older/store" in said, said)
    for replica in lab.items("Pod", SYSTEM):
        metrics = f"curl -sk https://{replica['status']['podIP']}:8443/metrics"
        expected = ["_mesh_pods_without_sidecar 1\n", "_mesh_policies_not_in_force 1\n"]
        lab.soon("a controller counts both", lambda metrics=metrics, expected=expected: all(line in run(metrics) for line in expected))
    lab.delete("Pod", "older/store-0")
    lab.start(pod("older/store-1"))
    lab.becomes("with a new pod, `check` passes", check, (0, "No problem found.\n"))
    accepted = {"Accepted=True", "Accepted=True/Accepted"}
    lab.becomes("and the condition goes", lambda: lab.conditions("BellwetherPolicy", "older/store"), accepted)


def lifecycle(lab: MeshLab) -> None:
    """A pod that runs to its end, and probes that only connect"""
    call = f"{SERVICES} call get://orders"
    lab.add(pod("shop/job", call, initContainers=[container("own", call)], restartPolicy="Never"))
    pods = {kind: pod(f"shop/{kind}") for kind in ["liveness", "readiness"]}
    for kind, item in pods.items():
        item["spec"]["containers"][0][f"{kind}Probe"] = {"tcpSocket": {"port": 5000}, "periodSeconds": 1, "failureThreshold": 600}
    lab.add(*pods.values())
    lab.becomes(
        "an init container calls a strict Service, and the pod ends", lambda: lab.get("Pod", "shop/job")["status"]["phase"], "Succeeded"
    )
    lab.becomes("a liveness probe of a closed port leaves a pod ready", lambda: shop.is_ready(lab.get("Pod", "shop/liveness")))
    lab.soon(
        "control: a readiness probe fails",
        lambda: any(
            event["involvedObject"]["name"] == "readiness" and "Readiness probe failed" in event["message"]
            for event in lab.items("Event", "shop")
        ),
    )
    lab.check("control: and keeps it unready", not statuses(lab.get("Pod", "shop/readiness"))["app"]["ready"])
