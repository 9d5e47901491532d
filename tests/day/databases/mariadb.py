"""MariaDB with one replica, managed by hand. It replicates through a `Link`, which makes its lag and its silence."""

import asyncio
import contextlib
import getpass
import time
from collections.abc import AsyncIterator
from typing import Any

import pymysql

import programs
from databases import Database, Link
from lab import Program, free_ports

TOO_MANY_CONNECTIONS = 1040


def port(member: str) -> int:
    return int(member.partition(":")[2])


class MariaDb(Database):
    name = "mariadb"

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        install = programs.debian("mariadb-install-db", "mariadb-server")
        self.members = [f"127.0.0.1:{each}" for each in free_ports(2)]
        self.servers: dict[str, Program] = {}
        self.links = {member: Link("127.0.0.1", port(member)) for member in self.members}
        self.primary = self.members[0]
        for member in self.members:
            await self.lab.run(install, *self.options(member), "--auth-root-authentication-method=normal", "--skip-test-db")
            await self.links[member].start()
            await self.start(member)
        await self.follow()
        await self.rows(self.primary, f"""
            CREATE DATABASE shop;
            CREATE USER shop IDENTIFIED BY '{self.password}'; GRANT ALL ON shop.* TO shop;
            CREATE USER bellwether IDENTIFIED BY '{self.proxy_password}'; GRANT REPLICA MONITOR ON *.* TO bellwether""")
        yield

    def options(self, member: str) -> list[str]:
        return ["--no-defaults", f"--datadir={self.lab.folder}/mariadb-{port(member)}", f"--user={getpass.getuser()}"]

    async def start(self, member: str) -> None:
        """With `read_only`, as the guide asks for."""
        self.servers[member] = await self.lab.start(
            f"mariadb-{port(member)}", programs.debian("mariadbd", "mariadb-server"), *self.options(member), "--bind-address=127.0.0.1",
            f"--port={port(member)}", f"--server-id={port(member)}", "--socket=socket", "--skip-name-resolve", "--read-only",
            "--log-bin=log", "--log-slave-updates", "--performance-schema", "--innodb-flush-log-at-trx-commit=2")

        async def answers() -> bool:
            with contextlib.suppress(pymysql.OperationalError):
                return bool(await self.rows(member, "SELECT 1"))
            return False

        await self.lab.until("MariaDB", answers, 120)
        if member == self.primary:
            await self.rows(member, "SET GLOBAL read_only = 0")

    async def stop(self, member: str) -> None:
        await self.servers[member].end(patience=120)

    def pid(self, member: str) -> int:
        return self.servers[member].process.pid

    def connect(self, member: str, user: str = "root", password: str = "") -> pymysql.Connection:
        return pymysql.connect(
            host="127.0.0.1", port=port(member), user=user, password=password, autocommit=True, ssl_disabled=True,
            client_flag=pymysql.constants.CLIENT.MULTI_STATEMENTS)

    async def rows(self, member: str, statement: str) -> list[Any]:
        def run() -> list[Any]:
            with self.connect(member) as connection, connection.cursor() as cursor:
                cursor.execute(statement)
                return list(cursor.fetchall())

        return await asyncio.to_thread(run)

    def environment(self, member: str) -> dict[str, str]:
        return {"DB_HOST": member, "DB_PASSWORD": self.password}

    async def caught_up(self) -> None:
        ((position,),) = await self.rows(self.primary, "SELECT @@gtid_binlog_pos")
        ((result,),) = await self.rows(self.replica, f"SELECT MASTER_GTID_WAIT('{position}', 90)")
        assert result == 0, await self.rows(self.replica, "SHOW REPLICA STATUS")

    async def executed(self, member: str, pattern: str) -> int:
        source = "performance_schema.events_statements_summary_by_digest"
        return int((await self.rows(member, f"SELECT coalesce(sum(count_star), 0) FROM {source} WHERE digest_text LIKE '{pattern}'"))[0][0])

    async def proxy_load(self) -> tuple[set[int], int]:
        clients = await self.rows(self.primary, "SELECT host FROM information_schema.processlist WHERE user = 'bellwether'")
        ((statements,),) = await self.rows(self.primary, """
            SELECT sum(count_star) FROM performance_schema.events_statements_summary_by_user_by_event_name WHERE user = 'bellwether'""")
        return {int(row[0].rpartition(":")[2]) for row in clients}, int(statements or 0)

    @contextlib.asynccontextmanager
    async def lagging(self, seconds: int) -> AsyncIterator[None]:
        self.links[self.primary].delay = seconds
        yield
        self.links[self.primary].delay = 0

    def link_lost(self) -> contextlib.AbstractAsyncContextManager[None]:
        return self.links[self.primary].silent()

    async def migrate(self, tables: list[str], seconds: float) -> None:
        for table in tables:
            await self.rows(self.primary, f"""
                USE shop; SET sql_mode = ''; LOCK TABLES {table} WRITE;
                ALTER TABLE {table} ADD added_{time.monotonic_ns()} int; DO sleep({seconds})""")

    async def take_connection(self) -> contextlib.AbstractContextManager[object] | None:
        try:
            return await asyncio.to_thread(self.connect, self.primary, "shop", self.password)
        except pymysql.OperationalError as error:
            if error.args[0] != TOO_MANY_CONNECTIONS:
                raise
            return None

    async def set_password(self, user: str, password: str) -> None:
        await self.rows(self.primary, f"ALTER USER {user} IDENTIFIED BY '{password}'")

    async def end_sessions(self, user: str) -> None:
        for member in self.members:
            await self.rows(member, f"KILL USER {user}")

    async def shut_down(self) -> str:
        """No connection can block it."""
        await self.stop(self.primary)
        return ""

    async def promote(self) -> None:
        await self.rows(self.replica, "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0")
        self.primary = self.replica

    async def switch_over(self) -> None:
        await self.rows(self.primary, "SET GLOBAL read_only = 1")
        await self.caught_up()
        await self.promote()
        await self.rows(self.replica, "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")

    async def follow(self) -> None:
        await self.rows(self.replica, f"""
            CHANGE MASTER TO master_host = '127.0.0.1', master_port = {self.links[self.primary].port}, master_user = 'root',
                master_use_gtid = slave_pos, master_connect_retry = 1;
            START REPLICA""")

    async def crash(self) -> None:
        await self.servers[self.primary].kill()

    async def fail_over(self) -> None:
        await asyncio.sleep(3)
        await self.promote()

    async def bring_back(self) -> None:
        await self.start(self.replica)

    async def rebuild(self) -> None:
        """The primary that has crashed may have writes that no replica got."""
        if not self.servers[self.replica].alive():
            await self.start(self.replica)
        dump = await self.lab.run(
            "mariadb-dump", "--no-defaults", "-h127.0.0.1", f"-P{port(self.primary)}", "-uroot", "--single-transaction", "--gtid",
            "--master-data", "--databases", "shop")
        await self.rows(self.replica, f"RESET MASTER; SET sql_log_bin = 0;\n{dump}\nDO 0")
        await self.follow()
