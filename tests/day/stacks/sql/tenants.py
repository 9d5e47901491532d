"""Triggers, stable functions, pg_trgm and row security. One connection of psycopg serves three tenants in turn."""

import sys

from driver import PROGRAMS, SqlStack


class Tenants(SqlStack):
    name = "tenants"
    table = "tenant_notes"
    has_plain_reads = False

    async def install(self) -> None:
        self.command = [sys.executable, PROGRAMS / "tenant_notes.py"]

    async def prepare(self) -> None:
        await super().prepare()
        await self.database.script((PROGRAMS / "tenants.sql").read_text())
