"""Puts real databases through planned maintenance, and compares what happens to writes through Bellwether and through HAProxy."""

import argparse
import asyncio
import concurrent.futures
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

import aiohttp

from lab import Lab, Missing
from maintenance.cell import Cell, Event
from maintenance.events import EVENTS
from maintenance.report import Table
from maintenance.systems import System

SYSTEMS = {system.name: system for system in EVENTS}
EVENT_NAMES = list(dict.fromkeys(name for events in EVENTS.values() for name in events))


async def run_cell(shared: Lab, kind: type[System], event: Event, options: argparse.Namespace, table: Table) -> None:
    """Each cell gets new servers and proxies, so that its result is the same when it runs alone."""
    lab = Lab(shared.folder / f"{kind.name}-{event.name}", shared.binary, shared.rate, shared.session)
    lab.folder.mkdir()
    lab.folder.chmod(0o755)
    cell = Cell(kind(lab), event, options.linger)
    began = time.monotonic()
    try:
        await cell.run(event.servers or options.servers)
    except Exception:  # noqa: BLE001 -- the other cells still run
        cell.verdict.faults["?"].append(traceback.format_exc())
    finally:
        await cell.system.end()
        await lab.end()
        cell.save_record()
        shutil.rmtree(cell.system.home, ignore_errors=True)
    table.enter(cell, time.monotonic() - began, options.facts)


async def run_day(folder: Path, cells: list[tuple[type[System], Event]], options: argparse.Namespace, table: Table) -> None:
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task
    # The servers must be ended on the way out.
    loop.add_signal_handler(signal.SIGTERM, task.cancel)
    # MariaDB's clients block, and a held write must not delay the others.
    loop.set_default_executor(concurrent.futures.ThreadPoolExecutor(16 * options.together))
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0, force_close=True)) as session:
        shared = Lab(folder, str(options.binary.resolve()), 0, session)
        for kind in dict(cells):
            await kind.install(shared)
        waiting = iter(cells)

        async def work() -> None:
            for kind, event in waiting:
                await run_cell(shared, kind, event, options, table)

        async with asyncio.TaskGroup() as workers:
            for _ in range(options.together):
                workers.create_task(work())


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/day/maintenance/run.sh", description=__doc__)
    parser.add_argument("binary", type=Path, help="Bellwether")
    for option, names in (("--systems", list(SYSTEMS)), ("--events", EVENT_NAMES)):
        parser.add_argument(option, nargs="+", choices=names, default=names, metavar="NAME", help=f"of {', '.join(names)}")
    parser.add_argument("--servers", type=int, choices=(2, 3), default=2, help="database servers in a cluster (2)")
    parser.add_argument("--linger", type=float, default=5, metavar="SECONDS", help="how long each intermediate state lasts (5)")
    parser.add_argument("--together", type=int, default=2, metavar="N", help="cells that run at once (2)")
    parser.add_argument("--facts", action="store_true", help="print what the servers reported at each step")
    parser.add_argument("--keep", action="store_true", help="keep configurations, logs, and the record of each cell")
    options = parser.parse_args()
    if options.together < 1 or options.linger < 4:
        parser.error("--together must be at least 1, and --linger at least 4, or a stop of writes could go unnoticed")
    if not os.access(options.binary, os.X_OK):
        parser.error(f"{options.binary} is not executable: run `cargo build`, or name another file")
    kinds = [kind for name, kind in SYSTEMS.items() if name in options.systems]
    cells = [(kind, event) for kind in kinds for name, event in EVENTS[kind].items() if name in options.events]
    if not cells:
        parser.error("none of these events applies to these systems")
    table = Table([(kind.name, event.name) for kind, event in cells])
    folder = Path(tempfile.mkdtemp(prefix="bellwether-maintenance."))
    # PostgreSQL has a user of its own.
    folder.chmod(0o755)
    began = time.monotonic()
    try:
        asyncio.run(run_day(folder, cells, options, table))
    except Missing as missing:
        print(f"A program is missing: {missing}")
    except (KeyboardInterrupt, asyncio.CancelledError):
        print("The run was interrupted.")
    finally:
        table.show()
        print(f"{time.monotonic() - began:.0f} s")
        if options.keep:
            print(f"configurations, logs and records: {folder}")
        else:
            shutil.rmtree(folder, ignore_errors=True)
    return 0 if table.has_passed() else 1


if __name__ == "__main__":
    sys.exit(main())
