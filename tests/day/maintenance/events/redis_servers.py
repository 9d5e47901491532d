"""Maintenance of Redis without a manager."""

from typing import TypeVar

from maintenance.cell import Cell, Events
from maintenance.facts import Facts, at_least, below, other_than
from maintenance.systems.redis_servers import Redis

R = TypeVar("R", bound=Redis)
events = Events()


async def observe_following(cell: Cell[R], host: str) -> Facts:
    db = cell.system
    await db.until_follows(host)
    return await cell.observe(host, "follows", role="replica", source=db.primary, replid=(await db.probe(db.primary))["replid"])


async def origin_in_snapshot(db: Redis, replid: object, position: object) -> Facts:
    """Before version 7, a server that starts as a primary forgets where its snapshot came from."""
    return {"replid2": replid, "forked_at": position} if await db.major_version() >= 7 else {"replid2": None}


async def observe_replicas(cell: Cell[R]) -> dict[str, Facts]:
    return {host: await observe_following(cell, host) for host in cell.system.replicas}


async def observe_successor(cell: Cell[R], replicas: dict[str, Facts], **expected: object) -> None:
    """Only the unchanged `run_id` tells a promotion from a restart with a snapshot."""
    before = replicas[cell.system.primary]
    await cell.observe(
        cell.system.primary, "is promoted", role="primary", run_id=before["run_id"], replid=other_than(before["replid"]),
        replid2=before["replid"], forked_at=at_least(before["position"]), **expected)


async def linger_then_follow(cell: Cell[R], host: str) -> None:
    await cell.linger()
    await cell.system.follow(host)
    await observe_following(cell, host)


@events.add()
async def rebuild_replica(cell: Cell[Redis]) -> None:
    db = cell.system
    before = await observe_following(cell, db.replica)
    await db.stop(db.replica)
    await db.start_empty(db.replica)
    await cell.observe(
        db.replica, "is empty", role="primary", replid=other_than(before["replid"]), replid2=None, position=0, has_data=False)
    await linger_then_follow(cell, db.replica)


@events.add(servers=2)
async def add_replica(cell: Cell[Redis]) -> None:
    host = cell.system.spare
    await cell.system.start_empty(host)
    await cell.enlist(host)
    await cell.observe(host, "is empty", role="primary", replid2=None, position=0, has_data=False)
    await linger_then_follow(cell, host)


@events.add()
async def restart_replica(cell: Cell[Redis]) -> None:
    db = cell.system
    before = await observe_following(cell, db.replica)
    await db.cli(db.replica, "CONFIG", "REWRITE")
    await db.stop(db.replica)
    await cell.linger(2)
    await db.start(db.replica)
    await cell.observe(db.replica, "has restarted", role="replica", run_id=other_than(before["run_id"]), replid=before["replid"])


@events.add()
async def restart_unsaved(cell: Cell[Redis]) -> None:
    """The replica's `REPLICAOF` was never saved. It starts as a primary from its snapshot, and looks like a promoted replica."""
    db = cell.system
    before = await observe_following(cell, db.replica)
    await db.stop(db.replica)
    await db.start(db.replica)
    await cell.observe(
        db.replica, "has restarted", role="primary", run_id=other_than(before["run_id"]), replid=other_than(before["replid"]),
        has_data=True, **await origin_in_snapshot(db, before["replid"], at_least(before["position"])))
    await linger_then_follow(cell, db.replica)


@events.add()
async def restart_unsaved_aof(cell: Cell[Redis]) -> None:
    """The same with an append-only file, which has the data but no replication ID. Redis 8 keeps the offset in it."""
    db = cell.system
    db.reset_configuration(db.replica, "appendonly yes")
    await db.cli(db.replica, "CONFIG", "SET", "appendonly", "yes")

    async def has_written_file() -> bool:
        info = await db.cli(db.replica, "INFO", "persistence")
        return "aof_rewrite_in_progress:0" in info and "aof_rewrite_scheduled:0" in info

    await db.lab.until("append-only file", has_written_file)
    await db.stop(db.replica)
    await db.start(db.replica)
    position = at_least(1) if await db.major_version() >= 8 else 0
    await cell.observe(db.replica, "has restarted", role="primary", replid2=None, position=position, has_data=True)
    await linger_then_follow(cell, db.replica)


@events.add()
async def restore_backup(cell: Cell[Redis]) -> None:
    db = cell.system
    await db.take_backup()
    await cell.linger()
    before = await observe_following(cell, db.replica)
    await db.stop(db.replica)
    await db.start_backup(db.replica)
    await cell.observe(
        db.replica, "is restored", role="primary", replid=other_than(before["replid"]), has_data=True,
        **await origin_in_snapshot(db, before["replid"], below(before["position"])))
    await linger_then_follow(cell, db.replica)


@events.add()
async def switchover(cell: Cell[Redis]) -> None:
    db, former = cell.system, cell.system.primary
    replicas = await observe_replicas(cell)
    await db.switch_over()
    await observe_successor(cell, replicas)
    await observe_following(cell, former)


@events.add()
async def crash(cell: Cell[Redis]) -> None:
    db, former = cell.system, cell.system.primary
    replicas = await observe_replicas(cell)
    await cell.crash_primary()
    await cell.linger(2)
    await cell.observe(db.replica, "has lost its primary", role="replica", source=former, is_linked=False)
    await db.replace_primary()
    await observe_successor(cell, replicas)
    await cell.linger()
    await db.start_as_replica(former)
    await observe_following(cell, former)


@events.add()
async def drill(cell: Cell[Redis]) -> None:
    db = cell.system
    await db.cli(db.replica, "REPLICAOF", "NO", "ONE")
    await cell.observe(db.replica, "is promoted", role="primary")
    await cell.watch_drill()
    await db.follow(db.replica)
    await observe_following(cell, db.replica)
