"""Elections under faults: clients write to three proxies, while processes are killed or paused and the network is partitioned.

Each service records when it believed that it leads; all clocks are the one of this machine. The controls make their mistakes outside
the proxy, which has no switch for them: in the service, in the registry, or in the file of a voter.
"""

import asyncio
import collections
import dataclasses
import itertools
import random
import resource
import time

from client import Client, Lost, NotSent, outcome
from lab import Lab
from machines import WEB, Machine, Site
from outages import Outages


@dataclasses.dataclass
class Writes:
    """Writes of clients, and their results."""

    outages: Outages
    count: int = 0
    #: Times of successes, for the longest gap.
    written: list[float] = dataclasses.field(default_factory=list)
    #: Failures of writes that were under way at a fault, and all others, by fault and reason.
    lost: collections.Counter = dataclasses.field(default_factory=collections.Counter)
    failed: collections.Counter = dataclasses.field(default_factory=collections.Counter)

    async def run(self, rate: int, until: float, chance: random.Random) -> None:
        clients = {machine.number: Client(machine.host, WEB) for machine in self.outages.site.machines}
        at = time.monotonic()
        async with asyncio.TaskGroup() as running:
            while at < until:
                at += chance.expovariate(rate)
                if (delay := at - time.monotonic()) > 0:
                    await asyncio.sleep(delay)
                number = chance.choice([number for number in clients if number not in self.outages.impaired])
                running.create_task(self.write(clients[number], time.monotonic()))
        for client in clients.values():
            client.close()

    async def write(self, client: Client, began: float) -> None:
        self.count += 1
        fault = self.outages.done[-1] if self.outages.done else "start"
        try:
            answer = await client.ask("POST", "/", b"1", patience=40)
            if answer.status == 200:
                self.written.append(time.monotonic())
                return
            reason = f"{answer.status} {answer.fields.get('x-bellwether-rejected')} {outcome(answer)}"
            is_refused = outcome(answer) in ("not-executed", "refused")
        except (Lost, NotSent) as problem:
            reason, is_refused = type(problem).__name__, False
        is_hit = any(began <= end and start <= time.monotonic() for start, end in self.outages.hits)
        (self.lost if is_hit and not is_refused else self.failed)[f"{fault}: {reason}"] += 1


async def run(lab: Lab, registry: str, mistake: str = "none") -> dict:
    # Each write that waits for a leader has a connection.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    site = Site(lab, registry, mistake)
    until = time.monotonic() + 60
    while not any(machine.beliefs() for machine in site.machines):
        if time.monotonic() > until:
            raise RuntimeError(f"no service leads: {site.machines[0].proxy.said()}")
        await asyncio.sleep(0.1)
    await asyncio.sleep(1)
    outages = Outages(site)
    writes = Writes(outages)
    until = time.monotonic() + (lab.seconds if mistake == "none" else min(lab.seconds, CONTROL))
    await asyncio.gather(writes.run(lab.unit["rate"], until, random.Random(lab.seed)), outages.run(until, random.Random(lab.seed)))
    overlaps, backwards, changes = judge(site.machines)
    gap = max(later - earlier for earlier, later in itertools.pairwise(writes.written))
    anomalies = {"times with two leaders": overlaps}
    # A control counts as failed only by two leaders.
    if mistake == "none":
        anomalies |= {"epochs that did not grow": backwards, "failed writes that were not under way": writes.failed.total()}
    return {
        "counts": {"writes": writes.count},
        "anomalies": anomalies,
        "faults": outages.done,
        "figures": [f"{changes} changes of leader, {gap:.1f} s without a write at most, {writes.lost.total()} writes lost under way"],
        "lost": writes.lost,
        "failed": writes.failed,
    }


#: Longest run of a control, in seconds. The faults that expose it come first.
CONTROL = 30.0


def judge(machines: list[Machine]) -> tuple[int, int, int]:
    """Counts beliefs that overlap one of another service, epochs that did not grow, and changes of the leader."""
    beliefs = sorted((belief for machine in machines for belief in machine.beliefs()), key=lambda belief: belief[2])
    overlaps = backwards = changes = 0
    ends: dict[int, int] = {}
    last, highest = beliefs[0][:2]
    for number, epoch, since, until in beliefs:
        overlaps += any(since < end for other, end in ends.items() if other != number)
        backwards += epoch < highest or (epoch == highest and number != last)
        changes += number != last
        ends[number] = max(until, ends.get(number, 0))
        last, highest = number, max(highest, epoch)
    return overlaps, backwards, changes
