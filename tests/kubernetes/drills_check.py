"""Drills of `check` and of the callers' view: what counts as a failure in each protocol, and what does not."""

import contextlib
import subprocess
import threading
import time
from collections.abc import Callable, Iterator

from control_plane import Json, attempt, run
from drills_lab import ECHO, HTTP, RESET, UNMESHED, MeshLab, outcome, pod, policy, reference, service
from gateway_lab import manifest

CLEAN = "No problem found.\n"


def check(namespace: str) -> str:
    done = subprocess.run(["bellwether-gateway", "check", "-n", namespace], capture_output=True, text=True, check=False)
    if done.returncode != (0 if done.stdout == CLEAN else 3):
        raise RuntimeError(f"exit code {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


@contextlib.contextmanager
def repeating(*calls: Callable[[], object]) -> Iterator[None]:
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(0.3):
            for call in calls:
                outcome(call)

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def finds(lab: MeshLab, claim: str, namespace: str, text: str) -> None:
    def probe() -> str:
        time.sleep(1)
        said = check(namespace)
        return text if text in said else said

    lab.becomes(claim, probe, text)


def failed_calls(lab: MeshLab) -> None:
    """HTTP, gRPC and TCP calls in the view; `check` fails for errors, denials and missing pods, but not for ordinary events"""
    lab.namespace("calls")
    lab.add(
        service("calls/app", "app", HTTP),
        service("calls/rpc", "app", {"name": "grpc", "port": 7070}),
        service("calls/raw", "app", {"name": "tcp", "port": 9090}),
        service("calls/unused", "nothing"),
        policy("calls/retry", reference("app"), route={"retry": {"num_retries": 2, "retry_on": "5xx"}}),
    )
    _, caller, outsider = lab.start(
        pod("calls/app", f"exec {ECHO} serve grpc"), pod("calls/caller", "sleep 900"), pod("calls/outsider", "sleep 900", labels=UNMESHED)
    )

    def shown(name: str) -> Json:
        time.sleep(1)
        return next((call for call in lab.edges("calls")["traffic"]["calls"] if call["to"] == f"calls/{name}"), {})

    def shows(claim: str, name: str, **expected: object) -> None:
        lab.becomes(claim, lambda: {key: value for key, value in shown(name).items() if key in expected}, expected)

    def connect() -> str:
        return caller.greeting("raw", 9090)

    lab.becomes("control: strict mode refuses the outsider", lambda: outsider.seen_as("app"), RESET)
    with repeating(connect, lambda: outsider.seen_as("app"), lambda: caller.request("app", "/status/404"), lambda: caller.request("app", "/status/403")):
        shows("the application's own 403 and 404 are successes", "app", protocol="http", success_rate=1, refusals_per_second=0)
        shows("TCP connections are counted", "raw", protocol="tcp", success_rate=None, failures_per_second=0, p50_ms=None)
        lab.becomes("retries are counted", lambda: caller.request("app", f"/flaky?{time.time()}") and shown("app")["retries_per_second"] > 0)
        lab.equal("none of this fails `check`, nor does an unused Service without pods", check("calls"), CLEAN)

    with repeating(lambda: attempt(f"kubectl -n calls exec caller -c app -- {ECHO} grpc rpc:7070 30 fail")):
        shows("gRPC errors are failures", "rpc", protocol="http", success_rate=0, trouble="errors")

    with repeating(connect):
        typo = policy("calls/typo", reference("raw"), route={"allow": {"peers": ["spiffe://cluster.local/ns/calls/sa/defautl"]}})
        lab.add(typo)
        finds(lab, "a policy that refuses every TCP caller is found", "calls", "Service calls/raw refuses callers by policy (likely cause)")
        shows("its caller has no successes", "raw", success_rate=0, trouble="refused")
        lab.remove(typo)
        lab.apply(service("calls/raw", "nothing", {"name": "tcp", "port": 9090}))
        finds(lab, "so is a TCP Service without pods", "calls", "Service calls/raw has no ready pods (likely cause)")
        lab.apply(service("calls/raw", "app", {"name": "tcp", "port": 9090}))
        finds(lab, "`check` passes when the calls succeed again", "calls", CLEAN)


def rolling_update(lab: MeshLab) -> None:
    """`check` stays clean while a Deployment replaces its pods under load"""
    with lab.shop.load("web", "once://orders"):
        lab.soon("control: the view has the calls", lambda: any(call["success_rate"] for call in lab.edges()["traffic"]["calls"]))
        finds(lab, "`check` passes before the update", "shop", CLEAN)
        said = set()
        with repeating(lambda: said.add(outcome(lambda: check("shop")))):
            run("kubectl -n shop rollout restart deployment/orders")
            lab.shop.settle("orders")
            # The last calls to the old pods are in the next report.
            time.sleep(12)
        lab.equal("and throughout it", said, {CLEAN})


def deleted_secret(lab: MeshLab) -> None:
    """`check` names a deleted Secret while a policy still uses its last content"""
    lab.namespace("vault")
    login = manifest("Secret", "vault/login", stringData={"password": "for-a-test"})
    leader = {"preset": "postgres", "user": "bellwether", "password_secret": {"name": "login", "key": "password"}}
    lab.add(service("vault/db", "db", {"port": 5432}), login)
    lab.add(policy("vault/db", reference("db"), cluster={"leader": leader}, secrets_for=["vault/default"]))
    lab.has("BellwetherPolicy", "vault/db", "Accepted=True")
    finds(lab, "control: with the Secret, `check` passes", "vault", CLEAN)
    lab.remove(login)
    finds(lab, "without it, `check` fails", "vault", "Secret vault/login is deleted but still in use")
    lab.apply(login)
    finds(lab, "until it is restored", "vault", CLEAN)
