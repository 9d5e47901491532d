"""The agent of a primary sleeps for longer than its leader key lives, and wakes up when another one leads.

Its PostgreSQL never slept: it is a primary that nobody has told, and takes what it is sent. Who sends it writes loses them,
because it will be rewound. Patroni 3.0 has a race on top of that: the agent that wakes up may take the key back, and then it is
the new primary that is rewound, with everything that it has acknowledged.

The control finds the primary as is commonly done, by a health check that each node answers for itself.
"""

import asyncio
import math
import random
import signal
import time

from client import Client, History, Lost, NotSent, outcome
from postgres import AGENT, KEY, REGISTER, TTL, Postgres

WRITERS = 8
KEYS = 8
#: After another one leads, before the agent wakes up; and after it has.
BETWEEN, AFTER = 5.0, 15.0

#: By what the proxy finds the leader.
SOURCES = {
    "patroni": f"preset: patroni, http: {{ port: {AGENT} }}",
    "register": "http: { path: /replication, leader_when: { json: /role, equals: leader }, epoch: /timeline, position: /position }",
    "etcd_key": f"preset: patroni, http: {{ port: {AGENT} }}, etcd_key: {{ endpoints: [ETCD], key: {KEY}, match: name }}",
}


def config(postgres, source, ack="off"):
    addresses = postgres.addresses
    endpoints = ", ".join(
        f'{{ address: "{address}:{REGISTER}", labels: {{ name: pg{number} }} }}' for number, address in enumerate(addresses, 1)
    )
    acks = ""
    finds = "health_check: { path: /primary, interval: 500ms, healthy_threshold: 1, unhealthy_threshold: 2 }"
    if source:
        etcd = ", ".join(f'"http://{address}"' for address in postgres.etcd.addresses)
        acks = f", ack: {ack}" * (ack != "off")
        leader = SOURCES[source].replace("ETCD", etcd)
        finds = f"leader: {{ {leader}, interval: 250ms, max_age: 5s, hold: {{ max_wait: 25s, max_failover: 60s }} }}"
    return f"""
listeners:
  web: {{ address: "{{web}}", limits: {{ max_connections_per_ip: off }} }}
routes:
  - {{ cluster: db, timeout: 30s{acks} }}
clusters:
  db: {{ endpoints: [{endpoints}], {finds} }}
"""


class Writer:
    def __init__(self, number, port, history, until):
        self.number, self.history, self.until = number, history, until
        self.client, self.chance = Client("127.0.0.1", port), random.Random(number)
        #: Of writes that were acknowledged: when they were called and answered, by whom, and what.
        self.acknowledged = []
        #: Values that were said not to have been written.
        self.excluded = []

    async def run(self):
        written = 0
        while not self.until.is_set():
            written += 1
            key, value = f"k{self.chance.randrange(KEYS)}", self.number << 32 | written
            call, notes = time.monotonic_ns(), []
            try:
                answer = await self.client.ask("PUT", f"/{key}", str(value).encode(), patience=35)
                result = "ok" if answer.status == 200 and not answer.outcome else outcome(answer)
                if result == "ok":
                    member = answer.json()["member"]
                    notes = [f"at={member}"]
                    self.acknowledged.append((call / 1e9, time.monotonic(), member, str(value)))
            except NotSent:
                result = "not-executed"
            except Lost:
                result = "unknown"
            if result in ("not-executed", "refused"):
                self.excluded.append(str(value))
            self.history.add(self.number, key, call, f"write {value}", result, notes)
            await asyncio.sleep(0.01)
        self.client.close()


async def run(lab, source):
    postgres = lab.keep(Postgres(lab, lab.network(4)))
    old = await postgres.start()
    proxy = lab.proxy("proxy", config(postgres, source))
    if source:
        await proxy.steady("db")
    else:
        await asyncio.sleep(2)
    history, until = History(), asyncio.Event()
    writers = [Writer(number, proxy.ports["web"], history, until) for number in range(1, WRITERS + 1)]
    working = asyncio.gather(*(writer.run() for writer in writers))
    await asyncio.sleep(3)
    lab.note(f"the agent of pg{old} sleeps")
    postgres.agents[old].signal(signal.SIGSTOP)
    new = await postgres.primary(other_than=old)
    lab.note(f"pg{new} leads")
    seen = time.monotonic()
    if source:
        until_seen = seen + TTL
        while (await asyncio.to_thread(proxy.leader, "db") or "").split(":")[0] != postgres.addresses[new - 1]:
            if time.monotonic() > until_seen:
                raise RuntimeError(f"the proxy does not follow: {proxy.ask('/api/v1/leaders/db')}")
            await asyncio.sleep(0.02)
        seen = time.monotonic()
    await asyncio.sleep(BETWEEN)
    postgres.agents[old].signal(signal.SIGCONT)
    lab.note("it wakes up")
    # If Patroni gives the key back, the old one rightly leads again from the time at which it demotes the new one.
    woken = demoted = time.monotonic()
    while (asked := time.monotonic()) < woken + AFTER:
        if await asyncio.to_thread(postgres.role, new) == "primary":
            demoted = asked
        await asyncio.sleep(0.05)
    final = await settled(postgres)
    back = demoted if final == old else math.inf
    remarks = []
    until.set()
    # Writes that are still held end with their patience.
    await working
    log = await asyncio.to_thread(postgres.log, final)
    has = {value for _, _, value in log}
    acknowledged = [each for writer in writers for each in writer.acknowledged]
    lost = [member for *_, member, value in acknowledged if value not in has]
    # What the new primary had acknowledged is Patroni's to lose: nobody who writes to the leader can do better.
    if rewound := lost.count(f"pg{new}"):
        remarks.append(f"{rewound} writes that the new primary had acknowledged were rewound by Patroni")
    excluded = {value for writer in writers for value in writer.excluded}
    return {
        "counts": history.counts,
        "history": history.save(lab.directory / "run.history", log),
        "anomalies": {
            "writes to the old primary after the new one was seen": sum(
                member == f"pg{old}" and seen < call and end < back for call, end, member, _ in acknowledged
            ),
            "writes lost with the old primary": lost.count(f"pg{old}"),
            "writes applied though refused": len(excluded & has),
        },
        "faults": ["the primary's agent stopped for longer than its key lives"],
        "remarks": remarks,
        "old, new, final": [old, new, final],
        "group": proxy.group("db") if source else None,
    }


async def settled(postgres):
    """Who leads when only one says so, and goes on saying so."""
    while True:
        leads = await postgres.primary()
        await asyncio.sleep(3)
        said = await asyncio.to_thread(lambda: [number for number in postgres.numbers if postgres.role(number) == "primary"])
        if said == [leads]:
            return leads
