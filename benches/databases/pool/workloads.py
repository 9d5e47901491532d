"""Workloads that are hard on a pool. Their clients run inside the benchmark, so there can be hundreds of them."""

import itertools
import sys
import zlib
from typing import Any

import asyncpg

import programs
from driver import SqlStack, SqlUser

# More than the pool has connections.
TENANTS = 50
SQLALCHEMY = "sqlalchemy[asyncio]==2.1.10"


class Session(SqlUser):
    """One connection of asyncpg."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.number = next(self.stack.numbers)
        self.location = f"shop:{self.password}@{self.way.address()}/postgres"
        self.connection: Any = None

    def startup_parameters(self) -> dict[str, str]:
        return {}

    async def log_in(self) -> None:
        self.connection = await asyncpg.connect(f"postgresql://{self.location}", ssl=False, server_settings=self.startup_parameters())

    async def write(self, key: str) -> None:
        await self.connection.fetch(f"INSERT INTO {self.stack.table} (key) VALUES ($1) RETURNING id", key)

    async def close(self) -> None:
        if self.connection:
            await self.connection.close()


class Workload(SqlStack):
    schema = ""
    #: False if the server plans every execution anew, so that a session is warm after its first.
    keeps_plans = True

    async def install(self) -> None:
        pass

    async def prepare(self) -> None:
        self.numbers = itertools.count()
        await super().prepare()
        await self.database.script(f"SET ROLE shop; {self.schema}")


class RowSecuritySession(Session):
    async def log_in(self) -> None:
        # It is installed only when this workload is prepared.
        import sqlalchemy.ext.asyncio

        self.sql = sqlalchemy
        self.notes = sqlalchemy.table(self.stack.table, sqlalchemy.column("key"))
        if not self.stack.engine:
            self.stack.engine = sqlalchemy.ext.asyncio.create_async_engine(
                f"postgresql+psycopg://{self.location}?sslmode=disable", poolclass=sqlalchemy.NullPool)
        self.connection = await self.stack.engine.connect()

    async def as_owner(self, key: str, statement: Any) -> Any:
        tenant = str(zlib.crc32(key.encode()) % TENANTS)
        async with self.connection.begin():
            await self.connection.execute(self.sql.select(self.sql.func.set_config("app.tenant", tenant, True)))
            return await self.connection.execute(statement)

    async def write(self, key: str) -> None:
        await self.as_owner(key, self.notes.insert().values(key=key))

    async def read(self, key: str) -> bool:
        return bool((await self.as_owner(key, self.notes.select().where(self.notes.c.key == key))).all())


class RowSecurity(Workload):
    """SQLAlchemy names the tenant of each transaction with `set_config($1, $2, $3)`."""

    name = "set-config"
    user = RowSecuritySession
    table = "secured_notes"
    schema = f"""
        ALTER TABLE {table} ADD tenant text, ALTER tenant SET DEFAULT current_setting('app.tenant');
        ALTER TABLE {table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
        CREATE POLICY own ON {table} USING (tenant = current_setting('app.tenant'))"""
    engine: Any = None

    async def install(self) -> None:
        sys.path.append(str((await programs.pypi("sqlalchemy", SQLALCHEMY)).parent))


class TemporaryTableSession(Session):
    async def with_table(self, key: str, statement: str) -> bool:
        async with self.connection.transaction():
            await self.connection.execute("CREATE TEMP TABLE wanted (key varchar(32)) ON COMMIT DROP")
            await self.connection.execute("INSERT INTO wanted VALUES ($1)", key)
            return bool(await self.connection.fetch(statement))

    async def write(self, key: str) -> None:
        await self.with_table(key, f"INSERT INTO {self.stack.table} (key) TABLE wanted")

    async def read(self, key: str) -> bool:
        return await self.with_table(key, f"SELECT id FROM {self.stack.table} JOIN wanted USING (key)")


class TemporaryTable(Workload):
    """Each transaction has a temporary table, which its commit drops."""

    name = "temporary-table"
    user = TemporaryTableSession
    table = "staged_notes"
    keeps_plans = False


class OptionsSession(Session):
    def startup_parameters(self) -> dict[str, str]:
        return {"options": f"-c search_path=tenant_{self.number % TENANTS},public"}

    async def read(self, key: str) -> bool:
        tenant = await self.connection.fetchval(f"SELECT tenant FROM profile, {self.stack.table} WHERE key = $1", key)
        assert tenant in (None, self.number % TENANTS), "a row of another tenant"
        return tenant is not None


class Options(Workload):
    """Each tenant names its schema in the connection string."""

    name = "startup-options"
    user = OptionsSession
    table = "common_notes"
    schema = "".join(
        f"CREATE SCHEMA tenant_{n}; CREATE TABLE tenant_{n}.profile AS SELECT {n} AS tenant; ANALYZE tenant_{n}.profile;"
        for n in range(TENANTS)
    )


class PreparedSession(Session):
    async def read(self, key: str) -> bool:
        joins = "JOIN authors ON authors.id = note.id % 1000 JOIN teams ON teams.id = authors.team"
        return bool(await self.connection.fetch(f"SELECT teams.name FROM {self.stack.table} note {joins} WHERE key = $1", key))


class Prepared(Workload):
    """A small join, which asyncpg prepares under another name in each session."""

    name = "prepared-join"
    user = PreparedSession
    table = "joined_notes"
    schema = """
        CREATE TABLE teams (id int PRIMARY KEY, name text);
        CREATE TABLE authors (id int PRIMARY KEY, team int);
        INSERT INTO teams SELECT n, md5(n::text) FROM generate_series(0, 999) n;
        INSERT INTO authors SELECT n, n FROM generate_series(0, 999) n;
        ANALYZE teams, authors"""


WORKLOADS = {each.name: each for each in (RowSecurity, TemporaryTable, Options, Prepared)}
