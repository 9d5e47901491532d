"""Faults for the proofs of elections: one at a time, mostly on the machine of the leader."""

import asyncio
import contextlib
import json
import random
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable

from machines import ELECT, SERVICE, Machine, Site
from namespaces import run

#: Duration of a fault, and of the pause after it, in seconds.
FAULT, CALM = 6.5, 4.0


class Outages:
    def __init__(self, site: Site) -> None:
        self.site, self.network = site, site.network
        #: Machines that a load balancer in front of the proxies would not use now.
        self.impaired: set[int] = set()
        #: Spans of time in which writes that are under way may be lost.
        self.hits: list[tuple[float, float]] = []
        self.done: list[str] = []

    def kinds(self) -> tuple[list[Callable[[], Awaitable[None]]], list[Callable[[], Awaitable[None]]]]:
        """The faults that come first, because a control needs them, and the others."""
        cuts = self.network.can_cut
        usual = [self.kill_service, self.pause_proxy, self.kill_proxy] + [self.isolate] * cuts
        if self.site.registry == "etcd":
            return [self.pause_service], [*usual, self.move, self.pause_etcd, self.kill_etcd] + [self.cut_from_registry] * cuts
        if self.site.registry == "redis":
            return [self.move], [*usual, self.pause_service, self.pause_redis, self.kill_redis] + [self.cut_from_registry] * cuts
        return [self.fill_disk, self.switch_majority] * cuts, [*usual, self.move, self.pause_service, self.pause_voter, self.kill_voter]

    async def run(self, until: float, chance: random.Random) -> None:
        first, others = self.kinds()
        await asyncio.sleep(1)
        while True:
            chance.shuffle(others)
            for kind in first + others:
                if time.monotonic() + FAULT >= until:
                    return
                self.done.append(kind.__name__.replace("_", " "))
                self.site.lab.note(f"{time.strftime('%X')} {self.done[-1]}, while {self.leader().name} leads")
                await kind()
                self.network.mend()
                await asyncio.sleep(CALM)
                self.impaired.clear()

    def leader(self) -> Machine:
        return max(self.site.machines, key=Machine.leads_until)

    def hit(self, unnoticed: float = 0.0) -> None:
        """Records a fault that can cost writes. If it closes no connection, proxies go on sending until they notice it."""
        self.hits.append((time.monotonic(), time.monotonic() + unnoticed + 0.1))

    async def pause_service(self) -> None:
        service = self.leader().service
        self.hit(ELECT)
        service.signal(signal.SIGUSR1)
        await asyncio.sleep(FAULT)
        service.signal(signal.SIGCONT)

    async def kill_service(self) -> None:
        machine = self.leader()
        self.hit()
        machine.service.kill()
        await asyncio.sleep(FAULT)
        machine.start_service()

    async def pause_proxy(self, machine: Machine | None = None) -> None:
        machine = machine or self.leader()
        self.impaired.add(machine.number)
        self.hit()
        await pause(machine.proxy.signal)

    async def kill_proxy(self, machine: Machine | None = None) -> None:
        machine = machine or self.leader()
        self.impaired.add(machine.number)
        self.hit()
        machine.proxy.kill()
        await asyncio.sleep(FAULT)
        machine.start_proxy()

    async def isolate(self) -> None:
        self.cut_off(self.leader())
        await asyncio.sleep(FAULT)

    def cut_off(self, machine: Machine) -> None:
        self.impaired.add(machine.number)
        self.hit(ELECT)
        self.network.separate(machine.number, [number for number in range(1, 7) if number != machine.number])

    async def cut_from_registry(self) -> None:
        self.network.separate(self.leader().number, [1, 2, 3])
        await asyncio.sleep(FAULT)

    async def move(self) -> None:
        old = self.leader()
        if self.site.mistake == "gives back":
            new = next(machine for machine in self.site.machines if machine is not old)
            script = f"redis.call('SET', 'app', '{new.host}:{SERVICE}', 'EX', {ELECT}); redis.call('INCR', 'app:fence')"
            run("redis-cli", "-h", self.site.host(1), "EVAL", script, "0")
        else:
            await asyncio.to_thread(run, *old.bellwether, "leader", "app", "move", "--admin", old.admin)
        await asyncio.sleep(FAULT)

    async def pause_etcd(self) -> None:
        await pause(self.site.etcd.members[await self.site.etcd.leader()].signal)

    async def kill_etcd(self) -> None:
        victim = await self.site.etcd.leader()
        self.site.etcd.kill(victim)
        await asyncio.sleep(FAULT)
        self.site.etcd.start(victim)

    async def pause_redis(self) -> None:
        await pause(self.site.redis.signal)

    async def kill_redis(self) -> None:
        """Restarts Redis at once, while the lease that it loses is still relied on."""
        self.site.redis.kill()
        self.site.start_redis()
        await asyncio.sleep(FAULT)

    async def leading_voter(self) -> Machine:
        asked = self.site.machines[0]
        command = [*asked.bellwether, "fleet", "-o", "json", "--admin", asked.admin]
        for _ in range(50):
            raft = json.loads(await asyncio.to_thread(subprocess.check_output, command))["raft"]
            if raft["leader"]:
                return next(machine for machine in self.site.machines if machine.name == raft["leader"])
            await asyncio.sleep(0.2)
        raise RuntimeError(f"the voters have no leader: {raft}")

    async def pause_voter(self) -> None:
        await self.pause_proxy(await self.leading_voter())

    async def kill_voter(self) -> None:
        await self.kill_proxy(await self.leading_voter())

    async def fill_disk(self) -> None:
        machine = self.site.machines[0]
        with contextlib.suppress(OSError):
            (machine.disk / "filler").write_bytes(bytes(4 << 20))
        await asyncio.sleep(FAULT)
        (machine.disk / "filler").unlink()
        if "disk is full" not in machine.path("proxy.log").read_text():
            raise RuntimeError("the voter has not reported its full disk")

    async def switch_majority(self) -> None:
        """Cuts off the leader of Raft. When the others have elected a new one, one of them restarts and changes sides.

        Only its file tells it that the old leader is deposed. In the control that file is put back to the time before its vote.
        """
        old = await self.leading_voter()
        others = [machine for machine in self.site.machines if machine is not old]
        # A move ends the renewals. A proxy that has missed the last one would wait for a whole lease, which hides the mistake.
        await asyncio.to_thread(run, *old.bellwether, "leader", "app", "move", "--admin", old.admin)
        await asyncio.sleep(ELECT / 4)
        self.cut_off(old)
        # Followers write nothing between the last message of their leader and the next election.
        await asyncio.sleep(0.2)
        before = {machine: {file: file.read_bytes() for file in machine.disk.iterdir()} for machine in others}
        await asyncio.sleep(FAULT + 2)
        async with asyncio.timeout(30):
            while (holder := max(others, key=Machine.leads_until)).leads_until() < time.monotonic() + 0.65 * ELECT:
                await asyncio.sleep(0.05)
        changes = next(machine for machine in others if machine is not holder)
        self.impaired = {changes.number}
        self.cut_off(holder)
        changes.proxy.kill()
        if self.site.mistake == "forgets vote":
            for file, content in before[changes].items():
                file.write_bytes(content)
        self.network.separate(old.number, [])
        changes.start_proxy()
        await asyncio.sleep(FAULT)


async def pause(send: Callable[[int], None]) -> None:
    send(signal.SIGSTOP)
    await asyncio.sleep(FAULT)
    send(signal.SIGCONT)
