"""MariaDB with GTID replication, managed by hand. As by default, a server is writable whenever it starts."""

import asyncio
import collections
import getpass
import shutil
from pathlib import Path
from typing import Any

import pymysql

import programs
from lab import Lab
from maintenance.facts import Facts
from maintenance.systems import Connection, System

ACCOUNTS = """
    CREATE USER bellwether IDENTIFIED BY 'secret'; GRANT REPLICA MONITOR ON *.* TO bellwether;
    CREATE USER writer; GRANT INSERT ON shop.* TO writer"""
SETTINGS = ("--innodb-log-file-size=8M", "--innodb-buffer-pool-size=32M", "--innodb-flush-log-at-trx-commit=2")
#: Ends a thread that its writer has given up on.
TIMEOUT = 10


def log_in(host: str, port: int, user: str) -> pymysql.Connection:
    return pymysql.connect(
        host=host, port=port, user=user, autocommit=True, ssl_disabled=True, read_timeout=TIMEOUT, cursorclass=pymysql.cursors.DictCursor,
        client_flag=pymysql.constants.CLIENT.MULTI_STATEMENTS)


def sequence(gtid: str) -> int:
    """The last part of a GTID. All servers here use one domain."""
    return int(gtid.rpartition("-")[2] or 0)


class Client:
    def __init__(self, connection: pymysql.Connection) -> None:
        self.connection: pymysql.Connection | None = connection

    async def write(self, number: int) -> None:
        # If the write is cancelled, its thread keeps the connection, which must not be closed under it.
        connection, self.connection = self.connection, None
        assert connection
        await asyncio.to_thread(connection.query, f"INSERT INTO shop.writes VALUES ({number})")
        self.connection = connection

    def close(self) -> None:
        if self.connection:
            self.connection.close()


class MariaDb(System):
    name = "mariadb"

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.backup = self.home / "backup"
        self.home.mkdir()

    @classmethod
    async def install(cls, lab: Lab) -> None:
        for program, package in (("mariadbd", "mariadb-server"), ("mariadb-dump", "mariadb-client"), ("mariadb-backup", "mariadb-backup")):
            programs.debian(program, package)

    async def create_cluster(self) -> None:
        await asyncio.gather(*map(self.start_empty, self.members))
        await self.query(self.primary, "CREATE DATABASE shop; CREATE TABLE shop.writes (number int PRIMARY KEY)")
        for host in self.replicas:
            await self.load(host, await self.dump())
            await self.follow(host)

    def leader_settings(self) -> dict[str, object]:
        return {"preset": "mysql", "user": "bellwether", "password": "secret"}

    async def connect(self, port: int) -> Connection:
        return Client(await asyncio.to_thread(log_in, "127.0.0.1", port, "writer"))

    async def query(self, host: str, statements: str) -> list[dict[str, Any]]:
        """Returns the rows of all statements."""

        def run() -> list[dict[str, Any]]:
            with log_in(host, self.port, "root") as connection, connection.cursor() as cursor:
                cursor.execute(statements)
                rows = list(cursor.fetchall())
                while cursor.nextset():
                    rows.extend(cursor.fetchall())
                return rows

        return await asyncio.to_thread(run)

    async def stored(self) -> collections.Counter[int]:
        return collections.Counter(row["number"] for row in await self.query(self.primary, "SELECT number FROM shop.writes"))

    async def query_facts(self, host: str) -> Facts:
        server, *channels = await self.query(
            host, "SELECT @@read_only AS read_only, @@gtid_binlog_pos AS written, @@gtid_slave_pos AS applied; SHOW REPLICA STATUS")
        channel = channels[0] if channels else {}
        return {
            "role": "replica" if channel or server["read_only"] else "primary",
            "is_writable": not server["read_only"],
            "written": server["written"],
            "applied": server["applied"],
            "last_writer": self.hosts[int(server["written"].split("-")[1]) - 1] if server["written"] else None,
            "position": sequence(server["applied" if channel else "written"]),
            "source": channel.get("Master_Host"),
            "is_linked": channel.get("Slave_IO_Running") == channel.get("Slave_SQL_Running") == "Yes",
        }

    def data(self, host: str) -> Path:
        return self.home / host

    def options(self, host: str) -> list[str]:
        return ["--no-defaults", f"--datadir={self.data(host)}", f"--user={getpass.getuser()}", f"--tmpdir={self.data(host)}", *SETTINGS]

    def client_options(self, host: str) -> list[str]:
        return ["--no-defaults", f"--host={host}", f"--port={self.port}", "--user=root"]

    async def start(self, host: str, *options: str) -> None:
        self.servers[host] = await self.lab.start(
            f"mariadb-{host}", programs.debian("mariadbd", "mariadb-server"), *self.options(host), f"--bind-address={host}",
            f"--port={self.port}", f"--server-id={self.hosts.index(host) + 1}", "--socket=socket", "--skip-name-resolve", "--log-bin=log",
            "--relay-log=relay", "--log-slave-updates", *options)

        async def responds() -> bool:
            assert self.servers[host].alive(), self.servers[host].said()
            return bool((await self.probe(host))["role"] != "down")

        await self.lab.until(f"response from {host}", responds)

    async def stop(self, host: str) -> None:
        await self.servers[host].end(patience=60)

    async def start_empty(self, host: str) -> None:
        """A fresh installation, to which configuration management has added the accounts."""
        shutil.rmtree(self.data(host), ignore_errors=True)
        self.data(host).mkdir()
        await self.lab.run("mariadb-install-db", *self.options(host), "--auth-root-authentication-method=normal", "--skip-test-db")
        await self.start(host)
        await self.query(host, ACCOUNTS)

    async def dump(self) -> str:
        return await self.lab.run(
            "mariadb-dump", *self.client_options(self.primary), "--single-transaction", "--gtid", "--master-data", "--databases", "shop")

    async def load(self, host: str, dump: str) -> None:
        path = self.home / f"{host}.sql"
        path.write_text(dump)
        await self.lab.run("mariadb", *self.client_options(host), "--execute", f"source {path}")

    async def take_backup(self) -> None:
        source = [*self.client_options(self.primary), f"--datadir={self.data(self.primary)}"]
        await self.lab.run("mariadb-backup", *source, "--backup", f"--target-dir={self.backup}")
        await self.lab.run("mariadb-backup", "--no-defaults", "--prepare", f"--target-dir={self.backup}")

    async def start_backup(self, host: str) -> str:
        """Starts the backup in place of a server's data, and returns the GTID at which it was taken."""
        gtid = next(self.backup.glob("*_binlog_info")).read_text().split()[2]
        shutil.rmtree(self.data(host))
        await self.lab.run("mariadb-backup", "--no-defaults", "--copy-back", f"--target-dir={self.backup}", f"--datadir={self.data(host)}")
        await self.start(host)
        return gtid

    async def follow(self, host: str, gtid: str | None = None) -> None:
        """Makes a replica of a server that has just been given a copy of the data, and drops the GTIDs that loading it has produced."""
        await self.query(host, "SET GLOBAL read_only = 1; RESET MASTER" + (f"; SET GLOBAL gtid_slave_pos = '{gtid}'" if gtid else ""))
        await self.change_source(host)

    async def change_source(self, host: str) -> None:
        await self.query(host, f"""
            STOP REPLICA;
            CHANGE MASTER TO master_host = '{self.primary}', master_port = {self.port}, master_user = 'root', master_use_gtid = slave_pos,
                master_connect_retry = 1;
            START REPLICA""")

    async def replace_primary(self) -> None:
        """Promotes `replica` once it has applied its relay log, and points the other replicas at it."""
        successor, *others = self.replicas

        async def has_applied_all() -> bool:
            (channel,) = await self.query(successor, "SHOW REPLICA STATUS")
            return bool(channel["Exec_Master_Log_Pos"] == channel["Read_Master_Log_Pos"])

        await self.lab.until("applied relay log", has_applied_all)
        await self.query(successor, "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0")
        self.primary = successor
        for host in others:
            await self.change_source(host)

    async def switch_over(self) -> None:
        former = self.primary
        await self.query(former, "SET GLOBAL read_only = 1")
        await self.settle()
        await self.replace_primary()
        await self.query(former, "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
        await self.change_source(former)
