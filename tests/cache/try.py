#!/usr/bin/env python3
"""Two users and a stranger visit real applications, and each must see through the cache what they see without it.

    tests/cache/try.py target/debug/bellwether [SITE...]

The sites are django, wordpress, hugo, express, symfony and s3, and the default is all of them. The last three are also restarted.
While an application is stopped, a visitor may get an error instead of their usual response, but nothing else.

Run it as root on Debian. It installs Express with npm, MinIO with micromamba, boto3 with pip, and the rest from Debian's packages.
"""

import contextlib
import os
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import sites
import store
from lab import Answer, Lab, Page, Site, Visitor, free_ports

SITES = {start.__name__: start for start in (sites.django, sites.wordpress, sites.hugo, sites.express, sites.symfony, store.s3)}
ERRORS = (502, 503, 504)
#: Whoever comes first fills the cache, so each order gets a proxy of its own.
ORDERS = (("ada", "stranger", "bob"), ("stranger", "bob", "ada"))

#: What each visitor gets without a cache, for each page.
Expected = list[tuple[Page, dict[str, Answer]]]


@dataclass
class Trial:
    """One proxy with one recipe, and what its visitors have seen."""

    recipe: str
    order: tuple[str, ...]
    port: int
    hits: int = 0
    served_while_stopped: int = 0
    failures: list[str] = field(default_factory=list)

    def visit(self, visitors: dict[str, Visitor], expected: Expected, phase: str) -> None:
        stopped = phase == "stopped"
        for page, direct in expected:
            for name in self.order * (1 if stopped else 2):
                answer = visitors[name].ask(self.port, page)
                may_fail = stopped and not (name == "stranger" and self.recipe in page.survives)
                if answer == direct[name]:
                    self.served_while_stopped += stopped
                    self.hits += not stopped and "; hit" in answer.cache_status
                elif not (may_fail and answer.status in ERRORS):
                    self.failures.append(f"{phase}: {name} at {page}: {difference(answer, direct[name])}")


def difference(answer: Answer, direct: Answer) -> str:
    at = max(0, len(os.path.commonprefix([answer.body, direct.body])) - 30)
    got, wanted = (repr(each.headers if answer.body == direct.body else each.body[at : at + 60]) for each in (answer, direct))
    return f"{answer.status} {got} ({answer.cache_status}) instead of {direct.status} {wanted}"


def start_proxy(lab: Lab, binary: Path, site: Site, recipe: str) -> int:
    (port,) = free_ports(1)
    (config := lab.folder / f"{port}.yaml").write_text(f"""listeners: {{ web: "127.0.0.1:{port}" }}
routes: [{{ cluster: app, cache: {recipe} }}]
clusters: {{ app: {{ endpoints: ["127.0.0.1:{site.server.port}"] }} }}
admin: {{ address: "127.0.0.1:0" }}
runtime: {{ overload: off, reload: {{ watch: false }} }}
""")
    lab.serve(port, binary, "run", "-c", config)
    return port


def visit_directly(site: Site, visitors: dict[str, Visitor]) -> Expected:
    expected = [(page, {name: visitor.ask(site.server.port, page) for name, visitor in visitors.items()}) for page in site.pages]
    for page, direct in expected:
        if page.statuses and page.statuses != tuple(answer.status for answer in direct.values()):
            sys.exit(f"Without a cache, {page} should have the statuses {page.statuses}: {direct}")
    if site.personal and not any(len(set(direct.values())) == 3 for _, direct in expected):
        sys.exit("No page differs for all three visitors, so the logins have failed.")
    return expected


def check(lab: Lab, binary: Path, name: str) -> bool:
    site = SITES[name](lab)
    trials = [Trial(recipe, order, start_proxy(lab, binary, site, recipe)) for recipe in site.recipes for order in ORDERS]
    visitors = {user: site.log_in(user, trials[0].port) for user in ("ada", "bob")} | {"stranger": Visitor("stranger", site.host)}
    expected = visit_directly(site, visitors)

    def visit(phase: str) -> None:
        # One after another, the later trials would miss the ten seconds of `stale_while_revalidate`.
        with ThreadPoolExecutor(len(trials)) as pool:
            list(pool.map(lambda trial: trial.visit(visitors, expected, phase), trials))

    visit("running")
    if site.restarts:
        # Each pause lets the lifetimes of one second expire.
        time.sleep(1.1)
        visit("expired")
        site.server.stop()
        time.sleep(1.1)
        visit("stopped")
        site.server.start()
        visit("restarted")
    for trial in trials:
        if trial.hits == 0 and trial.recipe not in site.without_hits:
            trial.failures.append("there was no hit, so nothing has been tested")
        outage = f", {trial.served_while_stopped} responses while stopped" if site.restarts else ""
        print(f"{name}, cache: {trial.recipe}, {trial.order[0]} first: {len(trial.failures)} failures, {trial.hits} hits{outage}")
        for failure in dict.fromkeys(trial.failures):
            print(f"  {failure}")
    return not any(trial.failures for trial in trials)


def main() -> None:
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(SITES):
        sys.exit(__doc__)
    binary, results = Path(sys.argv[1]).resolve(), []
    for name in sys.argv[2:] or SITES:
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
            results.append(check(Lab(Path(folder), stack), binary, name))
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
