#!/usr/bin/env python3
"""Checks the status page in Chromium, one situation at a time, each with a proxy of its own."""

import argparse
import contextlib
import json
import os
import pty
import re
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import failover
from browser import Browser
from stage import MARKUP, ROLE, Proxy, Service, look, until

HEBREW = "שלום"
#: Notes each state of the page's head, so that a test can judge all that have been shown without catching each in time.
RECORDER = """window.states = [];
new MutationObserver(() => states.push({
  verdict: document.body.dataset.verdict,
  headline: document.getElementById('headline').textContent,
  problems: document.getElementById('problems').hidden ? '' : document.getElementById('problems').textContent,
})).observe(document.getElementById('clock'), { subtree: true, childList: true, characterData: true })"""


class Case(Proxy):
    """A proxy and the browser. Whatever it starts ends with the case."""

    def __init__(self, browser: Browser, stack: contextlib.ExitStack, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.browser, self.stack = browser, stack
        self.clients = stack.enter_context(ThreadPoolExecutor(400))
        stack.callback(self.kill)
        # A page that went on polling would fill the console of the next case.
        stack.callback(self.visit, None)

    def service(self, port: int = 0) -> Service:
        service = Service(port)
        self.stack.callback(service.is_responsive.set)
        return service

    def serve(self, cluster: dict[str, Any], **route: Any) -> None:
        """Starts the proxy with the route `shop` to the cluster `app`, and opens its page."""
        self.write(routes=[{"name": "shop", "cluster": "app", **route}], clusters={"app": cluster})
        self.start()
        self.visit()

    def visit(self, query: str | None = "") -> None:
        with self.browser.navigation():
            self.browser.call("Page.navigate", url="about:blank" if query is None else f"http://{self.admin}/{query}")
        if query is not None:
            until("the first overview", lambda: self.browser.text("#headline") not in ("Connecting", "No connection to the proxy"))

    def click(self, selector: str) -> None:
        self.browser.run(f"document.querySelector({json.dumps(selector)}).click()")

    def follow(self, selector: str, name: str) -> None:
        """Clicks on the link with this name, which must lead to the name's own view."""
        with self.browser.navigation():
            self.click(f'{selector} a[href="?name={name}"]')
        self.browser.shows("#scope", f"only {name}")

    def send(self, method: str = "GET", path: str = "/") -> Future:
        return self.clients.submit(self.request, method, path)

    @contextlib.contextmanager
    def traffic(self, path: str = "/") -> Iterator[list[Future]]:
        """Sends five requests a second, whether or not the earlier ones have been answered."""
        sent, is_over = [], threading.Event()

        def keep_sending() -> None:
            while not is_over.wait(0.2):
                sent.append(self.send("GET", path))

        sender = self.clients.submit(keep_sending)
        try:
            yield sent
        finally:
            is_over.set()
            sender.result()

    def judgements(self, count: int) -> None:
        """Waits until the proxy has judged its state so many more times."""
        for _ in range(count):
            before = self.api("overview")["time"]
            until("the next judgement", lambda before=before: self.api("overview")["time"] != before)

    def look(self, scene: str) -> None:
        look(self.out, self.browser, scene)


def search(case: Case) -> None:
    """Each of 200 clusters can be found, and the names in problems and explanations are links."""
    browser, service = case.browser, case.service()
    names = [f"team-{number:03}" for number in range(200)]
    routes = [{"name": f"to-{name}", "match": {"path": f"/api/{number}"}, "cluster": name} for number, name in enumerate(names)]
    case.write(routes=routes, clusters={name: {"endpoints": [service.address]} for name in names})
    case.start()
    case.visit()
    assert "team-187" not in browser.text("#flow")
    case.click("#list")
    for shown in range(50, 400, 50):
        browser.shows("#found-note", f"{shown} of 400")
        case.click("#more")
    until("the whole list", lambda: browser.run("new Set([...document.querySelectorAll('#results a')].map(a => a.href)).size") == 400)
    browser.submit("#sought", MARKUP)
    browser.shows("#found-note", "no route or cluster matches")
    browser.submit("#sought", "/api/199")
    browser.shows("#results", "to-team-199")
    browser.run("document.getElementById('sought').value = ''; document.getElementById('sought').focus()")
    browser.call("Input.insertText", text="M-187")
    browser.shows("#results", "team-187")
    case.follow("#results", "team-187")
    browser.shows("#flow", "path /api/187")

    case.visit("?name=team-19")
    browser.shows("#results", "team-199")
    assert browser.text("#headline") == "there is no route or cluster team-19"
    case.visit()
    assert all("404" in message for message in browser.console())
    for name in ("to-team-150", "team-150"):
        case.visit()
        browser.submit("#request", "GET /api/150")
        browser.shows("#way", "route to-team-150")
        case.follow("#way", name)
    service.status = 500
    with case.traffic("/api/160"):
        browser.shows("#subline", "The proxy has 1 problem elsewhere")
        case.visit()
        browser.shows("#problems", "concerns to-team-160")
        case.follow("#problems", "team-160")


def leaders(case: Case, hold: object) -> list[Service]:
    members = [case.service() for _ in range(2)]
    members[0].term = 1
    # On a busy machine, a late probe must not add a second failover.
    leader = {**ROLE, "interval": "200ms", "timeout": "30s", "max_age": "2m", "hold": hold}
    case.serve({"endpoints": [member.address for member in members], "leader": leader}, timeout="2m")
    case.browser.shows("#flow", "leader")
    until("a leader", lambda: case.request("POST", "/") == 200)
    case.judgements(2)
    members[0].term = 0
    until("the loss of the leader", lambda: case.api("leaders/app")["phase"] == "no_leader")
    return members


def waiting_writes(case: Case) -> None:
    """The number of writes that waited stays on the page after the failover."""
    old, new = leaders(case, {"max_wait": "2m", "max_failover": "2m"})
    writes = [case.send("POST") for _ in range(7)]
    until("seven waiting writes", lambda: case.api("leaders/app")["hold"]["waiting"] == 7)
    new.term = 2
    assert [write.result() for write in writes] == [200] * 7
    case.browser.shows("#failovers", "7 writes waited for up to ")
    assert f"{new.address} replaced {old.address} as the leader" in case.browser.text("#failovers")
    case.follow("#failovers", "app")
    case.browser.shows("#failovers", "and none was refused")


def assert_one_verdict(browser: Browser) -> None:
    states = browser.run("states")
    assert states
    for state in states:
        is_green = state["verdict"] == "fine" or "No problems" in state["problems"]
        assert not (is_green and "failed" in state["headline"]), state


def refused_writes(case: Case) -> None:
    """Refused writes are counted, and the page never calls them failed and fine at once."""
    _, new = leaders(case, "off")
    case.browser.run(RECORDER)
    assert [case.request("POST", "/") for _ in range(5)] == [503] * 5
    new.term = 2
    case.browser.shows("#failovers", "5 writes failed")
    assert_one_verdict(case.browser)


def shutdown(case: Case) -> None:
    """The whole page and the view of one cluster both show a refused reload and a shutdown."""
    browser, service = case.browser, case.service()
    case.serve({"endpoints": [service.address]}, timeout="10m")
    case.config.write_text("routes: 7")
    case.visit("?name=app")
    browser.shows("#problems", "The new configuration was refused")
    service.is_responsive.clear()
    slow = case.send()
    until("the slow request", lambda: service.requests == 1)
    case.process.terminate()
    for query in ("?name=app", ""):
        case.visit(query)
        browser.shows("#headline", "The proxy is stopping and refuses new connections")
        assert browser.run("document.body.dataset.verdict") == "degraded"
        assert "undrain" not in browser.text("#problems")
    assert case.request("GET", "/") is None
    service.is_responsive.set()
    assert slow.result() == 200
    browser.shows("#headline", "No connection")


def tabs(case: Case) -> None:
    """More tabs than the browser has connections all work, also when each has been told to watch requests."""
    browser = case.browser
    case.serve({"endpoints": [case.service().address]})
    first, others = browser.session, []
    for _ in range(8):
        others.append(browser.open_tab())
        case.visit()
        browser.submit("#tap [name=route]", "shop")
        browser.shows("#tap-note", "watching")
    case.command("breaker", "shop", "open")
    for browser.session in [*others, first]:
        browser.call("Page.bringToFront")
        browser.shows("#headline", "shop is in maintenance")
        browser.submit("#request", "GET /")
        browser.shows("#way", "route shop")
    for browser.session in others:
        browser.call("Page.close")
    browser.session = first


def focus(case: Case) -> None:
    """Enter opens the route that has the focus, although traffic has made all others more important."""
    browser = case.browser
    routes = [{"name": name, "match": {"path": f"/{name}"}, "cluster": "app"} for name in "abcdefgh"]
    case.write(routes=routes, clusters={"app": {"endpoints": [case.service().address]}})
    case.start()
    case.visit()
    browser.run("document.querySelector('#flow a[href=\"?name=b\"]').focus()")
    with contextlib.ExitStack() as stack:
        for name in "efgh":
            stack.enter_context(case.traffic(f"/{name}"))
        until("other routes", lambda: browser.run("document.querySelector('#flow a[href=\"?name=a\"]') === null"))
    assert browser.run("document.activeElement.textContent") == "b"
    with browser.navigation():
        browser.call("Input.dispatchKeyEvent", type="keyDown", key="Enter", code="Enter", windowsVirtualKeyCode=13, text="\r")
    assert browser.run("location.search") == "?name=b"


def details(case: Case) -> None:
    """Listeners, paths and connections are shown, and long names, Hebrew, code and times are readable."""
    browser, services = case.browser, [case.service() for _ in range(3)]
    pods = [
        {"address": service.address, "labels": {"name": f"checkout-service-primary-7d9f8b6c5d-x{number}k2p"}}
        for number, service in enumerate(services)
    ]
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        tcp = reserved.getsockname()
        case.write(
            listeners={"web": case.web, "redis": {"address": f"127.0.0.1:{tcp[1]}", "tcp": {"cluster": "store"}}},
            routes=[{"name": "cart", "match": {"path_prefix": "/cart"}, "cluster": HEBREW}],
            clusters={HEBREW: {"endpoints": pods}, "store": {"endpoints": [services[0].address]}},
        )
        case.start()
    for _ in range(2):
        case.stack.enter_context(socket.create_connection(tcp))
    browser.call("Emulation.setTimezoneOverride", timezoneId="Asia/Kolkata")
    case.command("endpoint", HEBREW, services[2].address, "drain", "--reason", f"see `runbook` \u202e{MARKUP}")
    case.visit()
    browser.shows("#flow", "2 open connections")
    assert "path_prefix /cart" in browser.text("#flow")
    assert all(part in browser.text("#listeners") for part in ("web", case.web, "redis", "tcp"))
    browser.shows("#problems", f"see runbook %E2%80%AE{MARKUP}")
    assert browser.text("#problems .why code") == "runbook"
    # The title is "NAME: ADDRESS is drained". Without isolation, the address would be drawn to the left of the name.
    browser.resize(1000, "light")
    name, address = (browser.run(f"document.querySelector('.what b {part}').getClientRects()[0].left") for part in ("a", "span"))
    assert name < address
    started = datetime.fromtimestamp(min(event["time"] for event in case.api("overview")["events"].values()) // 1000, UTC)
    assert f"{started:%H:%M:%S}" in browser.text("#events") and browser.text("#clock").endswith(" UTC")
    browser.submit("#sought", "checkout")
    browser.shows("#results", "endpoint checkout-service")
    case.look("details")


def stale_during_hang(case: Case) -> None:
    """A cache that hides a hanging server is reported for the whole outage."""
    service = case.service()
    case.serve({"endpoints": [service.address]}, cache={"ttl": "1s", "stale_while_revalidate": "10m"})
    assert case.request("GET", "/") == 200
    service.is_responsive.clear()
    with case.traffic() as sent:
        case.browser.shows("#headline", "is serving stale responses")
        case.browser.run(RECORDER)
        # This outlasts the timeout of the first refresh.
        case.judgements(70)
        states = case.browser.run("states")
        case.look("stale")
    assert all(state["verdict"] == "degraded" and "stale" in state["problems"] for state in states), states
    assert {request.result() for request in sent} == {200}


def stale_during_outage(case: Case) -> None:
    """While the cache answers every request, the headline is about stale data and not about errors."""
    service = case.service()
    check = {"path": "/", "interval": "200ms"}
    case.serve({"endpoints": [service.address], "health_check": check}, cache={"ttl": "1s", "stale_if_error": "1h"})
    with case.traffic() as sent:
        until("a cached page", lambda: sent and sent[0].done())
        case.judgements(2)
        case.browser.run(RECORDER)
        service.kill()
        case.browser.shows("#flow", "out of rotation")
        case.browser.shows("#headline", "is serving stale responses")
        case.judgements(12)
        assert "is serving stale responses" in case.browser.text("#headline")
        assert not any("users get errors" in state["problems"] for state in case.browser.run("states"))
    assert {request.result() for request in sent} == {200}


def idle(case: Case) -> None:
    """Without traffic, the page says that it does not know whether an ejected endpoint is back."""
    browser, (good, bad) = case.browser, (case.service(), case.service())
    case.serve({"endpoints": [good.address, bad.address], "load_balancing": "round_robin"})
    bad.kill()
    with case.traffic():
        browser.shows("#problems", "1 of 2 endpoints is out of rotation")
    case.service(bad.server_port)
    browser.shows("#problems", "Waits for traffic")
    assert "The last known state is" in browser.text("#problems") and "probe request" not in browser.text("#problems")
    assert "waiting for traffic to test it" in browser.text("#flow")
    case.look("idle")
    with case.traffic():
        browser.shows("#headline", "All is well")


def start_demo(case: Case, *options: str) -> Callable[[], dict[str, Any]]:
    """Opens the page of a demo. The result kills the leader, and returns the failover once it has disturbed a write."""
    keys, terminal = pty.openpty()
    case.stack.callback(os.close, keys)
    with case.log.open("a") as log:
        # The demo takes keys only from a terminal that it controls.
        command = ["setsid", "--ctty", case.binary, "demo", "--listen", case.web, "--admin", case.admin, *options]
        case.process = subprocess.Popen(command, stdin=terminal, stdout=terminal, stderr=log)
    os.close(terminal)
    case.logs("q quit")
    case.visit()
    case.judgements(2)
    assert "has no leader" not in case.browser.text("#events")

    def kill_leader() -> dict[str, Any]:
        known = case.api("overview")["failovers"]

        def fresh() -> list[dict[str, Any]]:
            return [it for key, it in case.api("overview")["failovers"].items() if key not in known and it["waited"] + it["failed"]]

        os.write(keys, b"k")
        until("the failover", fresh)
        case.judgements(2)
        return fresh()[0]

    return kill_leader


def demo(case: Case) -> None:
    """Each failover of the demo is listed with its waiting writes, under the names that the terminal uses."""
    kill_leader = start_demo(case)
    for _ in range(4):
        listed = kill_leader()
        assert listed["waited"] > 0 and listed["failed"] == 0, listed
        case.browser.shows("#failovers", listed["text"])
        leader = re.findall(r"(node-\d) is the leader", case.log.read_text())[-1]
        assert case.browser.run("document.querySelector('#failovers [data-name]').dataset.name") == leader
    assert leader in case.browser.text("#flow")
    case.look("demo")


def demo_without_hold(case: Case) -> None:
    """Writes that the demo refuses during a failover get one verdict."""
    kill_leader = start_demo(case, "--no-hold")
    case.browser.run(RECORDER)
    failed = kill_leader()["failed"]
    case.browser.shows("#events", f"{failed} writes to ledger failed during a failover")
    case.look("demo-without-hold")
    case.judgements(12)
    assert_one_verdict(case.browser)


def postgres(case: Case) -> None:
    """A real primary crashes with a transaction open, three sessions wait, and the replica is promoted."""
    browser, servers = case.browser, case.stack.enter_context(failover.pair())
    old, new = (f"127.0.0.1:{port}" for port in (servers.primary, servers.replica))
    leader = {**failover.LEADER, "hold": {"max_wait": "2m", "max_failover": "2m"}}
    case.write(
        listeners={"sql": {"address": case.web, "postgres": {"cluster": "db"}}},
        clusters={"db": {"endpoints": [old, new], "leader": leader}},
    )
    case.start()
    case.visit()
    busy, *others = (case.stack.enter_context(contextlib.closing(failover.session(case.web))) for _ in range(4))
    busy.rows("BEGIN; INSERT INTO orders VALUES (0)")
    browser.shows("#flow", "4 open connections")
    case.judgements(2)
    servers.crash()
    browser.shows("#headline", "db has no leader")
    writes = [case.clients.submit(session.rows, "INSERT INTO orders VALUES (1)") for session in others]
    browser.shows("#problems", "(3 waiting now)")
    case.look("postgres-waiting")
    servers.promote()
    for write in writes:
        write.result()
    assert len(servers.query(servers.replica, "SELECT id FROM orders")) == 3
    browser.shows("#failovers", f"{new} replaced {old} as the leader")
    until("the counts", lambda: re.search(r"\. 3 writes waited for up to .*, and 1 write failed\.", browser.text("#failovers")))
    case.look("postgres")


QUICK = [search, waiting_writes, refused_writes, focus, details]
SLOW = [shutdown, tabs, postgres, demo, demo_without_hold, idle, stale_during_outage, stale_during_hang]


def main() -> None:
    cases = {case.__name__: case for case in QUICK + SLOW}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="CASE", help=f"any of {', '.join(cases)}; all by default")
    parser.add_argument("--quick", action="store_true", help="run the cases that continuous integration does")
    parser.add_argument("--binary", type=Path, default=Path("target/debug/bellwether"))
    parser.add_argument("--chromium", default="chromium")
    parser.add_argument("--out", type=Path, default=Path("target/page"), help="folder for the screenshots and the logs")
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        contextlib.closing(Browser(args.chromium, Path(folder) / "profile")) as browser,
    ):
        for run in [cases[name] for name in args.names] or (QUICK if args.quick else QUICK + SLOW):
            began = time.monotonic()
            with contextlib.ExitStack() as stack:
                run(Case(browser, stack, args.binary.resolve(), Path(folder), args.out, run.__name__))
            # The browser reports each failed connection itself.
            messages = [message for message in browser.console() if not message.startswith("Failed to load resource: net::ERR_")]
            assert not messages, messages
            print(f"{run.__name__}: passed in {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main()
