"""PostgreSQL with streaming replication and a WAL archive, managed by hand."""

import collections
import shutil
import signal
from pathlib import Path
from typing import Any

import asyncpg

import programs
from lab import Lab
from maintenance.facts import Facts
from maintenance.systems import Connection, System
from postgres import ACCESS, CREATE_USER, PASSWORD, Servers, make_home

#: The version to upgrade to, from conda-forge.
NEXT_VERSION = "18.6"
RESTORE_POINT = "before_the_mistake"
FACTS = """
    SELECT CASE WHEN pg_is_in_recovery() THEN 'replica' ELSE 'primary' END AS role,
        NOT pg_is_in_recovery() AS is_writable,
        (pg_control_system()).system_identifier AS identity,
        CASE WHEN pg_is_in_recovery()
            THEN coalesce(received_tli, greatest((pg_control_recovery()).min_recovery_end_timeline, (pg_control_checkpoint()).timeline_id))
            ELSE ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int END AS timeline,
        (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0')::bigint AS position,
        CASE WHEN NOT pg_is_in_recovery() THEN (pg_last_wal_replay_lsn() - '0/0')::bigint END AS replayed,
        sender_host AS source,
        coalesce(status = 'streaming', false) AS is_linked,
        extract(epoch FROM pg_postmaster_start_time())::float AS started,
        current_setting('server_version_num')::int / 10000 AS version
    FROM (SELECT) AS one LEFT JOIN pg_stat_wal_receiver ON true"""


class Client:
    def __init__(self, connection: asyncpg.Connection) -> None:
        self.connection = connection

    async def write(self, number: int) -> None:
        await self.connection.execute(f"INSERT INTO writes VALUES ({number})")

    def close(self) -> None:
        self.connection.terminate()


class Postgres(System):
    name = "postgres"
    next_programs: Path

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.programs = programs.postgres()
        self.archive, self.backup = self.home / "archive", self.home / "backup"
        self.settings = {
            "archive_mode": "on", "archive_command": f"cp %p {self.archive}/%f", "wal_keep_size": "256MB", "fsync": "off",
            "shared_buffers": "16MB",
        }
        make_home(self.home)
        make_home(self.archive)

    @classmethod
    async def install(cls, lab: Lab) -> None:
        programs.postgres()
        cls.next_programs = (await programs.conda("postgres", f"postgresql={NEXT_VERSION}")).parent

    async def create_cluster(self) -> None:
        await self.start_empty(self.primary)
        await self.create_table()
        for host in self.replicas:
            await self.clone(host)

    async def create_accounts(self, host: str) -> None:
        for statement in (CREATE_USER, "GRANT pg_monitor TO bellwether", "CREATE USER writer"):
            await self.query(host, statement)

    async def create_table(self) -> None:
        for statement in ("CREATE TABLE writes (number int)", "GRANT INSERT ON writes TO writer"):
            await self.query(self.primary, statement)

    def leader_settings(self) -> dict[str, object]:
        return {"preset": self.name, "user": "bellwether", "password": PASSWORD}

    async def connect(self, port: int) -> Connection:
        return Client(await asyncpg.connect(host="127.0.0.1", port=port, user="writer", database="postgres", ssl=False))

    async def query(self, host: str, statement: str) -> list[Any]:
        return await Servers(self.lab, len(self.hosts), self.port).query(host, statement)

    async def stored(self) -> collections.Counter[int]:
        return collections.Counter(row[0] for row in await self.query(self.primary, "SELECT number FROM writes"))

    async def query_facts(self, host: str) -> Facts:
        return dict((await self.query(host, FACTS))[0])

    def data(self, host: str) -> Path:
        return self.home / host

    async def tool(self, name: str, *arguments: object) -> None:
        """Runs one of PostgreSQL's programs as its user, in a folder where that may write."""
        program = await self.lab.start(name, "env", "-C", self.home, self.programs / name, *arguments, user="postgres")
        assert await program.process.wait() == 0, program.said()

    async def start(self, host: str, **settings: str) -> None:
        options = [f"--{name}={value}" for name, value in (self.settings | settings).items()]
        self.servers[host] = await self.lab.start(
            f"postgres-{host}", self.programs / "postgres", "-D", self.data(host), "-h", host, "-p", self.port, "-k", "", *options,
            user="postgres")

        async def responds() -> bool:
            assert self.servers[host].alive(), self.servers[host].said()
            return bool((await self.probe(host))["role"] != "down")

        await self.lab.until(f"response from {host}", responds)

    async def stop(self, host: str) -> None:
        """A fast shutdown."""
        await self.servers[host].end(signal.SIGINT, 60)

    def erase(self, host: str) -> None:
        shutil.rmtree(self.data(host), ignore_errors=True)

    async def initdb(self, host: str, *options: str) -> None:
        await self.tool("initdb", "-D", self.data(host), "-Upostgres", "--no-sync", "--encoding=UTF8", "--locale=C", *options)
        (self.data(host) / "pg_hba.conf").write_text("\n".join(ACCESS))

    async def start_empty(self, host: str) -> None:
        """A fresh installation, to which configuration management has added the accounts."""
        self.erase(host)
        await self.initdb(host)
        await self.start(host, archive_mode="on" if host == self.primary else "off")
        await self.create_accounts(host)

    async def base_backup(self, target: Path, *options: str) -> None:
        source = ["-h", self.primary, "-p", self.port, "-Upostgres"]
        await self.tool("pg_basebackup", *source, "-D", target, "--checkpoint=fast", "--no-sync", *options)

    async def clone(self, host: str) -> None:
        self.erase(host)
        await self.base_backup(self.data(host), "--write-recovery-conf")
        await self.start(host)

    async def mark_restore_point(self) -> int:
        """Returns its position."""
        return int((await self.query(self.primary, f"SELECT pg_create_restore_point('{RESTORE_POINT}') - '0/0'"))[0][0])

    async def archive_current_wal(self) -> None:
        segment = (await self.query(self.primary, "SELECT pg_walfile_name(pg_switch_wal())"))[0][0]

        async def is_archived() -> bool:
            return bool((await self.query(self.primary, f"SELECT last_archived_wal >= '{segment}' FROM pg_stat_archiver"))[0][0])

        await self.lab.until("archived WAL", is_archived)

    async def start_backup(self, host: str, to_restore_point: bool) -> None:
        """Starts the backup in place of a server's data. With a restore point, recovery pauses there, which is the default."""
        self.erase(host)
        self.backup.rename(self.data(host))
        settings = {"archive_mode": "off"}
        if to_restore_point:
            (self.data(host) / "recovery.signal").touch()
            settings |= {"restore_command": f"cp {self.archive}/%f %p", "recovery_target_name": RESTORE_POINT}
        await self.start(host, **settings)

        async def has_paused() -> bool:
            return bool((await self.query(host, "SELECT pg_get_wal_replay_pause_state() = 'paused'"))[0][0])

        if to_restore_point:
            await self.lab.until("end of the recovery", has_paused)

    async def upgrade_data(self, host: str) -> None:
        """Runs `pg_upgrade` on a stopped server. From then on, all servers start with the new programs."""
        old_programs, self.programs = self.programs, self.next_programs
        old_data = self.data(host).rename(self.home / "before-upgrade")
        # Patroni's configuration names these files by their full path, which now belongs to the new cluster.
        files = f"-c hba_file={old_data}/pg_hba.conf -c ident_file={old_data}/pg_ident.conf"
        await self.initdb(host, "--no-data-checksums")
        await self.tool(
            "pg_upgrade", "-b", old_programs, "-d", old_data, "-D", self.data(host), "-Upostgres", "--link", "--no-sync", "-o", files)

    async def promote(self, host: str) -> None:
        await self.query(host, "SELECT pg_promote()")

    def conninfo(self) -> str:
        return f"host={self.primary} port={self.port} user=postgres"

    async def replace_primary(self) -> None:
        """Promotes `replica` in place of a primary that is down, and points the other replicas at it."""
        self.primary, *others = self.replicas
        await self.promote(self.primary)
        for host in others:
            await self.query(host, f"ALTER SYSTEM SET primary_conninfo = '{self.conninfo()}'")
            await self.query(host, "SELECT pg_reload_conf()")

    async def switch_over(self) -> None:
        former = self.primary
        await self.stop(former)
        await self.replace_primary()
        (self.data(former) / "standby.signal").touch()
        (self.data(former) / "postgresql.auto.conf").write_text(f"primary_conninfo = '{self.conninfo()}'\n")
        await self.start(former)
