"""Graphile Worker, which calls functions and waits with LISTEN. A write adds a job, and waits until that has stored the key."""

from driver import SqlStack
from stack import DirectWay


class GraphileWorker(SqlStack):
    name = "graphile"
    table = "graphile_notes"
    clients = 8
    connections = 4
    has_plain_reads = False

    async def install(self) -> None:
        await self.use_node("graphile.cjs", "graphile-worker@0.17.3")

    async def prepare(self) -> None:
        await super().prepare()
        await self.database.script("SET ROLE shop; CREATE TABLE graphile_done (key text, job bigint, UNIQUE (key, job))")
        # The first worker makes the queue's tables.
        user = self.user(self, DirectWay(self))
        await user.log_in()
        await user.close()
