"""Procedures that must not break traffic, and the warnings that lead to them."""

import json
import re

from control_plane import ROOT, Json, attempt, run
from drills_lab import RESET, UNMESHED, MeshLab, pod, policy, reference, service
from drills_pods import APPS
from gateway_lab import manifest

UNLABEL = "kubectl label namespace shop bellwether/mesh-"
RESTART = "kubectl -n shop rollout restart deployment"


def warnings(command: str, item: Json | None = None) -> str:
    """What kubectl prints if the command gets a warning. Nothing is changed."""
    is_quiet, said = attempt(f"{command} --dry-run=server --warnings-as-errors", json.dumps(item))
    return "" if is_quiet else said


def leaving(lab: MeshLab) -> None:
    """A strict namespace with an access policy leaves the mesh under load, by the commands of the guide"""

    def rejoin() -> None:
        run("kubectl label namespace shop --overwrite bellwether/mesh=true")
        run(RESTART)
        lab.shop.settle(*APPS)
        run("kubectl annotate namespace shop --overwrite bellwether/mode=strict")

    def without_sidecar() -> set[str]:
        return {legacy.seen_as(item["status"]["podIP"], port=8080) for item in lab.shop.pods("app=orders")}

    section = (ROOT / "docs/sidecar.md").read_text().split("\n## Remove a namespace from the mesh")[1].split("\n## ")[0]
    make_permissive, remove_rules, *leave = re.findall(r"^ +(kubectl .*)", section, re.MULTILINE)
    legacy = lab.app("legacy")
    lab.add(policy("shop/refunds", reference("orders"), route={"allow": {"peers": ["spiffe://cluster.local/ns/shop/sa/web"]}}))
    lab.undo.callback(rejoin)
    lab.becomes("removing the label first warns of mode and policy", lambda: re.findall("is strict|`peers`", warnings(UNLABEL)), ["is strict", "`peers`"])
    opt_out = json.dumps({"spec": {"template": {"metadata": {"labels": UNMESHED}}}})
    lab.check("a single workload is warned too", "is strict" in warnings(f"kubectl -n shop patch deployment web -p '{opt_out}'"))
    bare = json.dumps({"metadata": {"labels": {"bellwether/mesh": None}, "annotations": None}})
    lab.check("so is an update that removes label and mode together", "`peers`" in warnings(f"kubectl patch namespace shop -p '{bare}'"))

    with lab.shop.load("web", "once://orders", "once://orders/other") as load:
        lab.equal("control: a pod that lost its sidecar now would be reset", without_sidecar(), {RESET})
        run(make_permissive)
        lab.becomes("control: after the first step, it would get 403", without_sidecar, {"403"})
        run(remove_rules)
        lab.becomes("after the second step, nothing warns", lambda: warnings(UNLABEL), "")
        for command in leave:
            run(command)
        lab.shop.settle(*APPS)
        lab.equal("no sidecar is left", lab.shop.sidecars(), [])
        lab.check_load("from strict to plain text", load)


def server_limit(lab: MeshLab) -> None:
    """A limit on a Service warns that it is per caller, and the remedy that it names is enforced at the server"""
    limit = {"rate_limit": {"rate": "1/h", "burst": 5}}
    said = warnings("kubectl apply -f -", policy("shop/limit", reference("orders"), route=limit))
    lab.check("the policy gets a warning", "each calling pod" in said, said)
    lab.namespace("limited")
    route = {"name": "limit", "workloads": "limited/default", "match": {"port": 8080}, **limit}
    lab.add(manifest("ConfigMap", "limited/bellwether", data={"bellwether.yaml": json.dumps({"routes": [route]})}), service("limited/app", "app"))
    probed = pod("limited/app")
    probed["spec"]["containers"][0]["readinessProbe"] = {"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5}
    [server] = lab.start(probed)
    lab.soon("the Service has its pod", lambda: server.address in run("kubectl -n limited get endpoints app"))
    statuses = [caller.request("app.limited").status for caller in map(lab.app, APPS) for _ in range(5)]
    lab.equal("with a route in the ConfigMap, three callers share one limit, and probes use none of it", statuses, [200] * 5 + [429] * 10)
