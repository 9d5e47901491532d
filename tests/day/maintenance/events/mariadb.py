"""Maintenance of MariaDB."""

import asyncio

from maintenance.cell import Cell, Events
from maintenance.facts import Facts, at_least, below, other_than
from maintenance.systems.mariadb import MariaDb

events = Events()


async def observe_following(cell: Cell[MariaDb], host: str, **expected: object) -> Facts:
    await cell.system.until_follows(host)
    return await cell.observe(host, "follows", role="replica", source=cell.system.primary, **expected)


async def observe_successor(cell: Cell[MariaDb], replica: Facts) -> None:
    """A promoted replica keeps `gtid_slave_pos`, and continues the numbers of its source."""
    await cell.observe(
        cell.system.primary, "is promoted", role="primary", source=None, applied=other_than(""), position=at_least(replica["position"]))


async def fill_from_dump(cell: Cell[MariaDb], host: str) -> None:
    """The server is writable and has no source until the dump is loaded, and everything that it executes gets a GTID of its own."""
    db = cell.system
    empty = await cell.observe(host, "is empty", role="primary", source=None, applied="", last_writer=host)
    await cell.linger(2)
    # A large dump takes long, and has more statements than a young primary has transactions.
    ahead = (await db.probe(db.primary))["position"] + 500
    rows = "".join(f"INSERT INTO filler VALUES ({number});\n" for number in range(ahead))
    slow_part = f"CREATE TABLE filler (number int);\n{rows}DO sleep({cell.linger_time + 1});\nDROP TABLE filler;\n"

    async def has_loaded_rows() -> bool:
        return bool((await db.probe(host))["position"] >= empty["position"] + ahead)

    async with asyncio.TaskGroup() as loading:
        loading.create_task(db.load(host, (await db.dump()).replace("USE `shop`;\n", f"USE `shop`;\n{slow_part}", 1)))
        await db.lab.until("rows of the dump", has_loaded_rows)
        primary = await cell.observe(db.primary, "is the primary", role="primary", last_writer=db.primary)
        await cell.observe(host, "loads a dump", role="primary", source=None, last_writer=host, position=at_least(primary["position"]))
        await cell.linger()
    await cell.observe(host, "has loaded the dump", is_writable=True, applied=other_than(""), last_writer=host, is_linked=False)
    await cell.linger(2)
    await db.follow(host)
    await observe_following(cell, host, is_writable=False)


@events.add()
async def rebuild_replica(cell: Cell[MariaDb]) -> None:
    db = cell.system
    await db.stop(db.replica)
    await db.start_empty(db.replica)
    await fill_from_dump(cell, db.replica)


@events.add(servers=2)
async def add_replica(cell: Cell[MariaDb]) -> None:
    host = cell.system.spare
    await cell.system.start_empty(host)
    await cell.enlist(host)
    await fill_from_dump(cell, host)


@events.add()
async def restart_replica(cell: Cell[MariaDb]) -> None:
    """The replica remembers its source, but not `read_only`."""
    db = cell.system
    await db.stop(db.replica)
    await db.start(db.replica)
    await observe_following(cell, db.replica, is_writable=True)
    await cell.linger()
    await db.query(db.replica, "SET GLOBAL read_only = 1")


@events.add()
async def restore_backup(cell: Cell[MariaDb]) -> None:
    """A physical backup of the primary has no binary log, so the restored server reports no GTID at all."""
    db = cell.system
    await db.take_backup()
    await cell.linger()
    primary = await cell.observe(db.primary, "is the primary", role="primary")
    await db.stop(db.replica)
    gtid = await db.start_backup(db.replica)
    await cell.observe(db.replica, "is restored", role="primary", source=None, written="", applied="", position=below(primary["position"]))
    await cell.linger()
    await db.follow(db.replica, gtid)
    await observe_following(cell, db.replica)


@events.add()
async def switchover(cell: Cell[MariaDb]) -> None:
    db, former = cell.system, cell.system.primary
    replica = await observe_following(cell, db.replica)
    await db.switch_over()
    await observe_successor(cell, replica)
    await observe_following(cell, former, is_writable=False)


@events.add()
async def crash(cell: Cell[MariaDb]) -> None:
    db, former = cell.system, cell.system.primary
    replica = await observe_following(cell, db.replica)
    await cell.crash_primary()
    await cell.linger(2)
    await cell.observe(db.replica, "has lost its primary", role="replica", source=former, is_linked=False)
    await db.replace_primary()
    await observe_successor(cell, replica)
    await cell.linger()
    await db.start(former, "--read-only")
    await cell.observe(former, "is back, read-only", is_writable=False, source=None, last_writer=former, applied="")
    await db.query(former, "RESET MASTER")
    await db.load(former, await db.dump())
    await db.follow(former)
    await observe_following(cell, former)


@events.add()
async def drill(cell: Cell[MariaDb]) -> None:
    db = cell.system
    await db.query(db.replica, "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0")
    await cell.observe(db.replica, "is promoted", role="primary", source=None)
    await cell.watch_drill()
    await db.follow(db.replica)
    await observe_following(cell, db.replica)


@events.add(servers=2)
async def add_source(cell: Cell[MariaDb]) -> None:
    """The primary gets a channel of replication that is never started."""
    db = cell.system
    await db.query(db.primary, f"CHANGE MASTER TO master_host = '{db.spare}', master_port = {db.port}, master_user = 'root'")
    await cell.linger()
    await db.query(db.primary, "RESET REPLICA ALL")
