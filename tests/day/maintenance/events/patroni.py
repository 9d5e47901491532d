"""Maintenance of PostgreSQL under Patroni, and of Patroni itself."""

import asyncio

from maintenance.cell import Cell, Events
from maintenance.events.postgresql import observe_following, observe_successor, observe_upgraded, recover_to_point, start_without_signal
from maintenance.facts import Facts, other_than
from maintenance.systems.patroni import LOOP_WAIT, TTL, Patroni

events = Events()


async def observe_holder(cell: Cell[Patroni], state: str = "holds the lock", **expected: object) -> Facts:
    db = cell.system
    return await cell.observe(db.primary, state, role="primary", patroni_role="primary", primary_status=200, leader_status=200, **expected)


async def rejoin(cell: Cell[Patroni], host: str) -> None:
    """Patroni clones the primary into an empty data directory."""
    cell.system.erase(host)
    await cell.system.start_agent(host)
    await observe_following(cell, host, primary_status=503)


async def promote_without_lock(cell: Cell[Patroni], flags: list[str]) -> None:
    db = cell.system
    primary = await observe_holder(cell, flags=flags)
    await db.until_next_loop(db.replica)
    # The loop that has just begun must be over, or it would undo the promotion before a proxy could see it.
    await asyncio.sleep(0.5)
    await db.promote(db.replica)
    await cell.observe(
        db.replica, "is promoted without the lock", role="primary", timeline=primary["timeline"] + 1, patroni_role="primary",
        primary_status=503, leader_status=503, lock=db.primary, flags=flags)


@events.add()
async def rebuild_replica(cell: Cell[Patroni]) -> None:
    db = cell.system
    before = await observe_following(cell, db.replica)
    await db.ctl("reinit", db.member(db.replica), "--force", "--wait")
    await observe_following(cell, db.replica, primary_status=503, started=other_than(before["started"]))


@events.add(servers=2)
async def add_replica(cell: Cell[Patroni]) -> None:
    host = cell.system.spare
    await cell.enlist(host)
    await cell.observe(host, "has not started", role="down", primary_status=0)
    await cell.linger(2)
    await rejoin(cell, host)


@events.add()
async def restart_replica(cell: Cell[Patroni]) -> None:
    db = cell.system
    before = await observe_following(cell, db.replica)
    await db.ctl("restart", db.member(db.replica), "--force")
    await observe_following(cell, db.replica, primary_status=503, started=other_than(before["started"]))


@events.add()
async def restore_backup(cell: Cell[Patroni]) -> None:
    await recover_to_point(cell, cell.system.stop_agent)
    await rejoin(cell, cell.system.replica)


@events.add()
async def start_copy(cell: Cell[Patroni]) -> None:
    await start_without_signal(cell, cell.system.stop_agent)
    await rejoin(cell, cell.system.replica)


@events.add()
async def promote_replica(cell: Cell[Patroni]) -> None:
    """In its next loop, Patroni rewinds the promoted server to the earlier timeline. A longer loop lets the proxies see it first."""
    db = cell.system
    await db.ctl("edit-config", "--set", "loop_wait=6", "--force")
    await db.until_next_loop(db.replica)
    await promote_without_lock(cell, [])
    await cell.linger(3)
    await db.ctl("edit-config", "--set", f"loop_wait={LOOP_WAIT}", "--force")
    await observe_following(cell, db.replica, primary_status=503)


@events.add()
async def promote_while_paused(cell: Cell[Patroni]) -> None:
    """Patroni leaves both primaries running until the pause ends."""
    db = cell.system
    await db.ctl("pause", "--wait")
    await promote_without_lock(cell, ["pause"])
    await cell.linger()
    await cell.observe(db.replica, "is left alone", role="primary", primary_status=503, lock=db.primary)
    await db.ctl("resume")
    await observe_following(cell, db.replica, primary_status=503)


@events.add()
async def upgrade(cell: Cell[Patroni]) -> None:
    """Follows Patroni's manual: stop it, run `pg_upgrade` on the primary, remove the state from etcd, and clone the replicas."""
    db = cell.system
    await cell.advance_epoch()
    before = await observe_holder(cell)
    for host in (*db.replicas, db.primary):
        await db.stop_agent(host)
    await db.upgrade_data(db.primary)
    await db.remove_state()
    await db.start_agent(db.primary)
    await db.until_locked(db.primary)
    # `pg_upgrade` goes back to timeline 1, but Patroni starts the server as a standby and promotes it.
    await observe_upgraded(cell, before, timeline=2, primary_status=200)
    await cell.linger()
    for host in db.replicas:
        await rejoin(cell, host)


@events.add()
async def restart_manager(cell: Cell[Patroni]) -> None:
    """Restarts each Patroni during a pause, which leaves PostgreSQL running."""
    db = cell.system
    before = await observe_holder(cell, ttl=TTL)
    await db.ctl("pause", "--wait")
    for host in db.members:
        await db.stop_agent(host)
        await cell.observe(host, "runs without Patroni", role="primary" if host == db.primary else "replica", primary_status=0)
        await db.start_agent(host)
        await db.until_next_loop(host)
    await db.until_locked(db.primary)
    await db.ctl("resume", "--wait")
    await observe_holder(cell, "has a new Patroni", timeline=before["timeline"], started=before["started"], lock=db.primary)


@events.add()
async def redeploy_manager(cell: Cell[Patroni]) -> None:
    """etcd comes back empty, and the primary's Patroni fills it again."""
    db = cell.system
    before = await observe_holder(cell)
    await db.empty_etcd()
    await cell.observe(db.primary, "has an empty etcd", role="primary")

    async def is_filled() -> bool:
        facts = await db.describe(db.primary)
        return bool(facts["lock"] and facts["ttl"])

    await db.lab.until("lock in the new etcd", is_filled)
    await cell.linger()
    await observe_holder(cell, "has filled etcd", identity=before["identity"], timeline=before["timeline"], lock=db.primary, ttl=TTL)


@events.add()
async def stop_manager(cell: Cell[Patroni]) -> None:
    """etcd is down for longer than `ttl`, and `failsafe_mode` keeps the primary running."""
    db = cell.system
    before = await observe_holder(cell)
    await db.etcd.members[0].end()
    await cell.linger(TTL + 2)
    await observe_holder(
        cell, "runs without etcd", flags=["cluster_unlocked", "failsafe_mode_is_active"], config_status=0, cluster_status=0)
    await db.etcd.started()
    await db.until_next_loop(db.primary)
    await observe_holder(cell, "has etcd again", timeline=before["timeline"], started=before["started"])


@events.add()
async def switchover(cell: Cell[Patroni]) -> None:
    db, former = cell.system, cell.system.primary
    primary, replica = await observe_holder(cell), await observe_following(cell, db.replica)
    await db.switch_over()
    await observe_successor(cell, primary, replica, primary_status=200, lock=db.primary)
    await observe_following(cell, former, primary_status=503)


@events.add()
async def crash(cell: Cell[Patroni]) -> None:
    db, former = cell.system, cell.system.primary
    primary = await observe_holder(cell)
    replicas = {host: await observe_following(cell, host) for host in db.replicas}
    await cell.crash_primary()
    await db.until_failover()
    await observe_successor(cell, primary, replicas[db.primary], primary_status=200, lock=db.primary)
    await cell.linger()
    await db.start_agent(former)
    await observe_following(cell, former, primary_status=503)
