"""asyncpg's pool, which resets a session after each use."""

import sys

from driver import PROGRAMS, SqlStack


class Asyncpg(SqlStack):
    name = "asyncpg"
    table = "asyncpg_notes"
    clients = 8
    connections = 10
    may_be_bound = False
    has_plain_reads = False

    async def install(self) -> None:
        self.command = [sys.executable, PROGRAMS / "asyncpg_notes.py"]
