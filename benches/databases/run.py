"""Failovers of PostgreSQL and Redis through TCP listeners, and the guarantees and costs of a `postgres` listener."""

import argparse
import asyncio
import functools
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/systems"))
sys.path += [str(Path(__file__).resolve().parents[1] / folder) for folder in ("common", "compare")]
sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/day"))

import busy_primary
import costs
import five_drivers
import freshness
import pool.clients
import pool.cpu
import pool.server
import pool.tenants
import primary
import sentinel
import sessions
import transfers
from lab import run_parts

PARTS = {
    "postgres": lambda lab, options: five_drivers.measure(lab, options.rounds),
    "sentinel": lambda lab, options: sentinel.measure(lab, options.rounds),
    "sessions": lambda lab, options: sessions.measure(lab, options.rounds),
    "freshness": lambda lab, options: freshness.measure(lab, 4000 if options.quick else 100_000),
    "transfers": lambda lab, options: transfers.measure(lab, options.rounds * (1 if options.quick else 3)),
    "cpu": lambda lab, options: costs.measure(lab, costs.cpu, options.quick),
    "primary": primary.measure,
    "memory": lambda lab, options: costs.measure(lab, costs.memory, options.quick),
    "barrier": lambda lab, options: costs.measure(lab, costs.barrier, options.quick),
    "busy-primary": lambda lab, options: costs.measure(lab, busy_primary.measure, options.quick),
    "pool-clients": lambda lab, options: pool.clients.measure(lab, options.quick),
    "pool-cpu": pool.cpu.measure,
    "pool-server": pool.server.measure,
    "pool-tenants": lambda lab, options: pool.tenants.measure(lab, options.quick),
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="benches/databases/run.sh", description=__doc__)
    parser.add_argument("binary", type=Path, help="Bellwether")
    parser.add_argument("--only", choices=PARTS, nargs="+", default=["postgres", "sentinel"], help="the parts to run (postgres sentinel)")
    parser.add_argument("--quick", action="store_true", help="small sizes, to see that a part works")
    parser.add_argument("--rounds", type=int, default=1, help="how often each fault happens, or `pool-cpu` takes its three turns (1)")
    for option, users, names in (
        ("--stacks", "`primary` and `pool-server`", pool.server.STACKS),
        ("--cases", "`primary`", primary.CASES),
        ("--loads", "`pool-cpu`", pool.cpu.LOADS),
        ("--protocols", "`pool-cpu`", pool.cpu.PROTOCOLS),
    ):
        listed = f"for {users}, of {', '.join(names)}"
        parser.add_argument(option, nargs="+", choices=names, default=list(names), metavar="NAME", help=listed)
    parser.add_argument("--seconds", type=float, help="how long each figure is measured, for `primary` (2) and `pool-server` (5)")
    parser.add_argument("--keep", action="store_true", help="keep configurations and logs")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if options.seconds is not None and not options.seconds > 0:
        parser.error("--seconds must be above 0")
    if "primary" in options.only and not primary.STACKS.keys() & options.stacks:
        parser.error("these stacks run only in `pool-server`")
    parts = {name: functools.partial(PARTS[name], options=options) for name in options.only}
    return asyncio.run(run_parts(str(options.binary.resolve()), parts, sentinel.RATE, options.keep))


if __name__ == "__main__":
    sys.exit(main())
