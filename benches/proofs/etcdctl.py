"""`etcdctl put`, 50 times a second, through `leader: etcd` while an operator moves the leader.

The first two switchovers are a bare `move-leader`; the others pause and resume the proxy's group. A watch and the renewal of a
lease run through all of them, and `get`, `txn` and the JSON gateway use the same port afterwards. In the control writes do not wait.
"""

import asyncio
import os
import subprocess
import time
from typing import Any

import etcd as store
from client import History
from failover import switch
from lab import Lab
from process import Process

RATE = 50
#: Most `etcdctl` processes at a time. On a machine that cannot start them fast enough the rate drops, and is reported.
AT_ONCE = 100
LEASE_SECONDS = 10


def config(etcd: store.Etcd, is_held: bool) -> str:
    endpoints = ", ".join(f'"{address}"' for address in etcd.addresses)
    leader = "etcd" if is_held else "{ preset: etcd, hold: 1ms }"
    return f"""
listeners:
  web: "{{web}}"
routes:
  - cluster: group
clusters:
  group: {{ endpoints: [{endpoints}], leader: {leader} }}
"""


class Etcdctl:
    def __init__(self, address: str) -> None:
        self.command = ["etcdctl", f"--endpoints={address}", "--dial-timeout=20s", "--command-timeout=20s"]
        self.history = History()
        self.errors: list[str] = []
        self.places = asyncio.Semaphore(AT_ONCE)

    async def run(self, *arguments: str, given: str = "") -> tuple[bool, str]:
        """Whether it succeeded, and what it printed."""
        pipe = subprocess.PIPE
        child = await asyncio.create_subprocess_exec(*self.command, *arguments, stdin=pipe, stdout=pipe, stderr=subprocess.STDOUT)
        said, _ = await child.communicate(given.encode())
        return child.returncode == 0, said.decode().strip()

    async def put(self, number: int) -> None:
        call = time.monotonic_ns()
        is_done, said = await self.run("put", f"k{number}", str(number))
        self.history.add(number, f"k{number}", call, f"write {number}", "ok" if is_done else "unknown")
        if not is_done:
            self.errors.append(said.splitlines()[-1])
        self.places.release()

    async def write_for(self, seconds: float) -> int:
        """Returns the number of writes."""
        began, puts = time.monotonic(), []
        while time.monotonic() < began + seconds:
            await asyncio.sleep(began + len(puts) / RATE - time.monotonic())
            await self.places.acquire()
            puts.append(asyncio.create_task(self.put(len(puts) + 1)))
        await asyncio.gather(*puts)
        return len(puts)


class Group:
    """What `switch` moves."""

    def __init__(self, etcd: store.Etcd) -> None:
        self.move = etcd.move_leader


async def run(lab: Lab, is_held: bool) -> dict[str, Any]:
    os.environ["ETCDCTL_API"] = "3"
    etcd = lab.keep(store.Etcd(lab.directory, lab.network(3)))
    await etcd.leader()
    proxy = lab.proxy("proxy", config(etcd, is_held))
    await proxy.steady("group")
    address = f"127.0.0.1:{proxy.ports['web']}"
    client = Etcdctl(address)
    is_granted, said = await client.run("lease", "grant", str(LEASE_SECONDS))
    if not is_granted:
        raise RuntimeError(f"etcdctl lease grant: {said}")
    lease = said.split()[1]
    lab.keep(Process([*client.command, "lease", "keep-alive", lease], lab.directory / "lease.log"))
    watch = lab.keep(Process([*client.command, "watch", "--prefix", "k", "--rev=1"], lab.directory / "watch.log"))

    began = time.monotonic()
    writing = asyncio.create_task(client.write_for(lab.seconds))
    switchovers = [(0.2, False), (0.4, False), (0.6, True), (0.8, True)]
    for at, is_paused in switchovers:
        await asyncio.sleep(began + at * lab.seconds - time.monotonic())
        await switch(Group(etcd), proxy, is_paused)
    writes = await writing
    held = proxy.group("group")["hold"]["held"]
    log = await asyncio.to_thread(etcd.log)

    others = {
        "get": (await client.run("get", "k1", "--print-value-only"))[1] == "1",
        "txn": (await client.run("txn", given='value("k1") = "1"\n\nput t 1\n\n\n'))[1].startswith("SUCCESS"),
        "lease keep-alive": "remaining" in (await client.run("lease", "timetolive", lease))[1],
        "JSON": "kvs" in await asyncio.to_thread(store.post, address, "/v3/kv/range", {"key": store.text("k1")}, 10),
        "watch": watch.log.read_text().split().count("PUT") == len(log),
    }
    return {
        "counts": client.history.counts,
        "history": client.history.save(lab.directory / "run.history", log),
        "anomalies": {"writes failed": len(client.errors), **{f"`{name}` failed": int(not is_fine) for name, is_fine in others.items()}},
        "faults": ["switchover"] * len(switchovers),
        "figures": [f"{writes / lab.seconds:.0f} a second", f"{held} held"],
        "failed": client.errors[:30],
    }
