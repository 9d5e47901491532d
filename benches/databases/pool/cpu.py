"""Throughput and CPU with `pgbench -S`. The proxies take turns, and all statements go to the primary."""

import dataclasses
import os
import re
import statistics
from pathlib import Path

import programs
from lab import Lab
from measure import cpu_seconds
from one_port import LOGIN, url
from pool import Side, ours, peer, running
from postgres import Streaming

CASES = {"simple": "-Msimple", "extended": "-Mextended", "prepared": "-Mprepared", "a login each": "-C"}
LEAST_THROUGHPUT = 0.8
MOST_CPU = 1.3


@dataclasses.dataclass
class Turn:
    per_second: float
    #: Microseconds of CPU for each transaction.
    proxy: float
    server: float


def server_seconds(servers: Streaming) -> float:
    """Of the primary, with the backends that have ended."""
    pid = servers.servers[servers.hosts[0]].process.pid
    of_children = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    return cpu_seconds(pid) + sum(map(int, of_children)) / os.sysconf("SC_CLK_TCK")


async def turn(servers: Streaming, side: Side, option: str, clients: int, each: int) -> Turn:
    """The CPU includes the logins, so both sides get the same number of transactions rather than the same time."""
    proxy_before = cpu_seconds(side.program.process.pid)
    server_before = server_seconds(servers)
    report = await Lab.run(programs.postgres() / "pgbench", "-nS", option, "-c", clients, "-t", each, url(side.port))
    count = int(re.findall(r"actually processed: (\d+)", report)[0])
    assert count == clients * each, report
    return Turn(
        per_second=float(re.findall(r"tps = (\S+)", report)[0]),
        proxy=(cpu_seconds(side.program.process.pid) - proxy_before) / count * 1e6,
        server=(server_seconds(servers) - server_before) / count * 1e6,
    )


def spread(ratios: list[float]) -> str:
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def judge(lab: Lab, case: str, turns: dict[str, list[Turn]]) -> None:
    for name, measured in turns.items():
        rate, proxy, server = map(statistics.median, zip(*map(dataclasses.astuple, measured), strict=True))
        print(f"        {case}, {name}: {rate:.0f} a second; CPU of the proxy {proxy:.1f} µs, of the server {server:.1f} µs")
    if len(turns) < 2:
        lab.check(f"{case}: compared with PgBouncer", False, "put version 1.21 or later first in PATH")
        return
    pairs = list(zip(*turns.values(), strict=True))
    rates = [own.per_second / other.per_second for own, other in pairs]
    lab.check(f"{case}: at least {LEAST_THROUGHPUT} of PgBouncer's throughput", statistics.median(rates) >= LEAST_THROUGHPUT, spread(rates))
    if CASES[case] != "-C":
        costs = [own.proxy / other.proxy for own, other in pairs]
        lab.check(f"{case}: at most {MOST_CPU} times PgBouncer's CPU", statistics.median(costs) <= MOST_CPU, spread(costs))


async def measure(lab: Lab, is_quick: bool) -> None:
    clients = 40 if is_quick else 200
    each = 10 if is_quick else 150
    async with running(lab) as servers:
        await lab.run(programs.postgres() / "pgbench", "-i", "-h", servers.hosts[0], "-p", servers.sql, **LOGIN)
        await servers.replayed(servers.hosts[0])
        # An idle session keeps our pool open between two turns, as PgBouncer's stays.
        async with ours(servers, "leader", 1) as (own, _), peer(servers) as other, own.sessions(1):
            for side in (own, other):
                await turn(servers, side, CASES["simple"], clients, each)
            for case, option in CASES.items():
                sides = [side for side in (own, other) if side.prepares or case != "prepared"]
                turns: dict[str, list[Turn]] = {side.name: [] for side in sides}
                for _ in range(1 if is_quick else 3):
                    for side in sides:
                        turns[side.name].append(await turn(servers, side, option, clients, each // 10 if option == "-C" else each))
                    sides.reverse()
                judge(lab, case, turns)
