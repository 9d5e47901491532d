"""Maintenance of Redis under Sentinel. The work on the servers is the same as without it."""

from maintenance.cell import Cell, Events
from maintenance.events import redis_servers
from maintenance.facts import at_least
from maintenance.systems.sentinel import Sentinel

events = Events(redis_servers.events)


@events.add()
async def redeploy_manager(cell: Cell[Sentinel]) -> None:
    """All Sentinels start again from their template. They name the same primary, but count their epochs from zero."""
    db = cell.system
    await cell.advance_epoch()
    before = await cell.observe(db.primary, "is the primary", role="primary", named=[db.primary], epoch=at_least(1))
    await db.stop_sentinels()
    await cell.linger(2)
    await db.deploy_sentinels()
    await cell.observe(db.primary, "has new Sentinels", role="primary", replid=before["replid"], named=[db.primary], epoch=0)
    # For a while, a proxy can go on with what the former Sentinels have told it.
    await cell.linger(2 * cell.linger_time)


@events.add()
async def stop_manager(cell: Cell[Sentinel]) -> None:
    """Bellwether restarts while no Sentinel runs."""
    await cell.system.stop_sentinels()
    await cell.linger()
    await cell.bellwether.restart()
    await cell.linger()
    await cell.system.deploy_sentinels()
