"""What the metrics of a proxy say about its pools for PostgreSQL."""

import collections
import dataclasses
import re

from lab import Proxy


@dataclasses.dataclass
class PoolUse:
    sessions: int
    #: By reason.
    bound: collections.Counter[str]
    #: Since the start, by result. With `shared`, a connection to the primary has changed hands.
    loans: collections.Counter[str]


async def pool_use(proxy: Proxy) -> PoolUse:
    _, metrics = await proxy.lab.ask(f"http://127.0.0.1:{proxy.admin}/metrics", patience=30)

    def by(label: str, name: str) -> collections.Counter[str]:
        found = re.findall(rf'^bellwether_{name}{{.*\b{label}="([^"]+)".*}} (\d+)', metrics or "", re.MULTILINE)
        return sum((collections.Counter({value: int(count)}) for value, count in found), collections.Counter())

    connections = by("listener", "downstream_connections")
    return PoolUse(
        sessions=sum(connections[listener] for listener in proxy.listeners),
        bound=by("reason", "postgres_pool_bound_sessions"),
        loans=by("result", "postgres_pool_wait_seconds_count"),
    )
