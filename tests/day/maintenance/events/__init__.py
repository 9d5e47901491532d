"""What the operator does to each system, and what its servers must report along the way."""

from maintenance.cell import Events
from maintenance.events import mariadb, patroni, postgresql, redis_servers, sentinel
from maintenance.systems import System
from maintenance.systems.mariadb import MariaDb
from maintenance.systems.patroni import Patroni
from maintenance.systems.postgresql import Postgres
from maintenance.systems.redis_servers import Redis
from maintenance.systems.sentinel import Sentinel

#: The slowest system comes first, so that short cells fill the end of a run.
EVENTS: dict[type[System], Events] = {
    Patroni: patroni.events,
    Postgres: postgresql.events,
    MariaDb: mariadb.events,
    Sentinel: sentinel.events,
    Redis: redis_servers.events,
}
