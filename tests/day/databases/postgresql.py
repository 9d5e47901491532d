"""PostgreSQL with one replica: managed by hand, or by Patroni."""

import asyncio
import contextlib
import re
import shutil
import signal
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import asyncpg

import postgres
import programs
from databases import Database, Link, frozen
from etcd import Etcd
from lab import ROOT, free_ports, send_signal

STATISTICS = {"shared_preload_libraries": "pg_stat_statements"}
SESSIONS = "FROM pg_stat_activity WHERE usename = '{}'"
END_SESSIONS = f"SELECT pg_terminate_backend(pid) {SESSIONS}"
# The proxy has this long to notice a smart shutdown.
SHUTDOWN = 20


def host(member: str) -> str:
    return member.partition(":")[0]


class Cluster(Database):
    servers: postgres.Servers
    settings: dict[str, object] = STATISTICS

    async def create_proxy_role(self) -> None:
        await self.rows(self.primary, f"CREATE ROLE bellwether LOGIN PASSWORD '{self.proxy_password}'")

    async def prepare(self) -> None:
        self.members = [f"{each}:{self.servers.sql}" for each in self.servers.hosts]
        self.primary = self.members[0]
        await self.create_proxy_role()
        for statement in (
            f"CREATE ROLE shop LOGIN PASSWORD '{self.password}'",
            "CREATE ROLE others LOGIN",
            "GRANT ALL ON SCHEMA public TO shop",
            "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO shop",
            "CREATE EXTENSION pg_stat_statements",
        ):
            await self.rows(self.primary, statement)

    def log(self, member: str) -> Path:
        raise NotImplementedError

    def login(self, member: str, user: str = "shop") -> dict[str, str]:
        return {"host": host(member), "port": member.partition(":")[2], "user": user, "password": self.password}

    def environment(self, member: str) -> dict[str, str]:
        return {"PGDATABASE": "postgres", **{f"PG{name.upper()}": value for name, value in self.login(member).items()}}

    async def connect(self, member: str, user: str) -> asyncpg.Connection:
        return await asyncpg.connect(**self.login(member, user), database="postgres", ssl=False)

    async def rows(self, member: str, statement: str) -> list[Any]:
        return await self.servers.query(host(member), statement)

    async def script(self, statements: str) -> None:
        connection = await self.connect(self.primary, "postgres")
        try:
            await connection.execute(statements)
        finally:
            await connection.close()

    async def caught_up(self) -> None:
        await self.servers.replayed(host(self.primary))

    async def executed(self, member: str, pattern: str, user: str = "") -> int:
        """By `user`, or else by the application in any of its roles."""
        roles = f"= '{user}'" if user else "NOT IN ('postgres', 'bellwether')"
        where = f"userid::regrole::text {roles} AND query LIKE '{pattern}'"
        return int((await self.rows(member, f"SELECT coalesce(sum(calls), 0) FROM pg_stat_statements WHERE {where}"))[0][0])

    async def proxy_load(self) -> tuple[set[int], int]:
        connections = await self.rows(self.primary, f"SELECT client_port {SESSIONS.format('bellwether')}")
        return {row[0] for row in connections}, await self.executed(self.primary, "%", "bellwether")


class Postgres(Cluster):
    name = "postgres"

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        programs.postgres()
        self.servers = postgres.Streaming(self.lab, "0", wal_keep_size="256MB", **self.settings)
        # On the command line it could not be changed later.
        del self.servers.settings["recovery_min_apply_delay"]
        async with self.servers:
            await self.prepare()
            yield

    def pid(self, member: str) -> int:
        return self.servers.servers[host(member)].process.pid

    def log(self, member: str) -> Path:
        return self.servers.servers[host(member)].log

    @contextlib.asynccontextmanager
    async def lagging(self, seconds: int) -> AsyncIterator[None]:
        async def delay(seconds: int) -> None:
            await self.rows(self.replica, f"ALTER SYSTEM SET recovery_min_apply_delay = '{seconds}s'")
            await self.rows(self.replica, "SELECT pg_reload_conf()")

        await delay(seconds)
        yield
        await delay(0)

    @contextlib.asynccontextmanager
    async def link_lost(self) -> AsyncIterator[None]:
        (sender,) = await self.rows(self.primary, "SELECT pid FROM pg_stat_replication")
        with frozen(sender["pid"]):
            yield

    async def migrate(self, tables: list[str], seconds: float) -> None:
        connection = await self.connect(self.primary, "postgres")
        async with connection.transaction():
            for table in tables:
                await connection.execute(f"ALTER TABLE {table} ADD added_{time.monotonic_ns()} float DEFAULT random()")
            await asyncio.sleep(seconds)
        await connection.close()

    @contextlib.asynccontextmanager
    async def locked_table(self) -> AsyncIterator[None]:
        """Whoever wanted to print its policy or its view as SQL would have to wait for the lock."""
        await self.script("""
            CREATE TABLE archive (tenant text);
            ALTER TABLE archive ENABLE ROW LEVEL SECURITY;
            CREATE POLICY own ON archive USING (tenant = current_setting('app.tenant', true));
            CREATE VIEW own_archive AS SELECT * FROM archive WHERE tenant = current_setting('app.tenant', true)""")
        connection = await self.connect(self.primary, "postgres")
        async with connection.transaction():
            await connection.execute("ALTER TABLE archive ADD added int")
            yield
        await connection.execute("DROP TABLE archive CASCADE")
        await connection.close()

    @contextlib.asynccontextmanager
    async def slow_inserts(self, table: str, column: str, prefix: str, seconds: int) -> AsyncIterator[None]:
        await self.script(f"""
            CREATE FUNCTION slow_{table}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep({seconds}); RETURN NEW; END';
            CREATE TRIGGER slow BEFORE INSERT ON {table} FOR EACH ROW WHEN (NEW.{column} LIKE '{prefix}%')
                EXECUTE FUNCTION slow_{table}()""")
        yield
        await self.script(f"DROP FUNCTION slow_{table} CASCADE")

    async def take_connection(self) -> contextlib.AbstractContextManager[object] | None:
        try:
            connection = await self.connect(self.primary, "others")
        except asyncpg.TooManyConnectionsError:
            return None
        ending = contextlib.ExitStack()
        ending.callback(connection.terminate)
        return ending

    async def set_password(self, user: str, password: str) -> None:
        await self.rows(self.primary, f"ALTER ROLE {user} PASSWORD '{password}'")

    async def end_sessions(self, user: str) -> None:
        for member in self.members:
            await self.rows(member, END_SESSIONS.format(user))

    async def stop(self, member: str) -> None:
        await self.servers.servers[host(member)].end(signal.SIGINT, 120)

    async def start(self, member: str) -> None:
        await self.servers.start(host(member))

    async def shut_down(self) -> str:
        """A smart shutdown of the primary, and what has blocked it."""
        operator = await self.connect(self.primary, "postgres")
        send_signal([self.pid(self.primary)], signal.SIGTERM)
        await asyncio.sleep(3)
        # The application's pools would block it without a proxy too.
        await operator.execute(END_SESSIONS.format("shop"))

        async def have_left() -> bool:
            return not await operator.fetch(f"SELECT pid {SESSIONS.format('bellwether')}")

        blocked = ""
        try:
            await self.lab.until("shutdown", have_left, SHUTDOWN)
        except TimeoutError:
            blocked = f"the proxies' own connections have blocked the shutdown for {SHUTDOWN} s"
        await operator.close()
        await self.stop(self.primary)
        return blocked

    async def promote(self) -> None:
        await self.rows(self.replica, "SELECT pg_promote()")
        self.primary = self.replica

    async def switch_over(self) -> None:
        await self.stop(self.primary)
        await self.promote()

    async def start_standby(self, member: str, source: str) -> None:
        data = self.servers.home / host(member)
        (data / "standby.signal").touch()
        (data / "postgresql.auto.conf").write_text(f"primary_conninfo = 'host={host(source)} port={self.servers.sql} user=postgres'")
        await self.start(member)

    async def demote(self) -> None:
        """PostgreSQL becomes read-only by restarting as a standby."""
        await self.stop(self.primary)
        await self.start_standby(self.primary, self.replica)

    async def follow(self) -> None:
        """Makes a replica of the primary that has handed over, unless `demote` has done that."""
        if not self.servers.servers[host(self.replica)].alive():
            await self.start_standby(self.replica, self.primary)

    async def crash(self) -> None:
        await self.servers.servers[host(self.primary)].kill()

    async def fail_over(self) -> None:
        await asyncio.sleep(3)
        await self.promote()

    async def bring_back(self) -> None:
        """Starts the primary that has crashed, as it is."""
        # A process that nobody has reaped yet would count as the owner of its lock.
        (self.servers.home / host(self.replica) / "postmaster.pid").unlink()
        await self.start(self.replica)

    async def rebuild(self) -> None:
        await self.stop(self.replica)
        shutil.rmtree(self.servers.home / host(self.replica))
        source = ["-h", host(self.primary), "-p", self.servers.sql]
        await self.servers.create(host(self.replica), "pg_basebackup", *source, "--write-recovery-conf", "--checkpoint=fast")


class Patroni(Cluster):
    """With Patroni's default times, for which the preset is made."""

    name = "patroni"
    has_patroni = True

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        python, packages = await programs.patroni(self.lab)
        etcd = await Etcd(self.lab, programs.debian("etcd", "etcd-server"), "etcd", count=1).started()
        self.servers = postgres.Patroni(self.lab, python, packages, "sql", etcd, count=2, parameters=self.settings)
        # A frozen agent would lose its key, so only the way to its API hangs.
        (self.api,) = free_ports(1)
        self.links = {each: Link(each, self.servers.agent) for each in self.servers.hosts}
        for link in self.links.values():
            await link.start(self.api)
        async with self.servers:
            await self.prepare()
            yield

    def adapt(self, leader: dict[str, Any]) -> None:
        super().adapt(leader)
        leader.update(preset="patroni", http={"port": self.api})

    def agent(self, member: str) -> str:
        return self.servers.members[self.members.index(member)]

    def pid(self, member: str) -> int:
        return int((self.servers.home(self.agent(member)) / "data/postmaster.pid").read_text().split()[0])

    def log(self, member: str) -> Path:
        return self.servers.agents[self.agent(member)].log

    @contextlib.asynccontextmanager
    async def lagging(self, _: int) -> AsyncIterator[None]:
        """Patroni would take a delay out of the settings again. It also ends a pause, once in each of its loops."""
        connection = await self.connect(self.replica, "postgres")
        is_over = False

        async def keep_paused() -> None:
            while not is_over:
                await connection.execute("SELECT pg_wal_replay_pause()")
                await asyncio.sleep(0.2)

        pausing = asyncio.create_task(keep_paused())
        try:
            yield
        finally:
            is_over = True
            await pausing
            await connection.execute("SELECT pg_wal_replay_resume()")
            await connection.close()

    def api_hanging(self) -> contextlib.AbstractAsyncContextManager[None]:
        return self.links[host(self.primary)].silent()

    async def fail_over(self) -> None:
        async def is_promoted() -> bool:
            return not (await self.rows(self.replica, "SELECT pg_is_in_recovery()"))[0][0]

        await self.lab.until("promotion", is_promoted, 120)
        self.primary = self.replica

    async def switch_over(self) -> None:
        order = {"leader": self.agent(self.primary), "candidate": self.agent(self.replica)}
        asking = asyncio.create_task(self.lab.ask(f"http://{host(self.primary)}:{self.servers.agent}/switchover", "POST", 60, json=order))
        await self.fail_over()
        asking.cancel()

    async def crash(self) -> None:
        await self.servers.end(self.agent(self.primary))

    async def bring_back(self) -> None:
        await self.servers.start(self.agent(self.replica))

    async def follow(self) -> None:
        await self.servers.revive()

        async def streams() -> bool:
            return bool(await self.rows(self.primary, "SELECT FROM pg_stat_replication WHERE state = 'streaming'"))

        await self.lab.until("replica", streams, 120)

    rebuild = follow


class BehindListener(Cluster):
    """Prepared as the guide to the `postgres` listener says. The name gives its stacks a run of their own."""

    # Some pools open ten connections at once. Sequelize's temporary functions would push the reads out of the statistics.
    settings = STATISTICS | {"hot_standby_feedback": "on", "max_connections": 250, "pg_stat_statements.track_utility": "off"}
    # All at once would take more than these connections, and more than two cores.
    most_stacks = 4

    async def create_proxy_role(self) -> None:
        steps = self.lab.folder / "guide.sql"
        steps.write_text(re.search(r"^```sql\n(.*?)^```", (ROOT / "docs/postgres.md").read_text(), re.DOTALL | re.MULTILINE)[1])
        environment = self.environment(self.primary) | {"PGUSER": "postgres"}
        await self.lab.run(programs.postgres() / "psql", "-X", "-v", "ON_ERROR_STOP=1", "-f", steps, **environment)

    async def prepare(self) -> None:
        await super().prepare()
        await self.rows(self.primary, "GRANT CREATE ON DATABASE postgres TO shop")


class PostgresSql(BehindListener, Postgres):
    name = "postgres-sql"


class PatroniSql(BehindListener, Patroni):
    name = "patroni-sql"
