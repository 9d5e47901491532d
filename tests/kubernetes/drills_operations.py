"""The second day, under load: outages, an upgrade, and new authorities."""

import base64
import collections
import contextlib
import os
import signal
import time
from collections.abc import Iterator

from cryptography import x509
from cryptography.exceptions import InvalidSignature

import gateway_lab
import images
from authority import Authority, spiffe_id
from control_plane import run, start, until
from drills_lab import CHART, CHART_FOLDER, RELEASE, RESET, MeshLab, Running, outcome, pod, policy, reference, service
from drills_routes import BILLING, REFUNDS, at_orders, file_with, open_gateway
from drills_stores import redis
from gateway_lab import SYSTEM, manifest, name_of
from shop import PROGRAMS, is_ready, process, statuses

APPS = ["orders", "mail", "web", "billing"]
SHORT_LIFETIME = "--set mesh.certificateLifetime=30"
ISSUER = f"{SYSTEM}/{RELEASE}-mesh-issuer"


@contextlib.contextmanager
def under_load(lab: MeshLab) -> Iterator[None]:
    """From a sidecar and through a Gateway. Each call to `mail` has a handshake of its own."""
    lab.shop.deploy("mail")
    address = open_gateway(lab)
    with (
        lab.shop.load("web", "post://orders", "once://orders", "smtp://mail:25") as load,
        gateway_lab.load(address, "shop.test", pause=0.2) as results,
    ):
        yield
        lab.check_load("between sidecars", load)
    lab.check(f"through the Gateway: none of {results.total()} calls fails", set(results) == {200}, results)


def database_outside(lab: MeshLab, address: str) -> str:
    """Redis at a private address that is no pod, and that nobody has called."""
    run(f"ip address add {address}/32 dev eth0")
    lab.undo.callback(start("outside", f"{PROGRAMS}/conda/bin/redis-server --bind {address} --protected-mode no").kill)
    until("the database", lambda: "PONG" in outcome(lambda: run(f"redis-cli -h {address} ping")))
    return address


def identity_of(running: Running) -> tuple[x509.Certificate, set[x509.Certificate]]:
    """Its certificate and its roots."""
    own, roots = (x509.load_pem_x509_certificates((running.folder / f"identity/{name}.pem").read_bytes()) for name in ["svid", "roots"])
    return own[0], set(roots)


def is_signed_by(running: Running, root: x509.Certificate) -> bool:
    with contextlib.suppress(ValueError, InvalidSignature):
        return identity_of(running)[0].verify_directly_issued_by(root) is None
    return False


def shop_pods(lab: MeshLab) -> list[Running]:
    return [Running(lab, item) for name in APPS for item in lab.shop.pods(f"app={name}")]


def api_requests(lab: MeshLab) -> None:
    """A pod that starts costs one TokenReview, and its calls cost nothing"""

    def since(first: int) -> collections.Counter[str]:
        asked = [(event["verb"], event.get("objectRef", {}).get("resource")) for event in lab.api.requests_of_pods()[first:]]
        # The controller renews its Lease and its watches, and looks for new kinds, whatever pods do.
        return collections.Counter(f"{verb} {kind}" for verb, kind in asked if verb != "watch" and kind not in [None, "leases"])

    lab.need_gateway_api()
    lab.remove(gateway_lab.gateway("shop/edge"))
    until("the end of Gateways, whose tokens are reviewed too", lambda: not lab.pods("shop/edge"))
    lab.add(*(service(f"shop/called-{number}", "orders") for number in range(20)))
    first = len(lab.api.requests_of_pods())
    callers = lab.start(pod("shop/caller-0"), pod("shop/caller-1"))
    lab.equal("two pods that start cost two reviews", since(first)["create tokenreviews"], 2)
    first = len(lab.api.requests_of_pods())
    targets = [(f"called-{number}", 80) for number in range(20)] + [(lab.app(name).address, 8080) for name in ["orders", "web", "billing"]]
    lab.equal(
        "they call 20 Services and 3 pods", {each.seen_as(host, port=port) for each in callers for host, port in targets}, {"shop/default"}
    )
    # Longer than a poll.
    time.sleep(12)
    lab.equal("that costs no request", since(first), {})
    users = {event["user"]["username"] for event in lab.api.requests_of_pods()}
    lab.equal("no pod but the controller has ever asked", users, {f"system:serviceaccount:{SYSTEM}:{RELEASE}"})


def controllers_away(lab: MeshLab) -> None:
    """All controllers are away for --away seconds; a sidecar restarts, and makes first calls"""

    def scale(replicas: int) -> None:
        run(f"kubectl -n {SYSTEM} scale deployment/{RELEASE} --replicas {replicas}")
        until(f"{replicas} controllers", lambda: list(map(is_ready, lab.items("Pod", SYSTEM))) == [True] * replicas)

    web = lab.app("web")
    billing = lab.app("billing")
    lab.add(
        service("shop/never-called", "orders"),
        file_with(REFUNDS | BILLING, REFUNDS | BILLING | {"name": "own", "workloads": "shop/billing"}),
    )
    lab.add(pod("shop/waiting", schedulingGates=[{"name": "later"}]))
    with under_load(lab), contextlib.ExitStack() as outage:
        lab.soon("a rule is in force", lambda: web.seen_as("billing", "/refund", method="POST") == "403")
        outage.callback(scale, 2)
        scale(0)
        end = time.monotonic() + lab.options.away
        lab.check("no pod is created without its sidecar", not lab.admit(pod("shop/trial"))[0])
        lab.check("control: outside the mesh, pods are", lab.admit(pod("default/trial"))[0])
        lab.patch("Pod", "shop/waiting", {"spec": {"schedulingGates": None}})
        lab.soon(
            "one that was created before waits, and names the address", lambda: ":8443" in str(lab.get("Pod", "shop/waiting")["status"])
        )
        lab.delete("Pod", "shop/waiting")
        time.sleep(max(0, end - time.monotonic()))

        os.kill(process(lab.shop.pod("billing"), "bellwether"), signal.SIGKILL)
        lab.soon(
            "a killed sidecar comes back",
            lambda: statuses(item := lab.shop.pod("billing"))["bellwether"]["restartCount"] and is_ready(item),
        )
        lab.equal("it makes a first call to a Service", billing.seen_as("never-called"), "shop/billing")
        database = database_outside(lab, "172.16.0.5")
        lab.equal("first calls reach a database outside", [redis(each, "ping", database) for each in [billing, web]], ["PONG"] * 2)
        lab.equal("it is called", web.seen_as("billing"), "shop/web")
        lab.equal("it is still strict", lab.app("legacy").seen_as(billing.address, port=8080), RESET)
        lab.equal("rules still hold", at_orders(lab, web) | {web.seen_as("billing", "/refund", method="POST")}, {"403"})
        outage.close()
        lab.add(service("shop/afterwards", "orders"))
        lab.becomes(
            "afterwards sidecars learn of new Services",
            lambda: [each.seen_as("afterwards") for each in [billing, web]],
            ["shop/billing", "shop/web"],
        )


def upgrade(lab: MeshLab) -> None:
    """`helm upgrade` to another image, or from the release of --old, and a restart of all pods"""

    def sidecar_images() -> set[str]:
        return {each["image"] for running in shop_pods(lab) for each in running.item["spec"]["initContainers"]}

    image = images.GATEWAY + "-next"
    run(f"ctr -n k8s.io images tag {images.GATEWAY} {image}")
    lab.add(policy("shop/billing", reference("billing"), route={"allow": {"peers": [spiffe_id("shop", "web")]}}))

    def check_policy(when: str) -> None:
        lab.becomes(f"a policy holds {when}", lambda: [lab.app(name).seen_as("billing") for name in ["web", "orders"]], ["shop/web", "403"])

    with under_load(lab):
        check_policy("before")
        lab.chart = CHART_FOLDER
        run(f"kubectl apply --server-side --force-conflicts -f {CHART_FOLDER}/crds")
        old = list(map(name_of, lab.items("Pod", SYSTEM) + lab.pods("shop/edge")))
        lab.upgrade(f"--set image={image}")
        lab.soon("controllers and Gateways are replaced", lambda: not any(lab.exists("Pod", name) for name in old))
        lab.check("running sidecars stay", image not in sidecar_images())
        check_policy("at these")
        lab.add(service("shop/newer", "newer"))
        [newer] = lab.start(pod("shop/newer"))
        lab.equal("a new sidecar calls them", newer.seen_as("orders"), "shop/default")
        lab.becomes("they learn of it, and call it", lambda: lab.app("web").seen_as("newer"), "shop/web")
        run("kubectl -n shop rollout restart deployment " + " ".join(APPS))
        lab.shop.settle(*APPS)
        lab.equal("restarted pods have the new one", sidecar_images(), {image})
        check_policy("afterwards")


def api_server_away(lab: MeshLab) -> None:
    """The API server is away for longer than a certificate lasts"""
    with under_load(lab):
        lab.upgrade(SHORT_LIFETIME)
        lab.add(service("shop/never-called", "orders"))
        [caller] = lab.start(pod("shop/caller", serviceAccountName="billing"))
        address = caller.resolve("never-called")
        expiry = identity_of(caller)[0].not_valid_after_utc.timestamp()
        lab.api.kill_server()
        try:
            until("the end of the first certificate", lambda: time.time() > expiry)
            last = identity_of(caller)[0]
            lab.becomes("certificates are still renewed", lambda: identity_of(caller)[0] != last)
            lab.equal("a first call to a Service has mutual TLS", caller.seen_as(address), "shop/billing")
            lab.equal("one to a database outside works", redis(caller, "ping", database_outside(lab, "172.16.0.6")), "PONG")
        finally:
            lab.api.start_server()
        lab.add(service("shop/afterwards", "orders"))
        until("the controllers of Kubernetes", lambda: lab.items("EndpointSlice", "shop", "kubernetes.io/service-name=afterwards"))
        lab.becomes("afterwards sidecars learn of new Services", lambda: caller.seen_as("afterwards"), "shop/billing")
        lab.soon("and pods are injected", lambda: all(lab.admit(pod("shop/trial"))[0] for _ in range(5)))


def chart_values(lab: MeshLab) -> None:
    """The controller moves to another port and user, then into the node's network; mode and tracing hold for the whole mesh"""
    lab.namespace("loose", meshed=False)
    [server] = lab.start(pod("loose/server", labels={"bellwether/mesh": "true"}))
    legacy = lab.app("legacy")
    lab.becomes("control: by default, a pod serves callers without a sidecar", lambda: legacy.seen_as(server.address, port=8080), "plain")
    lab.undo.callback(lab.upgrade, "--set port=8443,user=65532,hostNetwork=false,replicas=2,mesh.mode=permissive,mesh.tracing=null")
    lab.upgrade(f"--set port=9443,user=1234,mesh.mode=strict,mesh.tracing.otlp=http://{legacy.address}:8080")
    lab.becomes("`mesh.mode` reaches a running pod", lambda: legacy.seen_as(server.address, port=8080), RESET)
    lab.check("so does `mesh.tracing`", f"{legacy.address}:8080" in server.execute("bellwether config show", "bellwether"))
    users = {item["spec"]["containers"][0]["securityContext"]["runAsUser"] for item in lab.items("Pod", SYSTEM)}
    lab.equal("the controllers have that user", users, {1234})
    lab.becomes("they reach each other at the new port", lambda: lab.edges()["problems"], [])
    run(f"helm upgrade {CHART} --reuse-values --wait --set hostNetwork=true,replicas=1,user=")
    until("the end of former controllers", lambda: len(lab.items("Pod", SYSTEM)) == 1)
    lab.soon("in the node's network, it injects", lambda: lab.admit(pod("shop/trial"))[0])
    lab.equal("and serves a new pod", lab.start(pod("shop/new"))[0].seen_as("orders"), "shop/default")


def new_root(lab: MeshLab) -> None:
    """The issuer's Secret is deleted; the new one signs when all pods trust it, and the old root goes"""

    def root() -> x509.Certificate:
        return x509.load_pem_x509_certificate(base64.b64decode(lab.get("Secret", ISSUER)["data"]["ca.crt"]))

    with under_load(lab):
        lab.upgrade(SHORT_LIFETIME)
        pods = shop_pods(lab)
        restarts = lab.restarts()
        billing = lab.app("billing")
        old = root()
        rule = f"FORWARD -d {billing.address} -p tcp --sport 8443 -j DROP"
        run(f"iptables -I {rule}")
        try:
            lab.delete("Secret", ISSUER)
            new = until("a new issuer", root)
            lab.soon("pods get the new root", lambda: identity_of(pods[0])[1] == {old, new})
            # Longer than the controller waits after the last report.
            time.sleep(16)
            lab.check("it does not sign while one pod lacks it", all(is_signed_by(each, old) for each in pods))
            lab.check("`edges` names that pod", billing.name in str(lab.edges()["pods"]))
        finally:
            run(f"iptables -D {rule}")
        lab.soon("then all get certificates from it", lambda: all(is_signed_by(each, new) for each in pods))
        until("the old root to go", lambda: all(identity_of(each)[1] == {new} for each in pods))
        lab.equal("the old root goes, and no sidecar has restarted", lab.restarts(), restarts)


def issuer(lab: MeshLab) -> None:
    """A Secret that another program keeps becomes the issuer, and then breaks"""
    authority = Authority()
    root = x509.load_pem_x509_certificate(authority.certificate.encode())
    lab.apply(manifest("Secret", f"{SYSTEM}/own", type="kubernetes.io/tls", stringData=authority.issuer()))
    with under_load(lab):
        lab.upgrade("--set mesh.issuer=own")
        pods = shop_pods(lab)
        lab.soon("all pods get certificates from it", lambda: all(is_signed_by(each, root) for each in pods))
        lab.patch("Secret", f"{SYSTEM}/own", {"stringData": {"tls.key": "broken"}})
        lab.soon("`edges` names a broken key", lambda: "tls.key" in str(lab.edges()["problems"]))
        lab.equal("a new pod gets its identity all the same", lab.start(pod("shop/new"))[0].seen_as("orders"), "shop/default")
