"""Hundreds of requests a second while the leader changes, planned or not, over etcd and over a small replicated register.

The load is open: requests leave when their time has come, whatever became of the earlier ones, so nobody waits for a group
that has stopped. A fifth are writes, the others read at `eventual`, `bounded_staleness` and `read_your_writes`. The control has the same group
without `leader`: a plain cluster where members forward by themselves (etcd), and where they do not, writes go to whom a health
check of `/primary` finds, as it is commonly done.
"""

import asyncio
import json
import pathlib
import random
import statistics
import sys
import time
import urllib.request

import etcd as store
from client import Client, History, Lost, NotSent, outcome
from process import Process

WRITES = 0.2
#: Half of the requests take less before anything happens, or the machine is too busy to say anything about a failover.
CALM = 0.25
#: How long writes may wait for a leader.
HOLD = 8.0
#: How long the register has no leader after a crash. Even a cluster without `leader` waits 2 s for an endpoint to restart, so a
#: shorter failover would fail no write in the control either.
PROMOTION = 4.0
#: What reads are promised, in turns.
LEVELS = ("eventual", "bounded", "session")
#: How many clients those are whose sessions are kept.
CLIENTS = 8
#: How exactly it is known when a leader died.
MOMENT = 0.05
KEYS = 16


class OfEtcd(store.Register):
    """etcd as a group whose leader can be moved and killed."""

    reads = "match: { path: /v3/kv/range"
    leader = "{ preset: etcd, interval: 250ms, timeout: 1s, hold: 8s }"
    check = "/health"
    #: Where writes go in the control.
    control = "group"

    async def start(self, lab, network):
        self.etcd = lab.keep(store.Etcd(lab.directory, network))
        self.addresses = self.etcd.addresses
        await self.etcd.leader()

    async def move(self):
        await self.etcd.move_leader()

    async def kill(self):
        """Returns when it died."""
        self.etcd.kill(await self.etcd.leader())
        return time.monotonic()

    def log(self):
        return self.etcd.log()

    def read(self, key, is_serializable=True):
        return super().read(key, is_serializable)


class OfRegisters:
    """Three processes of register.py; this is who decides that leads."""

    reads = "match: { method: GET"
    leader = (
        "{ http: { path: /replication, leader_when: { json: /role, equals: leader }, epoch: /epoch, position: /position }, "
        "interval: 250ms, hold: 8s }"
    )
    check = "/replication"
    control = "primary"
    port = 8080

    async def start(self, lab, network):
        self.hosts = network.addresses
        self.addresses = [f"{host}:{self.port}" for host in self.hosts]
        self.members = {}
        script = pathlib.Path(__file__).with_name("register.py")
        for number, host in enumerate(self.hosts, 1):
            command = [*network.inside(number), sys.executable, str(script), f"n{number}", host, str(self.port)]
            self.members[number] = lab.keep(Process(command, lab.directory / f"register{number}.log"))
        for number in self.members:
            await self.serving(number)
        self.epoch = 0
        await self.lead(1)

    async def serving(self, number):
        until = time.monotonic() + 10
        while True:
            try:
                return await self.say(number, "GET", "/replication")
            except OSError:
                if time.monotonic() > until:
                    raise
                await asyncio.sleep(0.05)

    async def lead(self, leader):
        """First the others follow, so that no two lead."""
        self.epoch += 1
        self.leading = leader
        for number in self.members:
            if number != leader:
                target = f"/follow?host={self.hosts[leader - 1]}&port={self.port}&epoch={self.epoch}"
                await self.say(number, "POST", target)
        await self.say(leader, "POST", f"/lead?epoch={self.epoch}")

    async def move(self):
        await self.lead(await self.longest(self.leading))

    async def kill(self):
        self.members.pop(self.leading).kill()
        died = time.monotonic()
        await asyncio.sleep(PROMOTION)
        await self.lead(await self.longest(None))
        return died

    async def longest(self, other_than):
        """Who has all that was acknowledged."""
        standing = [
            ((await self.say(number, "GET", "/replication"))["position"], number) for number in self.members if number != other_than
        ]
        return max(standing)[1]

    async def say(self, number, method, target):
        request = urllib.request.Request(f"http://{self.addresses[number - 1]}{target}", method=method)
        return await asyncio.to_thread(lambda: json.loads(urllib.request.urlopen(request, timeout=5).read()))

    def log(self):
        with urllib.request.urlopen(f"http://{self.addresses[self.leading - 1]}/log", timeout=10) as answer:
            return [(at, key[1:], value) for at, (key, value) in enumerate(json.loads(answer.read()), 1)]

    def read(self, key):
        return "GET", f"/{key}", b""

    def write(self, key, value):
        return "PUT", f"/{key}", json.dumps(value).encode()

    @staticmethod
    def value(answer):
        return answer.json()["value"]


GROUPS = {"etcd": OfEtcd, "register": OfRegisters}


def config(group, is_led):
    endpoints = ", ".join(f'"{address}"' for address in group.addresses)
    web = 'listeners:\n  web: { address: "{web}", limits: { max_connections_per_ip: off } }'
    if is_led:
        return f"""{web}
routes:
  - {{ {group.reads}, headers: {{ x-level: bounded }} }}, operation: read, cluster: group, timeout: 10s,
      consistency: {{ policy: bounded_staleness, max_staleness: 5s }} }}
  - {{ {group.reads}, headers: {{ x-level: session }} }}, operation: read, cluster: group, timeout: 10s,
      consistency: {{ policy: read_your_writes, session: "header:x-client", token: {{ store: memory }} }} }}
  - {{ {group.reads} }}, operation: read, cluster: group, timeout: 10s, consistency: eventual }}
  - {{ cluster: group, timeout: 10s }}
clusters:
  group: {{ endpoints: [{endpoints}], leader: {group.leader} }}
"""
    return f"""{web}
routes:
  - {{ {group.reads} }}, cluster: group, timeout: 10s }}
  - {{ cluster: {group.control}, timeout: 10s }}
clusters:
  group: {{ endpoints: [{endpoints}], health_check: {{ path: {group.check}, interval: 1s }} }}
{f"  primary: {{ endpoints: [{endpoints}], health_check: {{ path: /primary, interval: 1s }} }}" if group.control == "primary" else ""}
"""


class Load:
    """Requests by a schedule, and what became of each."""

    def __init__(self, group, port, rate, seed):
        self.group, self.client, self.rate, self.chance = group, Client("127.0.0.1", port), rate, random.Random(seed)
        self.history, self.running = History(), set()
        #: Of every write that failed: when it was called, when it ended, what became of it, what was said.
        self.failed = []
        self.failed_reads = self.silent = 0
        #: When a write succeeded, for the longest gap.
        self.written = []
        #: Of every request: when it was called, and how long it took.
        self.took = []

    async def run(self, until):
        at, number = time.monotonic(), 0
        while at < until:
            at += self.chance.expovariate(self.rate)
            if (delay := at - time.monotonic()) > 0:
                await asyncio.sleep(delay)
            number += 1
            task = asyncio.create_task(self.send(number, self.chance.random() < WRITES))
            self.running.add(task)
            task.add_done_callback(self.running.discard)
        await asyncio.gather(*self.running)
        self.client.close()

    async def send(self, number, is_write):
        call = time.monotonic()
        await (self.write(number) if is_write else self.read(number))
        self.took.append((call, time.monotonic() - call))

    async def read(self, number):
        key, call = f"k{number % KEYS}", time.monotonic_ns()
        level = LEVELS[number % len(LEVELS)]
        try:
            answer = await self.client.ask(*self.group.read(key), {"x-level": level, **who(number)})
        except (NotSent, Lost):
            answer = None
        if answer and answer.status == 200:
            value = self.group.value(answer)
            result = "absent" if value is None else value
        else:
            self.failed_reads += 1
            result = "unknown"
        self.history.add(number, key, call, "read", result, [f"level={level}"])

    async def write(self, number):
        key, call, said = f"k{number % KEYS}", time.monotonic_ns(), ""
        try:
            answer = await self.client.ask(*self.group.write(key, number), who(number))
            said = f"{answer.status} {answer.body[:200].decode(errors='replace')}"
            result = "ok" if answer.status == 200 and not answer.outcome else outcome(answer)
            self.silent += result != "ok" and answer.outcome is None
        except NotSent:
            result = "not-executed"
        except Lost:
            result = "unknown"
        now = time.monotonic()
        if result == "ok":
            self.written.append(now)
        else:
            self.failed.append((call / 1e9, now, result, said))
        self.history.add(number, key, call, f"write {number}", result)


def who(number):
    """The client that a request is of."""
    return {"x-client": f"c{number % CLIENTS}"}


async def run(lab, name, event, is_led):
    """`event` is `switchover` or `kill`."""
    group, network = GROUPS[name](), lab.network(3)
    await group.start(lab, network)
    proxy = lab.proxy("proxy", config(group, is_led))
    if is_led:
        await proxy.steady("group")
    else:
        await asyncio.sleep(3)
    load = Load(group, proxy.ports["web"], lab.unit["rate"], lab.seed)
    began = time.monotonic()
    working = asyncio.create_task(load.run(began + lab.seconds))
    moments = []
    # Several changes, because which requests are under way at one is chance; a death cannot be repeated without a return.
    for at in [0.25] if event == "kill" else [0.2, 0.4, 0.6, 0.8]:
        await asyncio.sleep(began + at * lab.seconds - time.monotonic())
        if event == "kill":
            moments.append(await group.kill())
        else:
            moments.append(time.monotonic())
            await switch(group, proxy, is_led)
    await working
    usual = statistics.median(took for call, took in load.took if call + took < moments[0])
    if usual > CALM:
        raise RuntimeError(f"this machine is too busy: requests took {usual:.1f} s before anything happened; lower --rate")
    anomalies = {"reads failed": load.failed_reads}
    if event == "kill":
        # What was on its way to the one that died cannot be saved.
        under_way = [call < moments[0] + MOMENT and end > moments[0] - MOMENT for call, end, *_ in load.failed]
        anomalies["writes failed that were not under way"] = under_way.count(False)
    else:
        anomalies["writes failed"] = len(load.failed)
    if is_led:
        anomalies["writes failed without an outcome"] = load.silent
    return {
        "counts": load.history.counts,
        "history": load.history.save(lab.directory / "run.history", await asyncio.to_thread(group.log)),
        "anomalies": anomalies,
        "faults": [event] * len(moments),
        "figures": [f"{max(b - a for a, b in zip(load.written, load.written[1:])):.1f} s without a write at most"],
        "failed": [(round(call - moments[0], 3), round(end - moments[0], 3), *what) for call, end, *what in load.failed[:30]],
    }


async def switch(group, proxy, is_led):
    """A planned change of leader, as docs/leadership.md says it is done."""
    if is_led:
        await asyncio.to_thread(proxy.ask, "/api/v1/leaders/group/pause", "POST", b'{"max":"20s"}')
        # What had been sent before is answered.
        await asyncio.sleep(0.3)
    await group.move()
    if is_led:
        await asyncio.to_thread(proxy.ask, "/api/v1/leaders/group/resume", "POST")
