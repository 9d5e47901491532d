"""Maintenance of PostgreSQL without a manager."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from maintenance.cell import Cell, Events
from maintenance.facts import Facts, at_least, below, other_than
from maintenance.systems.postgresql import Postgres

P = TypeVar("P", bound=Postgres)
events = Events()


async def observe_primary(cell: Cell[P]) -> Facts:
    return await cell.observe(cell.system.primary, "is the primary", role="primary")


async def observe_following(cell: Cell[P], host: str, **expected: object) -> Facts:
    db = cell.system
    await db.until_follows(host)
    primary = await db.probe(db.primary)
    return await cell.observe(host, "follows", role="replica", identity=primary["identity"], timeline=primary["timeline"], **expected)


async def observe_successor(cell: Cell[P], former: Facts, replica: Facts, **expected: object) -> None:
    """A promotion needs no restart, and leaves the end of the replayed WAL visible."""
    await cell.observe(
        cell.system.primary, "is promoted", role="primary", identity=former["identity"], timeline=former["timeline"] + 1,
        replayed=at_least(replica["position"]), started=replica["started"], **expected)


async def run_empty_then_clone(cell: Cell[Postgres], host: str) -> None:
    primary = await observe_primary(cell)
    await cell.observe(host, "is empty", role="primary", identity=other_than(primary["identity"]), timeline=1, replayed=None)
    await cell.linger()
    await cell.system.stop(host)
    await cell.system.clone(host)
    await observe_following(cell, host)


async def recover_to_point(cell: Cell[P], stop_replica: Callable[[str], Awaitable[None]]) -> None:
    """Restores a backup on the replica's host up to a point in the past, looks at the data there, and lets the recovery end."""
    db, host = cell.system, cell.system.replica
    await db.base_backup(db.backup)
    point = await db.mark_restore_point()
    await cell.linger()
    await db.archive_current_wal()
    primary = await observe_primary(cell)
    await stop_replica(host)
    await db.start_backup(host, to_restore_point=True)
    paused = await cell.observe(
        host, "has paused its recovery", role="replica", identity=primary["identity"], timeline=primary["timeline"], position=point,
        source=None)
    await cell.linger(2)
    await db.query(host, "SELECT pg_wal_replay_resume()")
    await db.until_role(host, "primary")
    await cell.observe(
        host, "has ended its recovery", role="primary", identity=primary["identity"], timeline=primary["timeline"] + 1, replayed=point,
        position=below(primary["position"]), started=paused["started"])
    await cell.linger()
    await db.stop(host)


async def start_without_signal(cell: Cell[P], stop_replica: Callable[[str], Awaitable[None]]) -> None:
    """Starts a backup on the replica's host without `standby.signal`, which makes a second primary on the same timeline."""
    db, host = cell.system, cell.system.replica
    await db.base_backup(db.backup)
    await cell.linger(2)
    primary = await observe_primary(cell)
    await stop_replica(host)
    await db.start_backup(host, to_restore_point=False)
    await cell.observe(
        host, "is a writable copy", role="primary", identity=primary["identity"], timeline=primary["timeline"], source=None,
        replayed=below(primary["position"]))
    await cell.linger()
    await db.stop(host)


async def observe_upgraded(cell: Cell[P], before: Facts, **expected: object) -> None:
    await cell.observe(
        cell.system.primary, "is upgraded", role="primary", version=other_than(before["version"]),
        identity=other_than(before["identity"]), position=at_least(before["position"]), **expected)


@events.add()
async def rebuild_replica(cell: Cell[Postgres]) -> None:
    db = cell.system
    await db.stop(db.replica)
    await db.start_empty(db.replica)
    await run_empty_then_clone(cell, db.replica)


@events.add(servers=2)
async def add_replica(cell: Cell[Postgres]) -> None:
    host = cell.system.spare
    await cell.system.start_empty(host)
    await cell.enlist(host)
    await run_empty_then_clone(cell, host)


@events.add()
async def restart_replica(cell: Cell[Postgres]) -> None:
    db = cell.system
    before = await observe_following(cell, db.replica)
    await db.stop(db.replica)
    await cell.linger(2)
    await db.start(db.replica)
    await cell.observe(db.replica, "has restarted", role="replica", timeline=before["timeline"], started=other_than(before["started"]))


@events.add()
async def restore_backup(cell: Cell[Postgres]) -> None:
    db = cell.system
    await recover_to_point(cell, db.stop)
    await db.clone(db.replica)
    await observe_following(cell, db.replica)


@events.add()
async def start_copy(cell: Cell[Postgres]) -> None:
    db = cell.system
    await start_without_signal(cell, db.stop)
    await db.clone(db.replica)
    await observe_following(cell, db.replica)


@events.add()
async def upgrade(cell: Cell[Postgres]) -> None:
    """The primary takes writes as soon as it is upgraded, and its replicas are cloned afterwards."""
    db = cell.system
    await cell.advance_epoch()
    before = await observe_primary(cell)
    for host in (db.primary, *db.replicas):
        await db.stop(host)
    await db.upgrade_data(db.primary)
    await db.start(db.primary)
    await observe_upgraded(cell, before, timeline=1)
    await cell.linger()
    for host in db.replicas:
        await db.clone(host)
        await observe_following(cell, host)


@events.add()
async def switchover(cell: Cell[Postgres]) -> None:
    db, former = cell.system, cell.system.primary
    primary, replica = await observe_primary(cell), await observe_following(cell, db.replica)
    await db.switch_over()
    await observe_successor(cell, primary, replica)
    await observe_following(cell, former)


@events.add()
async def crash(cell: Cell[Postgres]) -> None:
    db, former = cell.system, cell.system.primary
    primary, replica = await observe_primary(cell), await observe_following(cell, db.replica)
    await cell.crash_primary()
    await cell.linger(2)
    await cell.observe(db.replica, "has lost its primary", role="replica", source=None, position=at_least(replica["position"]))
    await db.replace_primary()
    await observe_successor(cell, primary, replica)
    await cell.linger()
    await db.clone(former)
    await observe_following(cell, former)


@events.add()
async def drill(cell: Cell[Postgres]) -> None:
    db = cell.system
    primary = await observe_primary(cell)
    await db.promote(db.replica)
    await cell.observe(db.replica, "is promoted", role="primary", timeline=primary["timeline"] + 1)
    await cell.watch_drill()
    await db.stop(db.replica)
    await db.clone(db.replica)
    await observe_following(cell, db.replica)


@events.add(servers=2)
async def power_cut(cell: Cell[Postgres]) -> None:
    db, former = cell.system, cell.system.primary
    await cell.cut_power()
    await db.start(db.replica)
    await cell.observe(db.replica, "has restarted", role="replica", source=None)
    await cell.linger(2)
    await db.replace_primary()
    await cell.linger()
    await db.clone(former)
    await observe_following(cell, former)
