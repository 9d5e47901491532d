#!/usr/bin/env python3
"""Shows the page of `bellwether-gateway graph` in Chromium, with a stand-in for the API server.

tests/kubernetes/drills_view.py shows the same page with a real mesh.
"""

import argparse
import contextlib
import http.client
import json
import os
import random
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from browser import Browser

MARKUP = "<img src=x onerror=console.log(1)>"
FIGURES = {"requests_per_second": 20, "success_rate": 1, "p50_ms": 3.2, "p95_ms": 12, "p99_ms": 40}
#: Lists boxes that overlap, texts that leave their box, and edges that pass through a box.
FLAWS = """{
  const nodes = [...document.querySelectorAll('.node')].map(node => [node, node.querySelector('rect').getBoundingClientRect()]);
  const meets = (a, b) => a.left < b.right - 3 && b.left < a.right - 3 && a.top < b.bottom && b.top < a.bottom;
  const points = [...document.querySelectorAll('.edge .line')].flatMap(line => Array.from({ length: 20 }, (_, step) =>
    DOMRect.fromRect(line.getPointAtLength(line.getTotalLength() * step / 20).matrixTransform(line.getScreenCTM()))));
  nodes.flatMap(([node, box]) => [
    nodes.some(([other, its]) => other !== node && meets(box, its)) && 'overlap',
    [...node.querySelectorAll('text')].some(text => text.textContent && text.getBoundingClientRect().right > box.right) && 'text',
    points.some(point => meets(box, point)) && 'edge',
  ].filter(Boolean).map(flaw => `${flaw} at ${node.dataset.id}`));
}"""


@contextlib.contextmanager
def command(program: str, kubeconfig: str, options: str) -> Iterator[str]:
    """Runs `graph`, and yields the address of its page."""
    environment = {**os.environ, "KUBECONFIG": kubeconfig}
    with subprocess.Popen([program, "graph", *options.split()], env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            line = process.stdout.readline()
            assert "http://127.0.0.1:" in line, "graph has not started"
            yield line.split()[-1]
        finally:
            process.terminate()


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.server.is_responsive.wait()
        if self.server.error:
            self.reply(500, {"kind": "Status", "status": "Failure", "code": 500, "message": self.server.error})
        else:
            self.reply(200, {"traffic": self.server.traffic})

    def do_POST(self) -> None:
        """Issues every token and grants every right."""
        self.rfile.read(int(self.headers["content-length"]))
        self.reply(201, {"status": {"token": "any", "allowed": True}})

    def reply(self, status: int, body: object) -> None:
        with contextlib.suppress(OSError):
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    def log_message(self, *_: object) -> None:
        pass


class Cluster(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.traffic: dict[str, Any] = {}
        self.error = ""
        self.is_responsive = threading.Event()
        self.is_responsive.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def kubeconfig(self) -> str:
        clusters = [{"name": "test", "cluster": {"server": f"http://127.0.0.1:{self.server_port}"}}]
        return json.dumps({"clusters": clusters, "contexts": [{"name": "test", "context": {"cluster": "test"}}], "current-context": "test"})

    def show(self, pairs: list[tuple[str, str]], *failing: str) -> None:
        """`pairs` are callers and callees. The last of `failing` is the likely cause."""

        def figures(name: str) -> dict[str, Any]:
            return FIGURES | ({"trouble": "errors", "success_rate": 0.25} if name in failing else {})

        def service(name: str) -> dict[str, Any]:
            found = {"name": f"shop/{name}", "workloads": [f"shop/{name}"], "ready_pods": 2, **figures(name)}
            if name in failing[-1:]:
                problem = {key: f"{key} of {name}" for key in ["state", "effect", "title", "why", "does", "you"]}
                return found | {"likely_cause": True, "summary": "returns errors", "problems": [{"pod": f"shop/{name}-1", **problem}]}
            return found | ({"summary": "fails", "caused_by": [f"shop/{failing[-1]}"]} if name in failing else {})

        calls = [
            {"from": f"shop/{caller}", "to": f"shop/{callee}", "port": 80, "protocol": "http", **figures(callee)}
            for caller, callee in pairs
        ]
        self.traffic = {"calls": calls, "services": [service(name) for name in sorted({callee for _, callee in pairs})]}


def nodes(browser: Browser, selector: str = ".node") -> set[str]:
    return set(browser.run(f"[...document.querySelectorAll('{selector}')].map(node => node.dataset.id.split('/').pop())"))


def click(browser: Browser, selector: str) -> None:
    element = f"document.querySelector('{selector}')"
    box = browser.run(f"{element}.scrollIntoView({{ block: 'center', inline: 'center' }}); {element}.getBoundingClientRect().toJSON()")
    for kind in ["mouseMoved", "mousePressed", "mouseReleased"]:
        browser.call("Input.dispatchMouseEvent", type=kind, x=box["x"] + 6, y=box["y"] + 6, button="left", clickCount=1)


def look(browser: Browser, stem: Path) -> None:
    for width, scheme in [(400, "dark"), (1400, "light")]:
        browser.resize(width, scheme)
        browser.screenshot(stem.with_name(f"{stem.name}-{width}.png"))
        assert browser.run("document.documentElement.scrollWidth") <= width, "the page is too wide"
        assert not (flaws := browser.run(FLAWS)), flaws
    assert not (messages := browser.console()), messages


def incident(cluster: Cluster, browser: Browser, out: Path) -> None:
    long = "a-name-that-is-as-long-as-kubernetes-allows-a-service-name-to-be"
    pairs = [("client", "web"), ("web", "orders"), ("orders", "web"), ("web", "web"), ("web", long), ("orders", MARKUP), ("client", MARKUP)]
    places = "[...document.querySelectorAll('.node')].map(node => node.getAttribute('transform'))"
    cluster.show(pairs)
    browser.shows("#headline", "No Service is failing")
    before = browser.run(places)
    assert not nodes(browser, ".cause")
    cluster.show(pairs, "web", "orders", MARKUP)
    browser.shows("#headline", f"shop/{MARKUP} returns errors")
    browser.shows("#problems", f"why of {MARKUP}")
    assert (nodes(browser, ".cause"), nodes(browser, ".affected"), nodes(browser, ".client")) == ({MARKUP}, {"web", "orders"}, {"client"})
    assert browser.run(places) == before, "the boxes have moved"
    assert browser.run("document.images.length") == 0
    look(browser, out / "graph-incident")
    click(browser, ".cause rect")
    browser.shows("#graph-note", "show all")
    assert nodes(browser) == {"client", "orders", MARKUP}
    click(browser, "#graph-note a")
    browser.shows("#calls", long)


def outside(cluster: Cluster, browser: Browser, out: Path) -> None:
    cluster.show([("edge", "web")])
    traffic = cluster.traffic
    denied = {"from": "shop/web", "to": MARKUP, "port": 443, "protocol": "tcp", "trouble": "denied", "egress": "denied"}
    start = int(time.time()) // 30 * 30 - 600
    points = [
        {"time": start + 30 * step, "calls_per_second": 5, "success_rate": int(step < 15), "failing": step >= 15} for step in range(20)
    ]
    cluster.traffic = {
        "calls": [traffic["calls"][0] | {"from_gateway": True}, FIGURES | denied | {"success_rate": 0}],
        "services": [*traffic["services"], FIGURES | {"name": MARKUP, "kind": "outside", "success_rate": 0}],
        "history": [denied | {"points": points}],
    }
    browser.shows("#history", MARKUP)
    assert (nodes(browser, ".node.gateway"), nodes(browser, ".node.denied")) == ({"edge"}, {MARKUP})
    assert browser.run("document.images.length") == 0
    look(browser, out / "graph-outside")


def crowd(cluster: Cluster, browser: Browser, out: Path) -> None:
    chance = random.Random(1)
    tiers = [
        [f"{name}-{number}" for number in range(count)] for name, count in [("edge", 3), ("web", 8), ("api", 14), ("core", 14), ("db", 10)]
    ]
    pairs = {(chance.choice(tiers[depth - 1]), name) for depth in range(1, 5) for name in tiers[depth]}
    pairs |= {(name, chance.choice(tiers[depth + 1])) for depth in range(4) for name in tiers[depth][::2]}
    pairs |= {(name, "db-0") for name in tiers[1]} | {("web-1", "api-1"), ("api-1", "core-1"), ("core-1", "web-1"), ("core-1", "db-1")}
    cluster.show(sorted(pairs | {("ping", "pong"), ("pong", "ping")}), "web-1", "api-1", "core-1", "db-1")
    browser.shows("#headline", "db-1")
    look(browser, out / "graph-crowd")
    assert "ping" in nodes(browser)
    click(browser, "#only-trouble")
    assert nodes(browser) & {"ping", "db-1"} == {"db-1"}
    click(browser, "#only-trouble")

    cluster.show([(f"job-{number // 10}", f"task-{number}") for number in range(1000)], "task-999")
    browser.shows("#graph-note", "100 of 1100")
    assert nodes(browser, ".cause") == {"task-999"}
    click(browser, "#search")
    browser.call("Input.insertText", text="task-777")
    assert nodes(browser) == {"job-77", "task-777"}


def staleness(cluster: Cluster, browser: Browser) -> None:
    cluster.error = MARKUP
    browser.shows("#subline", MARKUP)
    assert "stale" in browser.text("#headline")
    assert nodes(browser), "the last data is gone"
    cluster.error = ""
    browser.shows("#clock", "live, ")
    cluster.is_responsive.clear()
    browser.shows("#headline", "stale")
    cluster.is_responsive.set()
    browser.shows("#clock", "live, ")


def strangers(cluster: Cluster, browser: Browser, url: str) -> None:
    own = urlsplit(url)
    for host, path, status in [(own.netloc, own.path, 200), (own.netloc, "/", 403), (f"rebound.example:{own.port}", own.path, 403)]:
        with contextlib.closing(http.client.HTTPConnection(own.netloc)) as connection:
            connection.request("GET", f"{path}traffic", headers={"host": host})
            assert connection.getresponse().status == status, (host, path)
    for site, is_readable in [(f"http://127.0.0.1:{cluster.server_port}/", False), (url, True)]:
        with browser.navigation():
            browser.call("Page.navigate", url=site)
        assert browser.run(f"fetch('{url}traffic').then(response => response.ok, () => false)") == is_readable, site
    assert browser.run("try { document.createElement('p').innerHTML = '<b>'; false } catch { true }"), "a string can become markup"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", default="target/debug/bellwether-gateway")
    parser.add_argument("--chromium", default="chromium")
    parser.add_argument("--out", type=Path, default=Path("target/page"), help="folder for the screenshots")
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)
    cluster = Cluster()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        browser = stack.enter_context(contextlib.closing(Browser(args.chromium, folder / "profile")))
        (folder / "kubeconfig").write_text(cluster.kubeconfig())
        with command(args.binary, str(folder / "kubeconfig"), "-A --controller system/bellwether") as url:
            strangers(cluster, browser, url)
            assert browser.console(), "the browser's refusals are not seen in its console"
            browser.shows("#headline", "No recent calls")
            incident(cluster, browser, args.out)
            outside(cluster, browser, args.out)
            crowd(cluster, browser, args.out)
            staleness(cluster, browser)
        browser.shows("#subline", "does not respond")
    print(f"passed; screenshots are in {args.out}")


if __name__ == "__main__":
    main()
