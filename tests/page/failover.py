"""A PostgreSQL primary with a streaming replica, for a real failover."""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "differential"))

import servers
from wire import PASSWORD, Connection

LEADER = {"preset": "postgres", "user": "bellwether", "password": PASSWORD}


class Pair:
    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.first = stack.enter_context(contextlib.ExitStack())
        self.primary = self.first.enter_context(servers.postgres(folder))
        self.query(self.primary, "CREATE TABLE orders (id int); GRANT ALL ON orders TO shop")
        owner = {"user": "postgres"} if os.geteuid() == 0 else {}
        copy = [servers.programs() / "pg_basebackup", "-Dreplica", "-R", "-cfast", "--no-sync", "-h127.0.0.1", f"-p{self.primary}"]
        subprocess.run([*copy, "-Upostgres"], cwd=folder, env={"PGPASSWORD": PASSWORD}, check=True, **owner)
        self.replica = servers.free_port()
        command = [servers.programs() / "postgres", "-Dreplica", "-h127.0.0.1", f"-p{self.replica}", "-k", "", "--hot_standby_feedback=on"]
        stack.enter_context(servers.running(command, self.replica, folder / "replica.log", signal.SIGQUIT, **owner))

    @staticmethod
    def query(port: int, sql: str) -> object:
        with contextlib.closing(servers.superuser(port, "postgres")) as connection:
            return connection.rows(sql)

    def crash(self) -> None:
        """Ends the primary without a checkpoint or a word to its replica."""
        self.first.close()

    def promote(self) -> None:
        self.query(self.replica, "SELECT pg_promote()")


@contextlib.contextmanager
def pair() -> Iterator[Pair]:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        yield Pair(Path(folder), stack)


def session(address: str) -> Connection:
    connection = Connection(int(address.rpartition(":")[2]))
    assert connection.log_in(user="shop", database="postgres")[-1].kind == "Z"
    # A statement may have to wait for the whole failover.
    connection.socket.settimeout(120)
    return connection
