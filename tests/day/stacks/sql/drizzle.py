"""Drizzle on postgres.js, which has a statement described before it sends the values."""

from driver import SqlStack


class Drizzle(SqlStack):
    name = "drizzle"
    table = "drizzle_notes"
    clients = 8

    async def install(self) -> None:
        # This Drizzle cannot require postgres.js 4.
        await self.use_node("drizzle.cjs", "drizzle-orm@0.45.4", "postgres@3.4.12")

    def read_statement(self) -> str:
        return super().read_statement().lower()
