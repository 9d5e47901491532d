"""Transfers over three banks while processes are killed. The verdict comes from the databases of the banks.

Each transfer takes money from one bank and divides it between the other two. In the control a client sends the same requests one
after the other through the same proxies, and cancels its holds when one fails.
"""

import collections
import concurrent.futures
import contextlib
import dataclasses
import http.client
import json
import random
import sqlite3
import sys
import time
from typing import Any

import bank
from lab import Lab, get, wait_until
from process import free_ports

BANKS = ("a", "b", "c")
CLIENTS, KILL_EVERY, DOWN_FOR, SETTLE_WITHIN = 8, 2.0, 0.3, 15.0


@dataclasses.dataclass
class Audit:
    kills: int
    committed: int
    money_missing: int
    half_done: int
    executed_twice: int
    told_wrongly: int
    holds_left: int
    settled: bool

    def is_clean(self) -> bool:
        anomalies = (self.money_missing, self.half_done, self.executed_twice, self.told_wrongly, self.holds_left)
        return self.committed > 0 and self.settled and not any(anomalies)


def routes() -> list[dict[str, Any]]:
    steps = [
        {
            "name": name,
            "cluster": name,
            "do": {"request": "PUT /holds/{transaction}", "json": f"{{request:/{name}}}", "timeout": "1s"},
            "confirm": "POST /holds/{transaction}/commit",
            "undo": "DELETE /holds/{transaction}",
        }
        for name in BANKS
    ]
    transaction = {"together": True, "deadline": "5s", "wait": "300ms", "steps": steps}
    direct = [{"name": name, "match": {"host": name}, "cluster": name} for name in BANKS]
    return [{"name": "transfer", "match": {"method": "POST", "path": "/transfers"}, "transaction": transaction}, *direct]


class Client:
    def __init__(self, name: str, proxies: list[int]) -> None:
        self.name, self.proxies, self.dice = name, proxies, random.Random(name)

    def send(self, method: str, path: str, headers: dict[str, str], body: object = None) -> int:
        """Returns the status, or 0. After a failure the request is sent once more, to the other proxy if there is one."""
        status = 0
        for port in (self.dice.sample(self.proxies, len(self.proxies)) * 2)[:2]:
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=15)
            with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
                connection.request(method, path, json.dumps(body) if body else None, headers)
                status = connection.getresponse().status
                if status < 500:
                    break
        return status

    def in_sequence(self, key: str, legs: dict[str, Any]) -> int:
        for name in BANKS:
            if (status := self.send("PUT", f"/holds/{key}", {"host": name}, legs[name])) != 200:
                for other in BANKS:
                    self.send("DELETE", f"/holds/{key}", {"host": other})
                return status
        statuses = {self.send("POST", f"/holds/{key}/commit", {"host": name}) for name in BANKS}
        return 200 if statuses == {200} else 0

    def run(self, kind: str, until: float) -> dict[str, int]:
        """Returns the last status of each transfer."""
        told: dict[str, int] = {}
        while time.monotonic() < until:
            key, first, second = f"{self.name}-{len(told)}", self.dice.randint(1, 200), self.dice.randint(1, 200)
            changes = zip(self.dice.sample(BANKS, 3), (-first - second, first, second), strict=True)
            legs = {name: {"transfer": key, "account": self.dice.randrange(bank.ACCOUNTS), "change": change} for name, change in changes}
            if kind == "control":
                told[key] = self.in_sequence(key, legs)
            else:
                # Some transfers are sent twice, as by a client that has missed the response.
                for _ in range(self.dice.choice((1, 1, 2))):
                    status = self.send("POST", "/transfers", {"idempotency-key": key, "prefer": "respond-async"}, legs)
                    told[key] = 200 if told.get(key) == 200 else status
            time.sleep(0.02)
        return told


def run(lab: Lab, kind: str, seconds: float, seed: int) -> Audit:
    """`kind` is `file` (one proxy), `postgres` (two proxies), `failover` (the same with a standby) or `control` (no transactions)."""
    clusters = {}
    for name, port in zip(BANKS, free_ports(3), strict=True):
        lab.serve(f"bank-{name}", [sys.executable, bank.__file__, port, lab.folder / f"{name}.db"], port)
        # Otherwise requests wait for a bank that restarts, and few steps would fail.
        clusters[name] = {"endpoints": [f"127.0.0.1:{port}"], "limits": {"max_queue": 0}}
    url, fail_over = lab.replicated_postgres() if kind == "failover" else (None, None)
    # Until the failover both databases stay up.
    spared = lab.servers[len(BANKS) :]
    settings = {"transactions": {"postgres": url} if url else lab.store(kind), "routes": routes(), "clusters": clusters}
    proxies = [lab.proxy(settings) for _ in range(1 if kind == "file" else 2)]
    dice, began, kills = random.Random(seed), time.monotonic(), 0
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        ports = [server.port for server, _ in proxies]
        clients = [pool.submit(Client(f"{seed}-{index}", ports).run, kind, began + seconds) for index in range(CLIENTS)]
        while (due := began + (kills + 0.5) * KILL_EVERY) < began + seconds:
            time.sleep(max(0, due - time.monotonic()))
            if fail_over and due >= began + seconds / 3:
                fail_over()
                fail_over, spared, kills = None, [], kills + 1
                continue
            victim = dice.choice([server for server in lab.servers if server not in spared])
            victim.kill()
            time.sleep(DOWN_FOR)
            victim.start()
            kills += 1
    if fail_over:
        raise RuntimeError("the run is too short for a failover")
    settled = wait_until(lambda: (get(proxies[0][1], "/api/v1/transactions") or {}).get("transactions") == [], SETTLE_WITHIN)
    return audit(lab, {key: status for client in clients for key, status in client.result().items()}, kills, settled)


def audit(lab: Lab, told: dict[str, int], kills: int, settled: bool) -> Audit:
    money, held, commits = 0, 0, []
    for name in BANKS:
        with contextlib.closing(sqlite3.connect(lab.folder / f"{name}.db")) as db:
            money += db.execute("select sum(balance) from accounts").fetchone()[0]
            held += db.execute("select count(*) from holds where state = 'held'").fetchone()[0]
            commits.append(collections.Counter(key for (key,) in db.execute("select transfer from holds where state = 'committed'")))
    counts = {key: {of_bank[key] for of_bank in commits} for key in told}
    promised = {200: {1}, 402: {0}}
    return Audit(
        kills=kills,
        committed=sum(count == {1} for count in counts.values()),
        money_missing=len(BANKS) * bank.ACCOUNTS * bank.OPENING_BALANCE - money,
        half_done=sum(len(count) > 1 for count in counts.values()),
        executed_twice=sum(max(count) > 1 for count in counts.values()),
        told_wrongly=sum(counts[key] != promised[status] for key, status in told.items() if status in promised),
        holds_left=held,
        settled=settled,
    )
