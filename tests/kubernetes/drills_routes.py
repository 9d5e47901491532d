"""Routes and rules: those of Services, of a Gateway, and of a namespace's ConfigMap."""

import collections
import json
import re
import uuid

import yaml

import gateway_lab
from authority import spiffe_id
from control_plane import Json, attempt, get, run
from drills_lab import HTTP, RESET, MeshLab, Running, caller_of, outcome, pod, policy, reference, service
from gateway_lab import GROUP, manifest, request

BILLING = {"allow": {"peers": [spiffe_id("shop", "billing")]}}
REFUNDS = {"name": "refunds", "workloads": "shop/orders", "match": {"port": 8080, "path": "/refund", "method": "POST"}}


def file_with(*routes: Json) -> Json:
    return manifest("ConfigMap", "shop/bellwether", data={"bellwether.yaml": yaml.safe_dump({"routes": list(routes)})})


def at_orders(lab: MeshLab, caller: Running, path: str = "/refund", host: str = "orders") -> set[str]:
    """What becomes of a POST, by the Service and by the address of each pod."""
    targets = [("orders.shop", 80), *((item["status"]["podIP"], 8080) for item in lab.shop.pods("app=orders"))]
    return {caller.seen_as(target, path, port, method="POST", headers={"host": host}) for target, port in targets}


def open_to_web(lab: MeshLab) -> Running:
    """Also waits for the end of an earlier part's rule."""
    web = lab.app("web")
    lab.becomes("control: without a rule, web may refund", lambda: at_orders(lab, web), {"shop/web"})
    return web


def bad_file(lab: MeshLab) -> None:
    """A typo in the ConfigMap is refused when it is applied"""
    web = open_to_web(lab)
    lab.add(file_with(REFUNDS | BILLING))
    lab.becomes("a rule in the ConfigMap holds", lambda: at_orders(lab, web), {"403"})
    admitted, said = lab.admit(file_with(REFUNDS | {"alow": BILLING["allow"]}))
    lab.check("`alow` is refused, with the word that was meant", not admitted and "`alow`" in said and "`allow`" in said, said)


def bad_policy(lab: MeshLab) -> None:
    """An invalid policy is refused when it is applied, and so is one with a Secret that its writer may not read"""
    lab.add(policy("shop/stored", reference("later"), route={"retry": 3}))
    for name in ["new", "stored"]:
        admitted, said = lab.admit(policy(f"shop/{name}", reference("later"), route={"retries": 3}))
        lab.check(f"`retries` is refused in a {name} policy", not admitted and "`route.retries`" in said, said)

    leader = {"preset": "postgres", "user": "bellwether", "password_secret": {"name": "login", "key": "password"}}
    early = json.dumps(policy("shop/trial", reference("later"), cluster={"leader": leader}, secrets_for=["*/*"]))
    create = "sh -c 'kubectl create --dry-run=server --validate=false --as writer --as-group writers -f - 2>&1'"
    run("kubectl -n shop create role policies --verb create --resource bellwetherpolicies")
    run("kubectl -n shop create rolebinding policies --role policies --user writer")
    lab.soon("a Secret that the writer may not read is refused", lambda: "may not read Secret shop/login" in attempt(create, early)[1])
    run("kubectl -n shop create role login --verb get --resource secrets --resource-name login")
    run("kubectl -n shop create rolebinding login --role login --group writers")
    lab.soon("with that right, the policy may come before Secret and Service", lambda: attempt(create, early)[0])
    lab.becomes("and kubectl warns", lambda: "Warning: Service shop/later does not exist" in attempt(create, early)[1])


def file_routes(lab: MeshLab) -> None:
    """A rule with the Service's port below another route; every spelling of a Service; a bad file that has passed the webhook"""
    web = open_to_web(lab)
    timeout = {"name": "reports", "listeners": ["in", "out"], "match": {"host": "reports"}, "timeout": "1s", "circuit_breaker": "off"}
    lab.add(service("shop/reports", "legacy"))
    lab.becomes("control: without a route, a slow request is answered", lambda: web.request("reports", "/slow").status, 200)
    lab.add(file_with(timeout, REFUNDS | BILLING | {"match": REFUNDS["match"] | {"port": 80}}))
    lab.becomes("a rule holds with the Service's port", lambda: at_orders(lab, web), {"403"})
    lab.equal("and with the host of a route above it", at_orders(lab, web, host="reports"), {"403"})
    lab.equal("billing passes", at_orders(lab, lab.app("billing")), {"shop/billing"})
    names = ["reports", "reports.shop", "reports.shop.svc.cluster.local", web.resolve("reports")]
    lab.becomes("a timeout holds for every spelling", lambda: {web.request(name, "/slow").status for name in names}, {504})

    with lab.without_checks():
        lab.soon("control: without the webhook, a typo is stored", lambda: lab.apply(file_with(REFUNDS | {"alow": {}})) is None)
    [new] = lab.start(pod("shop/new", serviceAccountName="orders"))
    lab.becomes("a new pod starts with the last good file", lambda: new.request("reports", "/slow").status, 504)
    lab.equal("and the rule still holds", at_orders(lab, web), {"403"})


def canary(lab: MeshLab) -> None:
    """An HTTPRoute of a Service holds for a caller in another namespace, however it spells the name"""

    def servers(host: str, count: int) -> collections.Counter[str]:
        address = lab.visitor.resolve("orders.shop")
        replies = [lab.visitor.request(address, headers={"host": host}) for _ in range(count)]
        return collections.Counter(reply.echo.get("pod", str(reply.status)).split("-")[0] for reply in replies)

    lab.need_gateway_api()
    lab.becomes("control: without a route, all go to orders", lambda: servers("orders.shop", 30), {"orders": 30})
    backends = [{"name": "orders", "port": 80, "weight": 75}, {"name": "billing", "port": 80, "weight": 25}]
    lab.add(manifest("HTTPRoute", "shop/canary", spec={"parentRefs": [reference("orders")], "rules": [{"backendRefs": backends}]}))
    lab.has("HTTPRoute", "shop/canary", "Accepted=True", "ResolvedRefs=True")
    lab.soon("the route reaches the caller", lambda: servers("orders.shop", 10)["billing"])
    for host in ["orders.shop", "orders.shop.svc.cluster.local"]:
        counts = servers(host, 200)
        # Six standard deviations.
        lab.check(
            f"{counts['billing']} of 200 calls to {host} go to the canary",
            set(counts) == {"orders", "billing"} and abs(counts["billing"] - 50) < 37,
            counts,
        )
    lab.undo.close()
    lab.becomes("none do when it is deleted", lambda: servers("orders.shop", 60), {"orders": 60})


def refused_routes(lab: MeshLab) -> None:
    """A sidecar cannot load the routes of a Service, because its ConfigMap has taken the name of their cluster"""
    lab.need_gateway_api()
    lab.namespace("clash")
    clusters = {"clusters": {"billing.shop:80": {"endpoints": [f"{lab.app('legacy').address}:8080"]}}}
    rules = [{"backendRefs": [{"name": "billing", "port": 80}]}]
    lab.add(
        manifest("ConfigMap", "clash/bellwether", data={"bellwether.yaml": yaml.safe_dump(clusters)}),
        service("shop/routed", "orders"),
        manifest("HTTPRoute", "shop/routed", spec={"parentRefs": [reference("routed")], "rules": rules}),
    )
    lab.has("HTTPRoute", "shop/routed", "Accepted=True")
    [caller] = lab.start(pod("clash/caller"))
    lab.equal("calls do not pass by the routes", {caller.seen_as("routed.shop") for _ in range(3)}, {RESET})
    lab.equal("control: another Service works", caller.seen_as("orders.shop"), "clash/default")
    lab.becomes("`edges` says so", lambda: "refuses the routes" in str(lab.edges("clash")["pods"]))
    lab.delete("ConfigMap", "clash/bellwether")
    lab.becomes("without the ConfigMap, the route holds", lambda: caller.request("routed.shop").echo.get("pod"), lab.app("billing").name)


def peers(lab: MeshLab) -> None:
    """`allow.peers` of a Service and of one rule of its route, however the pods are called"""
    lab.need_gateway_api()
    web = open_to_web(lab)
    billing = lab.app("billing")
    backends = {"backendRefs": [{"name": "orders", "port": 80}]}
    rules = [{"name": "refunds", "matches": [{"path": {"value": "/refund"}, "method": "POST"}], **backends}, backends]
    lab.add(
        manifest("HTTPRoute", "shop/orders", spec={"parentRefs": [reference("orders")], "rules": rules}),
        policy("shop/refunds", {"group": GROUP, "kind": "HTTPRoute", "name": "orders", "sectionName": "refunds"}, route=BILLING),
    )
    lab.becomes("with a policy on the rule, web may not", lambda: at_orders(lab, web), {"403"})
    lab.equal("but it may do the rest", at_orders(lab, web, "/"), {"shop/web"})
    lab.equal("and billing may refund", at_orders(lab, billing), {"shop/billing"})
    lab.has("BellwetherPolicy", "shop/refunds", "Accepted=True")
    lab.delete("HTTPRoute", "shop/orders")
    lab.has("BellwetherPolicy", "shop/refunds", "Accepted=False/TargetNotFound")
    lab.soon("the pods learn that the route is gone", lambda: lab.app("orders").sidecar_has("former:HTTPRoute"))
    lab.equal("its rule still holds, and no more", [at_orders(lab, web), at_orders(lab, web, "/")], [{"403"}, {"shop/web"}])

    lab.add(policy("shop/orders", reference("orders"), route=BILLING))
    lab.has("BellwetherPolicy", "shop/orders", "Accepted=True")
    lab.becomes("with one on the Service, web may do nothing", lambda: at_orders(lab, web, "/"), {"403"})
    lab.equal("and billing everything", at_orders(lab, billing, "/"), {"shop/billing"})

    lab.add(service(f"{lab.visitor.namespace}/visitor", "visitor", HTTP, {"name": "tcp", "port": 9090}))
    lab.becomes("control: web reaches a TCP port", lambda: web.greeting(lab.visitor.address, 9090), web.address)
    lab.add(policy("other/visitor", reference("visitor") | {"sectionName": "tcp"}, route=BILLING))
    lab.becomes("a policy on that port refuses it", lambda: web.greeting(lab.visitor.address, 9090) or RESET, RESET)
    lab.equal("but not billing", outcome(lambda: billing.greeting(lab.visitor.address, 9090)), billing.address)
    lab.equal("nor on another port", web.seen_as(lab.visitor.address, port=8080), "shop/web")
    lab.add(policy("shop/typo", reference("order"), route=BILLING))
    lab.has("BellwetherPolicy", "shop/typo", "Accepted=False/TargetNotFound")
    lab.undo.close()
    open_to_web(lab)


def service_policy(lab: MeshLab) -> None:
    """A policy on a Service has a timeout, retries, a breaker and a rule; one on its namespace closes the rest"""
    web = open_to_web(lab)
    billing = lab.app("billing")
    lab.add(service("shop/reports", "legacy"))
    lab.becomes("control: without a policy, a slow request is answered", lambda: web.request("reports", "/slow").status, 200)
    lab.equal("control: and a failure is passed on", web.request("reports", "/flaky?before").status, 500)
    lab.add(policy("shop/reports", reference("reports"), route={"retry": {"num_retries": 2, "retry_on": "5xx"}}))
    lab.becomes("with one, two retries hide two failures", lambda: web.request("reports", f"/flaky?{uuid.uuid4()}").status, 200)
    retried = r'_retries_total\{.*route="reports.shop:80/policy".*\} [1-9]'
    lab.check("the caller's sidecar has made them", re.search(retried, get(f"{web.address}:9901", "/metrics")[1]))
    breaker = {"consecutive_failures": 2, "open_duration": "10m", "max_open_duration": "10m"}
    lab.add(policy("shop/reports", reference("reports"), route={"timeout": "900ms", "circuit_breaker": breaker}))
    lab.becomes("a slow request times out", lambda: web.request("reports", "/slow").status, 504)
    lab.becomes("and the breaker opens", lambda: web.request("reports", "/slow").status, 503)

    lab.becomes("control: another namespace may call", lambda: at_orders(lab, lab.visitor, "/"), {"other/default"})
    rules = [{"match": {"method": "POST", "path_prefix": "/refund"}, **BILLING}]
    whole = {"group": "", "kind": "Namespace", "name": "shop"}
    lab.add(
        policy("shop/orders", reference("orders"), route={"rules": rules}),
        policy("shop/all", whole, route={"allow": {"peers": [spiffe_id("shop", "*")]}, "retry": 2}),
    )
    lab.becomes("a policy on the namespace refuses it", lambda: at_orders(lab, lab.visitor, "/"), {"403"})
    lab.becomes("a rule on the Service refuses web", lambda: at_orders(lab, web), {"403"})
    cause = f"rule 1 of `allow:orders.shop:80/policy:orders` does not admit {spiffe_id('shop', 'web')}"
    lab.becomes("the log names rule and caller", lambda: cause in run("kubectl -n shop logs -l app=orders -c bellwether --tail 100"))
    lab.equal("others pass", [at_orders(lab, web, "/"), at_orders(lab, billing)], [{"shop/web"}, {"shop/billing"}])
    lab.undo.close()
    open_to_web(lab)


def open_gateway(lab: MeshLab) -> str:
    """Returns its address when it leads to orders. It stays for later parts."""
    lab.need_gateway_api()
    lab.apply(gateway_lab.gateway("shop/edge"), gateway_lab.route("shop/edge", "edge", "shop.test", "orders"))
    address = lab.address("shop/edge")
    lab.becomes(
        "a Gateway reaches a strict pod under its own name", lambda: caller_of(request(address, "shop.test")), "shop/edge-bellwether"
    )
    return address


def gateway(lab: MeshLab) -> None:
    """A Gateway reaches a strict pod, and a rule can name it"""
    address = open_gateway(lab)
    lab.equal("control: a pod without a sidecar does not", lab.app("legacy").seen_as("orders"), RESET)
    web = lab.app("web")
    with lab.undo:
        lab.add(policy("shop/edge", reference("orders"), route={"allow": {"peers": [spiffe_id("shop", "edge-bellwether")]}}))
        lab.becomes("a rule that names the Gateway refuses web", lambda: at_orders(lab, web), {"403"})
        lab.equal("and admits the Gateway", {request(address, "shop.test").status for _ in range(10)}, {200})
    open_to_web(lab)
