"""Throughput and CPU with pgbench, beside PgBouncer. The proxies take turns with their default workers, and use only the primary."""

import argparse
import dataclasses
import os
import re
import statistics
from pathlib import Path

import programs
from lab import Lab
from measure import cpu_seconds
from one_port import LOGIN, url
from pool import CLIENTS, SIZE, Side, ours, peer, running
from postgres import Streaming

PROTOCOLS = ("simple", "extended", "prepared")
MIXED = ("-bselect-only@5", "-bsimple-update@1")
TURNS = 3


@dataclasses.dataclass(frozen=True)
class Load:
    title: str
    options: tuple[str, ...]
    #: Transactions of each client in a turn.
    each: int
    #: The goal for the CPU of proxy and server together, as a multiple of that with PgBouncer.
    most_cpu: float | None = None
    has_pool: bool = True
    protocols: tuple[str, ...] = PROTOCOLS


LOADS = {
    "reads": Load("`pgbench -S`", ("-S",), 100, most_cpu=1.1),
    "logins": Load("a login for each read", ("-S", "-C"), 10, most_cpu=1.5, protocols=("simple",)),
    "no-pool": Load("`pgbench -S` without a pool", ("-S",), 80, has_pool=False),
    # pgbench blocks all its clients while one prepares a statement, so it hangs if their open transactions fill the pool.
    "mixed": Load("five reads per write transaction", MIXED, 50, most_cpu=1.15, protocols=("simple", "extended")),
}


@dataclasses.dataclass
class Turn:
    per_second: float
    #: Seconds of CPU.
    proxy: float
    server: float


def server_seconds(servers: Streaming) -> float:
    """Of the primary, with the backends that have ended."""
    pid = servers.servers[servers.hosts[0]].process.pid
    of_children = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    return cpu_seconds(pid) + sum(map(int, of_children)) / os.sysconf("SC_CLK_TCK")


async def turn(servers: Streaming, side: Side, options: tuple[str, ...], clients: int, each: int) -> Turn:
    """Both sides get the same transactions rather than the same time."""
    proxy_before = cpu_seconds(side.program.process.pid)
    server_before = server_seconds(servers)
    report = await Lab.run(programs.postgres() / "pgbench", "-n", "--random-seed=1", *options, "-c", clients, "-t", each, url(side.port))
    assert int(re.findall(r"actually processed: (\d+)", report)[0]) == clients * each, report
    return Turn(
        per_second=float(re.findall(r"tps = (\S+)", report)[0]),
        proxy=cpu_seconds(side.program.process.pid) - proxy_before,
        server=server_seconds(servers) - server_before,
    )


def spread(ratios: list[float]) -> str:
    return f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def judge(lab: Lab, title: str, load: Load, turns: dict[str, list[Turn]], transactions: int) -> str:
    """Returns the row of the table."""
    for name, measured in turns.items():
        rate, *used = map(statistics.median, zip(*map(dataclasses.astuple, measured), strict=True))
        proxy, server = (seconds / transactions * 1e6 for seconds in used)
        print(f"        {title}, {name}: {rate:.0f} a second; CPU of the proxy {proxy:.1f} µs, of the server {server:.1f} µs")
    pairs = list(zip(*turns.values(), strict=True))
    rates = [own.per_second / other.per_second for own, other in pairs]
    costs = [own.proxy / other.proxy for own, other in pairs]
    if not load.has_pool:
        # Only PgBouncer keeps its server processes from one turn to the next.
        return f"| {title} | | {spread(costs)} | | |"
    totals = [(own.proxy + own.server) / (other.proxy + other.server) for own, other in pairs]
    if most := load.most_cpu:
        lab.check(f"{title}: at most {most} times the total CPU with PgBouncer", statistics.median(totals) <= most, spread(totals))
    servers = [own.server / other.server for own, other in pairs]
    return f"| {title} | {' | '.join(map(spread, (rates, costs, servers, totals)))} |"


async def compare(servers: Streaming, load: Load, options: argparse.Namespace) -> list[str]:
    clients, each, count = (40, 10, 1) if options.quick else (CLIENTS, load.each, TURNS * options.rounds)
    rows = []
    async with ours(servers, "leader", None, load.has_pool) as (own, _), peer(servers, load.has_pool) as other:
        logins = {}
        for side in (own, other):
            await turn(servers, side, load.options, clients, each // 4)
            # A turn of one transaction shows what the logins cost, which is taken off the other turns.
            logins[side.name] = await turn(servers, side, load.options, clients, 1)
        for protocol in (name for name in load.protocols if name in options.protocols):
            turns: dict[str, list[Turn]] = {own.name: [], other.name: []}
            for number in range(count):
                for side in (other, own) if number % 2 else (own, other):
                    measured = await turn(servers, side, (*load.options, f"-M{protocol}"), clients, each + 1)
                    measured.proxy -= logins[side.name].proxy
                    measured.server -= logins[side.name].server
                    turns[side.name].append(measured)
            rows.append(judge(servers.lab, f"{load.title}, {protocol}", load, turns, clients * each))
    return rows


async def measure(lab: Lab, options: argparse.Namespace) -> None:
    # Without a pool, each side has a connection for every client, and those of the last turn may not have ended yet.
    async with running(lab, max_connections=3 * CLIENTS + 2 * SIZE) as servers:
        await lab.run(programs.postgres() / "pgbench", "-i", "-h", servers.hosts[0], "-p", servers.sql, **LOGIN)
        await servers.replayed(servers.hosts[0])
        rows = [row for name in options.loads for row in await compare(servers, LOADS[name], options)]
    print("\n| ÷ PgBouncer | throughput | CPU of the proxy | CPU of the server | total CPU |\n|---|---|---|---|---|", *rows, "", sep="\n")
