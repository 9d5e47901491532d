"""The traffic view, as `edges`, `check` and the page of `graph` show it. These parts need Chromium."""

import contextlib
import json
import os
import re
import shutil
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from control_plane import ROOT, Json, attempt, run, until
from drills_lab import RELEASE, MeshLab, Running, outcome, pod, policy, reference, service
from gateway_lab import SYSTEM, manifest, request
from shop import PROGRAMS, SHARED

sys.path.append(str(ROOT / "tests/page"))
from browser import Browser
from graph import command

CHAIN = ["web", "orders", "payments", "ledger"]
#: Requests per second. The last link of the chain can serve ten.
USUAL, TOO_MANY = 6, 30
#: Seconds within which a cause must be named, and after which the figures cover only the current load.
DEADLINE = 30


class Generator:
    """Sends requests at a fixed rate, however slowly they are answered, and records when each one ended and whether it succeeded."""

    def __init__(self, lab: MeshLab, caller: Running, host: str) -> None:
        self.rate, self.paths = USUAL, ["/"]
        self.results: list[tuple[float, bool]] = []
        self.caller, self.host, self.address = caller, host, caller.resolve(host)
        self.stopped = threading.Event()
        lab.undo.callback(self.stopped.set)
        threading.Thread(target=self.generate, daemon=True).start()

    def generate(self) -> None:
        due, sent = time.monotonic(), 0
        # A new thread inherits the network namespace.
        with self.caller.network():
            while not self.stopped.wait(due - time.monotonic()):
                paths = self.paths
                threading.Thread(target=self.send, args=[paths[sent % len(paths)]], daemon=True).start()
                due += 1 / self.rate
                sent += 1

    def send(self, path: str) -> None:
        status = outcome(lambda: request(self.address, self.host, path).status)
        self.results.append((time.monotonic(), status == 200))

    def last(self, seconds: float) -> list[bool]:
        return [succeeded for ended, succeeded in self.results if ended > time.monotonic() - seconds]


@contextlib.contextmanager
def page(options: str, kubeconfig: str = "") -> Iterator[Browser]:
    with (
        command("bellwether-gateway", kubeconfig or os.environ["KUBECONFIG"], options) as url,
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile,
        contextlib.closing(Browser("chromium", Path(profile))) as browser,
    ):
        browser.call("Page.navigate", url=url)
        browser.shows("#clock", "live")
        yield browser


def link(name: str) -> Json:
    following = "".join(CHAIN[CHAIN.index(name) + 1 :][:1])
    return pod(f"store/{name}", f"exec {PROGRAMS}/conda/bin/python3 /shared/chain.py {following}", serviceAccountName=name)


def start_chain(lab: MeshLab) -> Generator:
    shutil.copy(Path(__file__).with_name("chain.py"), SHARED)
    lab.namespace("store")
    until("the end of an earlier chain", lambda: not lab.items("Pod", "store"))
    for name in CHAIN:
        lab.add(manifest("ServiceAccount", f"store/{name}"), service(f"store/{name}", name))
    client, *_ = lab.start(pod("store/shopper", "sleep 3600"), *map(link, CHAIN))
    until("the chain", lambda: client.request("web").status == 200)
    return Generator(lab, client, "web")


def view_figures(lab: MeshLab) -> None:
    """Rates and success rates along a chain agree with the load generator's own counts within 5 %"""
    load = start_chain(lab)
    for load.rate, load.paths in [(USUAL, ["/"]), (8, [*["/"] * 4, "/fail"])]:
        time.sleep(DEADLINE + 5)
        calls, results = lab.edges("store")["traffic"]["calls"], load.last(DEADLINE)
        lab.equal("each link has a row", sorted(call["to"] for call in calls), sorted(f"store/{name}" for name in CHAIN))
        for field, counted in [("requests_per_second", len(results) / DEADLINE), ("success_rate", sum(results) / len(results))]:
            shown = [round(call[field], 3) for call in calls]
            lab.check(f"{field}: counted {counted:.3f}, shown {shown}", all(abs(each - counted) <= counted * 0.05 for each in shown))


def likely_cause(lab: MeshLab) -> None:
    """The deepest of four services loses its pods, denies its caller and is overloaded: `graph` and `check` name it within 30 s"""
    load = start_chain(lab)
    browser = lab.undo.enter_context(page("-n store"))

    def check() -> tuple[bool, str]:
        time.sleep(0.5)
        return attempt("bellwether-gateway check -n store")

    def is_well() -> bool:
        return all(load.last(5)) and browser.text("#headline") == "No Service is failing" and "ledger" in browser.text("#calls") and check()[0]

    def names(cause: str) -> bool:
        is_clean, said = check()
        blamed = re.findall(r"^Service (.*) \(likely cause\)", said, re.MULTILINE)
        marked = browser.run("[...document.querySelectorAll('.node.cause')].map(node => node.dataset.id)")
        is_named = all(re.match(f"store/ledger .*{cause}", text) for text in [*blamed, browser.text("#headline")])
        return not is_clean and len(blamed) == 1 and marked == ["service/store/ledger"] and is_named

    @contextlib.contextmanager
    def incident(cause: str) -> Iterator[None]:
        lab.becomes("control: neither finds a problem in the working chain", is_well)
        began = time.monotonic()
        yield
        with contextlib.suppress(RuntimeError):
            until(cause, lambda: names(cause), 2 * DEADLINE)
        took = time.monotonic() - began
        lab.check(f"both name ledger and `{cause}` after {took:.0f} s", took <= DEADLINE, check()[1] + browser.text("body"))
        time.sleep(max(0, DEADLINE - took))
        # A server that is still working through abandoned requests answers nobody, so an overload can turn into timeouts.
        later = cause.replace("overloaded", "(overloaded|does not respond in time)")
        lab.check("and still name ledger when 30 s have passed", names(later), check()[1] + browser.text("body"))
        print(run("bellwether-gateway edges -n store"), flush=True)
        browser.resize(1120, "light")
        (ROOT / "target/page").mkdir(parents=True, exist_ok=True)
        browser.screenshot(ROOT / f"target/page/graph-{cause.replace(' ', '-')}.png")

    with incident("no ready pods"):
        lab.remove(link("ledger"))
    lab.start(link("ledger"))
    denial = policy("store/ledger", reference("ledger"), route={"allow": {"peers": ["spiffe://cluster.local/ns/store/sa/web"]}})
    with incident("refuses"):
        lab.add(denial)
    lab.remove(denial)
    # Impatient callers turn an overload into errors, while patient ones only build up a queue.
    for path in ["/hurry", "/"]:
        with incident("overloaded"):
            load.rate, load.paths = TOO_MANY, [path]
        load.rate = 2
    lab.equal("the browser's console is empty", browser.console(), [])


def view_rights(lab: MeshLab) -> None:
    """A user sees the traffic of only those namespaces in which they may list pods"""
    lab.namespace("payroll")
    lab.add(service("payroll/salaries", "salaries"), manifest("ServiceAccount", "shop/developer"))
    [accountant] = lab.start(pod("payroll/accountant", "sleep 3600"))
    for caller, host in [(lab.app("web"), "orders"), (lab.app("billing"), "salaries.payroll"), (accountant, "orders.shop")]:
        Generator(lab, caller, host)

    def grant(namespace: str, role: str) -> None:
        run(f"kubectl -n {namespace} create rolebinding developer --role {role} --serviceaccount shop:developer")

    def grant_pods(namespace: str) -> None:
        run(f"kubectl -n {namespace} create role developer --verb list --resource pods")
        grant(namespace, "developer")

    config = json.loads(run("kubectl config view --flatten --minify -o json"))
    config["users"][0]["user"] = {"token": lab.api.token_of("shop", "developer")}
    kubeconfig = lab.api.folder / "developer.kubeconfig"
    kubeconfig.write_text(json.dumps(config))
    options = f"-A --controller {SYSTEM}/{RELEASE}"
    has_started, said = attempt(f"env KUBECONFIG={kubeconfig} timeout 60 bellwether-gateway graph {options}")
    lab.check("without the viewer Role, `graph` ends and names it", not has_started and f"Role {RELEASE}-viewer" in said, said)

    grant(SYSTEM, f"{RELEASE}-viewer")
    grant_pods("shop")
    hidden = {"payroll", "salaries", "accountant"}
    lab.becomes("control: an administrator sees both namespaces", lambda: hidden - set(re.findall(r"\w+", json.dumps(lab.edges()["traffic"]))), set())
    with page(options, str(kubeconfig)) as browser:
        browser.shows("#calls", "shop/web")
        browser.shows("#notes", "leaves out")
        data = browser.run("fetch('traffic').then(response => response.text())")
        lab.check("the developer's browser gets no name from the other namespace", not any(name in data for name in hidden), data)
        grant_pods("payroll")
        lab.becomes("control: with the right, the open page shows it", lambda: all(name in browser.text("#calls") for name in hidden))
