#!/usr/bin/env python3
"""Shows the status page in Chromium through a failover, an outage, maintenance and restarts, and reads the log."""

import argparse
import contextlib
import signal
import socket
import tempfile
import threading
import time
from pathlib import Path

from browser import Browser
from stage import MARKUP, ROLE, Proxy, Service, look, until

TOKEN = "a-token-for-this-test-only"


class Stage(Proxy):
    """A proxy with services and traffic."""

    def __init__(self, binary: Path, folder: Path, out: Path) -> None:
        super().__init__(binary, folder, out)
        self.orders, self.payments, self.search = ([Service() for _ in range(count)] for count in (3, 2, 10))
        self.orders[0].term = 1
        self.configure({})
        self.start()
        for request in (("GET", "/orders"), ("POST", "/orders"), ("POST", "/pay"), ("GET", "/search")):
            threading.Thread(target=self.load, args=request, daemon=True).start()

    def configure(self, admin: dict[str, object]) -> None:
        labelled = {"address": self.search[0].address, "labels": {"name": MARKUP, "__proto__": "x"}}
        routes = {
            "orders": ("orders", {"consistency": "eventual"}),
            "pay": ("payments", {"circuit_breaker": {"mode": "enforce"}}),
            "search": ("search", {}),
        }
        self.write(
            routes=[
                {"name": name, "match": {"path": f"/{name}"}, "cluster": cluster, **settings}
                for name, (cluster, settings) in routes.items()
            ],
            clusters={
                "orders": {"endpoints": [service.address for service in self.orders], "leader": ROLE},
                "payments": {"endpoints": [service.address for service in self.payments]},
                "search": {"endpoints": [labelled, *(service.address for service in self.search[1:])]},
            },
            admin={"address": self.admin, **admin},
        )

    def load(self, method: str, path: str) -> None:
        while True:
            self.request(method, path)
            time.sleep(0.1)


def tap(stage: Stage, browser: Browser) -> None:
    browser.submit("#tap [name=status]", "2xx")
    browser.shows("#tapped", f"{stage.orders[0].address} (leader)")
    with socket.create_connection(stage.reserved[0].getsockname()) as client:
        browser.submit("#tap [name=status]", "4xx")
        until("the new tap", lambda: not browser.text("#tapped"))
        client.sendall(b"GET /&lt;b&gt; HTTP/1.1\r\nhost: shop\r\n\r\n")
        browser.shows("#tapped", "/&lt;b&gt;")
        browser.shows("#tapped", "shop ·")
    browser.run("document.getElementById('tap-stop').click()")
    browser.shows("#tap-note", "stopped; 1 request")


def failover(stage: Stage, browser: Browser) -> None:
    old, new, _ = stage.orders
    old.status, old.term = None, 0
    browser.shows("#problems", "orders has no leader")
    look(stage.out, browser, "failover")
    new.term = 2
    browser.shows("#events", f"{new.address} has replaced {old.address} as the leader of orders")
    stage.logs('The problem "orders has no leader" is over after')
    old.reads, old.status = 0, 200
    until("reads at the former leader", lambda: old.reads > 5)


def outage(stage: Stage, browser: Browser) -> None:
    for service in stage.payments:
        service.status = 503
    stage.command("endpoint", "search", stage.search[1].address, "drain", "--reason", MARKUP)
    browser.shows("#problems", "Circuit breaker pay opened")
    browser.shows("#problems", MARKUP)
    for selector in ("#headline", ".refusing .why p", ".refusing .you p"):
        until(f"the same {selector} in the terminal", lambda selector=selector: browser.text(selector) in stage.command("status"))
    stage.logs("WARN payments is down.*responds with 503")
    (stage.out / "status.txt").write_text(stage.command("status") + "\n" + stage.command("status", "payments"))
    browser.submit("#request", "POST /pay")
    browser.shows("#way", "503 breaker_open")
    look(stage.out, browser, "breaker")
    for service in stage.payments:
        service.status = 200
    stage.logs(r'The problem "payments is down" is over after .*\. \d+ requests failed')
    stage.command("breaker", "search", "open", "--for", "4s", "--reason", "new index")
    browser.shows("#events", "search is in maintenance")
    stage.logs('The problem "search is in maintenance" is over after')
    look(stage.out, browser, "recovered")


def restarts(stage: Stage, browser: Browser) -> None:
    stage.process.terminate()
    stage.process.wait()
    stage.start()
    until("the events of the new process", lambda: "maintenance" not in browser.text("#events"))
    look(stage.out, browser, "restart", may_fail_to_connect=True)
    stage.process.send_signal(signal.SIGUSR2)
    stage.process.wait()
    browser.shows("#events", "has taken over the state")
    look(stage.out, browser, "upgrade")
    stage.kill()
    browser.shows("#headline", "No connection")
    look(stage.out, browser, "killed", may_fail_to_connect=True)
    stage.start()
    browser.shows("#clock", "live, ")
    look(stage.out, browser, "back", may_fail_to_connect=True)


def token(stage: Stage, browser: Browser) -> None:
    stage.configure({"auth": {"viewer_token": TOKEN, "bearer_token": TOKEN.upper()}})
    browser.shows("#headline", "A token is required")
    browser.console()
    browser.call("Page.navigate", url=f"http://{stage.admin}/?name=search")
    browser.shows("#headline", "A token is required")
    browser.submit("#token", TOKEN)
    browser.shows("#flow", stage.search[-1].address)
    browser.submit("#tap [name=route]", "orders")
    browser.shows("#tap-note", "this token is read-only")
    assert all("403" in message for message in browser.console())
    browser.submit("#tap-token", TOKEN.upper())
    browser.shows("#tapped", "POST /orders")
    look(stage.out, browser, "token")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, default=Path("target/debug/bellwether"))
    parser.add_argument("--chromium", default="chromium")
    parser.add_argument("--out", type=Path, default=Path("target/page"), help="folder for the screenshots and the log")
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        browser = stack.enter_context(contextlib.closing(Browser(args.chromium, folder / "profile")))
        stage = Stage(args.binary.resolve(), folder, args.out)
        stack.callback(stage.kill)
        browser.run("console.log('control')")
        assert browser.console(), "console messages are not seen"
        browser.call("Page.navigate", url=f"http://{stage.admin}/")
        browser.shows("#flow", MARKUP)
        look(stage.out, browser, "well")
        for scene in (tap, failover, outage, restarts, token):
            scene(stage, browser)
    print(f"passed; screenshots and the log are in {args.out}")


if __name__ == "__main__":
    main()
