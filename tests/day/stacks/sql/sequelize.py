"""Sequelize, whose `findOrCreate` makes, calls and drops a temporary function."""

from driver import SqlStack


class Sequelize(SqlStack):
    name = "sequelize"
    table = "sequelize_notes"
    clients = 4

    async def install(self) -> None:
        await self.use_node("sequelize.cjs", "sequelize@6.37.8", "pg@8.23.1")

    def read_statement(self) -> str:
        """Not the search of `findOrCreate`, which ends with a limit."""
        return f'SELECT "id", "key" FROM "{self.table}"%"key" = $1'
