"""What `read_your_writes` costs a primary that others write to, and how many reads still reach the replica."""

import asyncio
import statistics

import programs
from costs import Size
from lab import Lab
from one_port import SqlProxy
from pool.cpu import server_seconds
from postgres import Streaming

LEVEL = "read_your_writes"
SECONDS = 3
READS_PER_SECOND = 1000
# Write transactions a second, and their `synchronous_commit`.
WRITERS = ((0, "on"), (20, "on"), (300, "on"), (20, "off"), (300, "off"))


async def load(host: str, port: int, script: str, rate: int, commit: str) -> None:
    if rate:
        await Lab.run(
            programs.postgres() / "pgbench", "-n", "-b", script, "-T", SECONDS, "-R", rate, "-c8",
            f"host={host} port={port} user=postgres dbname=postgres options=-csynchronous_commit={commit}")


async def measure(servers: Streaming, size: Size) -> None:
    async with SqlProxy(servers, "busy", {LEVEL: LEVEL}, threads=1) as proxy:
        print("\n| writes a second | `synchronous_commit` | reads on the replica | CPU of the primary |\n|---:|---|---:|---:|")
        for rate, commit in WRITERS:
            shares, used = [], []
            for _ in range(min(3, size.rounds)):
                await servers.replayed(servers.hosts[0])
                reads, before = await proxy.reads(LEVEL), server_seconds(servers)
                await asyncio.gather(
                    load("127.0.0.1", proxy.ports[LEVEL], "select-only", READS_PER_SECOND, "on"),
                    load(servers.hosts[0], servers.sql, "simple-update", rate, commit))
                used.append((server_seconds(servers) - before) / SECONDS)
                shares.append((await proxy.reads(LEVEL, reads)).share())
            print(f"| {rate} | {commit} | {statistics.median(shares):.0%} | {statistics.median(used):.0%} of a core |")
