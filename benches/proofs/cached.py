"""Clients read and write a replicated register through two proxies with caches, while one replica lags.

Each request goes to either proxy, and a write has another URL than the reads of its key, so invalidation cannot help. The control
has the same caches and reads only from the leader, so each of its stale reads is the work of a cache.
"""

import asyncio
import random
import sys
import time
from typing import Any

from client import Client, History, Lost, NotSent, outcome
from process import Process
from proxy import Proxy

CLIENTS, KEYS = 8, 3
#: The share of operations that write, and the longest pause between two operations of a client.
WRITES, THOUGHT = 0.02, 0.02
#: How long the slow replica takes to apply a write.
LAG = 0.05
#: Half of the clients keep no token, so their reads need the leader's position.
WITH_TOKEN = range(1, CLIENTS + 1, 2)
LEVELS = {
    "read_your_writes": "{ policy: read_your_writes, token: { store: header } }",
    "eventual": "{ policy: eventual, read_from: leader_preferred }",
}
HITS = "reads from a cache"


def config(addresses: list[str], port: int, level: str) -> str:
    return f"""
listeners:
  web: {{ address: "{{web}}", limits: {{ max_connections_per_ip: off }} }}
routes:
  - {{ cluster: db, timeout: 10s, consistency: {LEVELS[level]}, cache: {{ ttl: 5s }} }}
clusters:
  db:
    endpoints: [{", ".join(f'"{address}:{port}"' for address in addresses)}]
    leader:
      http: {{ path: /replication, leader_when: {{ json: /role, equals: leader }}, epoch: /epoch, position: /position }}
      interval: 250ms
"""


class Session:
    def __init__(self, number: int, proxies: list[Proxy], history: History) -> None:
        self.number, self.history = number, history
        self.clients = [Client("127.0.0.1", proxy.ports["web"]) for proxy in proxies]
        self.chance = random.Random(number)
        self.fields: dict[str, str] = {}
        self.written = 0

    async def run(self, until: float) -> None:
        while time.monotonic() < until:
            key = f"k{self.chance.randrange(KEYS)}"
            if self.chance.random() < WRITES:
                self.written += 1
                await self.once(key, self.number << 32 | self.written)
            await self.once(key, None)
            await asyncio.sleep(self.chance.uniform(0, THOUGHT))
        for client in self.clients:
            client.close()

    async def once(self, key: str, value: int | None) -> None:
        """Writes the value, or reads if there is none."""
        request = ("GET", f"/{key}", b"") if value is None else ("PUT", f"/{key}?write", str(value).encode())
        call = time.monotonic_ns()
        try:
            answer = await self.chance.choice(self.clients).ask(*request, self.fields)
        except NotSent:
            result = "not-executed"
        except Lost:
            result = "unknown"
        else:
            if self.number in WITH_TOKEN and (token := answer.fields.get("x-bellwether-session")):
                self.fields["x-bellwether-session"] = token
            if answer.status != 200 or answer.outcome:
                result = outcome(answer)
            else:
                result = (answer.json()["value"] or "absent") if value is None else "ok"
            if "; hit" in answer.fields.get("cache-status", ""):
                self.history.count(HITS)
        self.history.add(self.number, key, call, "read" if value is None else f"write {value}", result)


async def order(member: Client, target: str) -> None:
    """Sends an order to a member, which may still be starting."""
    async with asyncio.timeout(30):
        while True:
            try:
                await member.ask("POST", target)
                return
            except NotSent:
                await asyncio.sleep(0.1)


async def run(lab: Any, level: str) -> dict[str, Any]:
    network = lab.network(3)
    addresses, port = network.addresses, 8080
    for number, address in enumerate(addresses, 1):
        command = [*network.inside(number), sys.executable, "-B", str(lab.here / "register.py"), f"m{number}", address, str(port)]
        lab.keep(Process(command, lab.directory / f"m{number}.log"))
    leader, quick, slow = (Client(address, port) for address in addresses)
    follow = f"/follow?epoch=1&host={addresses[0]}&port={port}"
    for member, target in ((leader, "/lead?epoch=1"), (quick, follow), (slow, f"{follow}&lag={LAG}")):
        await order(member, target)
    keys = ", session_keys: [0123456789abcdef0123456789abcdef]"
    proxies = [lab.proxy(name, config(addresses, port, level), runtime=keys) for name in ("one", "other")]
    for proxy in proxies:
        await proxy.steady("db")
    history, until = History(), time.monotonic() + lab.seconds
    await asyncio.gather(*(Session(number, proxies, history).run(until) for number in range(1, CLIENTS + 1)))
    log = (await leader.ask("GET", "/log")).json()
    applied = [(position, key.lstrip("/"), value) for position, (key, value) in enumerate(log, 1)]
    hits = history.counts.get(HITS, 0)
    return {
        "counts": history.counts,
        "history": history.save(lab.directory / "run.history", applied),
        "anomalies": {"run without a read from a cache": int(hits == 0)},
        "faults": ["a replica that lags"],
        "figures": [f"{hits:,} {HITS}"],
    }
