"""Drills of a shop that has a Gateway, a TCP database and an outside host: its incidents, its egress policy, and a canary."""

import contextlib
import json
import os
import re
import shutil
import signal
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import checkout
import gateway_lab
from control_plane import ROOT, Json, attempt, run, until
from drills_check import CLEAN, check, finds, repeating
from drills_lab import RELEASE, RESET, UNMESHED, MeshLab, Running, outcome, pod, policy, reference, service
from drills_view import DEADLINE, Generator, page
from gateway_lab import SYSTEM, manifest
from shop import PROGRAMS, SHARED, is_ready, process, statuses

#: The node has both addresses, and pods know them by these names.
PAY, MAIL = "198.51.100.7", "198.51.100.8"
ALIASES = [{"ip": PAY, "hostnames": [checkout.PROVIDER]}, {"ip": MAIL, "hostnames": ["mail.example"]}]


def member(name: str) -> Json:
    role = name.split("/")[1]
    return pod(name, f"exec {PROGRAMS}/conda/bin/python3 /shared/checkout.py {role}", hostAliases=ALIASES)


def prepare(lab: MeshLab, namespace: str) -> None:
    shutil.copy(Path(checkout.__file__), SHARED)
    lab.namespace(namespace)
    for address in (PAY, MAIL):
        run(f"ip address replace {address}/32 dev eth0")
        host = lab.undo.enter_context(checkout.server("provider", SHARED, address))
        threading.Thread(target=host.serve_forever, daemon=True).start()
        lab.undo.callback(host.shutdown)


@contextlib.contextmanager
def broken(role: str) -> Iterator[None]:
    fault = SHARED / f"{role}.fault"
    fault.touch()
    try:
        yield
    finally:
        fault.unlink()


def three_incidents(lab: MeshLab) -> None:
    """The Service behind a Gateway, its database and an outside host break in turn: `graph` and `check` name each within 30 s"""
    prepare(lab, "market")
    lab.need_gateway_api()
    item = member("market/checkout")
    pause = {"preStop": {"exec": {"command": ["sleep", "3"]}}}
    item["spec"]["containers"][0] |= {"readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1}, "lifecycle": pause}
    item["spec"] |= {"restartPolicy": "Always", "terminationGracePeriodSeconds": 10}
    labels = item["metadata"]["labels"]
    template = {"metadata": {"labels": labels}, "spec": item["spec"]}
    lab.add(
        manifest("Deployment", "market/checkout", spec={"selector": {"matchLabels": labels}, "template": template}),
        service("market/checkout", "checkout"),
        service("market/db", "db", {"name": "mysql", "port": 3306}),
        gateway_lab.gateway("market/edge"),
        gateway_lab.route("market/edge", "edge", "edge-bellwether", "checkout"),
    )
    _, user = lab.start(member("market/db"), pod("market/user", "sleep 3600", UNMESHED))
    lab.address("market/edge")
    load = Generator(lab, user, "edge-bellwether")
    browser = lab.undo.enter_context(page("-n market"))

    def is_well() -> bool:
        time.sleep(1)
        return set(load.last(5)) == {True} and check("market") == CLEAN and browser.text("#headline") == "No Service is failing"

    def names(cause: str) -> bool:
        time.sleep(0.5)
        blamed = re.findall(r"^(?:Service|Outside host|Gateway Service) (\S+) .*\(likely cause\)", check("market"), re.MULTILINE)
        marked = browser.run("[...document.querySelectorAll('.node.cause')].map(node => node.dataset.id)")
        return blamed == [cause] and len(marked) == 1 and marked[0].endswith(cause)

    lab.becomes("control: neither finds a problem in the working shop", is_well)
    edges = {("market/edge-bellwether", "market/checkout"), ("market/checkout", "market/db"), ("market/checkout", checkout.PROVIDER)}
    lab.becomes("each connection is an edge", lambda: {(call["from"], call["to"]) for call in lab.edges("market")["traffic"]["calls"]}, edges)
    for role, cause in [("checkout", "market/checkout"), ("db", "market/db"), ("provider", checkout.PROVIDER)]:
        with broken(role):
            began = time.monotonic()
            with contextlib.suppress(RuntimeError):
                until(cause, lambda: names(cause), 2 * DEADLINE)  # noqa: B023 -- it is called at once
            took = time.monotonic() - began
            lab.check(f"both name {cause} after {took:.0f} s", took <= DEADLINE, check("market") + browser.text("body"))
            time.sleep(max(0, DEADLINE - took))
            lab.check("and still do when 30 s have passed", names(cause), check("market") + browser.text("body"))
            print(run("bellwether-gateway edges -n market --history"), flush=True)
            browser.resize(1120, "light")
            clipped = browser.run("(table => table.scrollWidth - table.clientWidth)(document.getElementById('history'))")
            lab.equal("no column of the history is clipped", clipped, 0)
            (ROOT / "target/page").mkdir(parents=True, exist_ok=True)
            browser.screenshot(ROOT / f"target/page/graph-{role}.png")
        lab.becomes("both are quiet after the repair", is_well)

    def has_both() -> set[str]:
        time.sleep(1)
        history = json.loads(run("bellwether-gateway edges -n market --history --json"))["traffic"]["history"]
        return {edge["to"] for edge in history if {point["failing"] for point in edge["points"]} == {False, True}}

    # The incidents may have touched every period so far.
    lab.becomes("the history has the good and the bad times of each edge", has_both, {to for _, to in edges})

    said = set()
    with repeating(lambda: said.add(outcome(lambda: check("market")))):
        for name in ("checkout", "edge-bellwether"):
            run(f"kubectl -n market rollout restart deployment/{name}")
            run(f"kubectl -n market rollout status deployment/{name} --timeout 4m")
        # The last calls of the old pods are in the next report.
        time.sleep(20)
    lab.equal("`check` stays quiet while the Service and the Gateway replace their pods", said, {CLEAN})

    run("kubectl -n market scale deployment/edge-bellwether --replicas 0")
    lab.becomes("both name a Gateway that has lost its pods", lambda: names("market/edge-bellwether"))
    run("kubectl -n market scale deployment/edge-bellwether --replicas 1")
    lab.becomes("until one is back", is_well)
    lab.remove(service("market/checkout", "checkout"))
    finds(lab, "`check` names a route whose Service is gone", "market", "Service market/checkout does not exist")
    lab.equal("the browser's console is empty", browser.console(), [])


def egress(lab: MeshLab) -> None:
    """The steps of docs/egress.md: print a policy, audit it, enforce it, and give a host a breaker"""
    prepare(lab, "billing")
    caller, other = lab.start(*(pod(f"billing/{name}", "sleep 900", hostAliases=ALIASES) for name in ("invoices", "reports")))
    namespace = {"group": "", "kind": "Namespace", "name": "billing"}

    def status(address: str, name: str, source: Running = caller) -> object:
        time.sleep(0.2)
        return outcome(lambda: source.request(address, port=8080, headers={"host": name}).status)

    def printed() -> str:
        time.sleep(1)
        return run("bellwether-gateway egress -n billing")

    def objections() -> list[str]:
        time.sleep(1)
        return re.findall("An egress policy (.*)", run("bellwether-gateway edges -n billing"))

    lab.equal("control: without a policy, the call passes", status(PAY, checkout.PROVIDER), 200)
    lab.becomes("`egress` prints the host", lambda: '{ hosts: ["pay.example"], ports: [8080] }  # invoices' in printed())
    text = printed()
    run("kubectl apply -f -", text)
    lab.undo.callback(attempt, "kubectl -n billing delete bellwetherpolicy egress")
    lab.has("BellwetherPolicy", "billing/egress", "Accepted=True")

    seen = set()
    with repeating(lambda: seen.add(status(MAIL, "mail.example")), lambda: status(PAY, checkout.PROVIDER)):
        expected = ["in audit mode would deny the calls of billing/invoices to mail.example:8080"]
        lab.becomes("an audit reports the other host", objections, expected)
        lab.equal("and lets its calls through", set(seen), {200})
        run("kubectl apply -f -", text.replace("mode: audit", "mode: enforce"))
        lab.becomes("enforcing denies them", lambda: status(MAIL, "mail.example"), 403)
        lab.becomes("which the view shows", objections, ["denies the calls of billing/invoices to mail.example:8080"])
    lab.equal("the allowed host is still reached", status(PAY, checkout.PROVIDER), 200)
    lab.equal("a connection to another port is reset", outcome(lambda: caller.greeting(MAIL, 25)), RESET)
    log = run("kubectl -n billing logs invoices -c bellwether")
    lab.check("the caller's log has the reason", "mail.example:8080" in log and "billing/egress" in log, log)
    finds(lab, "a denial that harms no Service does not fail `check`", "billing", CLEAN)

    settings = {"circuit_breaker": {"consecutive_failures": 5}}
    own = {"workloads": ["reports"], "allow": [{"hosts": ["mail.example"], "ports": [8080], "route": settings}]}
    lab.add(policy("billing/reports", namespace, egress=own))
    lab.becomes("a workload's policy adds a host for it", lambda: status(MAIL, "mail.example", other), 200)
    lab.equal("and for no other", status(MAIL, "mail.example"), 403)
    with broken("provider"):
        lab.becomes("its breaker opens when the host fails", lambda: status(MAIL, "mail.example", other), 503)

    for wrong, message in [({"allow": [{"hosts": ["https://pay.example"]}]}, "is not a host"), ({"mode": "audit"}, "needs `allow` or `deny`")]:
        is_admitted, said = lab.admit(policy("billing/wrong", namespace, egress=wrong))
        lab.check(f"`kubectl apply` refuses {wrong}", not is_admitted and message in said, said)


def resolved_names(lab: MeshLab) -> None:
    """A policy goes by the names that a pod has resolved: for a database, after a restart of the sidecar, and without a controller"""
    prepare(lab, "ledger")
    for address in (PAY, MAIL):
        database = lab.undo.enter_context(checkout.server("db", SHARED, address))
        database.daemon_threads = True
        threading.Thread(target=database.serve_forever, daemon=True).start()
        lab.undo.callback(database.shutdown)
    [caller] = lab.start(pod("ledger/books", "sleep 900"))
    lab.add(service("ledger/members", "db", {"name": "mysql", "port": 3306}, clusterIP="None"))

    def resolve(name: str) -> str:
        return caller.execute(f"""{PROGRAMS}/conda/bin/python3 -c 'import socket; print(socket.gethostbyname("{name}"))'""").strip()

    def responds(address: str) -> bool:
        time.sleep(0.2)
        with contextlib.suppress(OSError), caller.connect(address, 3306) as connection:
            connection.sendall(b"?")
            return connection.recv(1) == b"!"
        return False

    def scale(replicas: int) -> None:
        run(f"kubectl -n {SYSTEM} scale deployment/{RELEASE} --replicas {replicas}")
        until(f"{replicas} controllers", lambda: list(map(is_ready, lab.items("Pod", SYSTEM))) == [True] * replicas)

    addresses = [resolve(f"db.{stage}.example") for stage in ("staging", "production")]
    lab.equal("control: without a policy, both databases respond", list(map(responds, addresses)), [True, True])
    rule = '{ hosts: ["db.staging.example"], ports: [3306] }'
    lab.becomes("`egress` prints the name of a database", lambda: rule in run("bellwether-gateway egress -n ledger"))
    namespace = {"group": "", "kind": "Namespace", "name": "ledger"}
    lab.add(policy("ledger/egress", namespace, egress={"allow": [{"hosts": ["*.staging.example"]}]}))
    lab.becomes("a wildcard tells them apart, without a new lookup", lambda: list(map(responds, addresses)), [True, False])
    finds(lab, "`check` has no objection", "ledger", CLEAN)

    lab.undo.callback(scale, 2)
    scale(0)
    os.kill(process(caller.item, "bellwether"), signal.SIGKILL)
    lab.soon("a killed sidecar comes back", lambda: statuses(item := lab.get("Pod", "ledger/books"))["bellwether"]["restartCount"] and is_ready(item))
    lab.equal("and still tells them apart", list(map(responds, addresses)), [True, False])
    [moved] = lab.start(pod("ledger/db", f"exec {PROGRAMS}/conda/bin/python3 /shared/checkout.py db", UNMESHED))
    lab.equal("control: by its bare address, a new pod counts as outside", responds(moved.address), False)
    lab.becomes("DNS has the new pod", lambda: outcome(lambda: resolve("members")), moved.address)
    lab.becomes("which the policy then leaves alone", lambda: responds(moved.address))


def canary_recipe(lab: MeshLab) -> None:
    """The script of docs/canary.md promotes a good version, and rolls back one that fails or gets no calls"""
    prepare(lab, "launch")
    lab.need_gateway_api()
    backends = [{"name": "v1", "port": 80, "weight": 100}, {"name": "v2", "port": 80, "weight": 0}]
    lab.add(
        *(service(f"launch/{name}", app) for name, app in [("api", "v1"), ("v1", "v1"), ("v2", "v2")]),
        manifest("HTTPRoute", "launch/api", spec={"parentRefs": [reference("api")], "rules": [{"backendRefs": backends}]}),
    )
    client, *_ = lab.start(pod("launch/client", "sleep 900"), member("launch/v1"), member("launch/v2"))

    def release() -> tuple[bool, str, list[int]]:
        passed, said = attempt(f"env 'STEPS=25 100' HOLD_SECONDS=25 {ROOT}/examples/canary/canary.sh launch api")
        return passed, said, [backend["weight"] for backend in lab.get("HTTPRoute", "launch/api")["spec"]["rules"][0]["backendRefs"]]

    passed, said, weights = release()
    lab.check("without calls, it rolls back", not passed and "no calls" in said and weights == [100, 0], said)
    load = Generator(lab, client, "api")
    lab.becomes("control: the stable version serves", lambda: set(load.last(3)), {True})
    with broken("v2"):
        passed, said, weights = release()
        lab.check("a failing version is rolled back in the first step", not passed and "100 %" not in said and weights == [100, 0], said)
        print(said, run("bellwether-gateway edges -n launch"), sep="\n", flush=True)
    finds(lab, "after which `check` passes again", "launch", CLEAN)
    passed, said, weights = release()
    lab.check("a good version gets all requests", passed and weights == [0, 100], said)
