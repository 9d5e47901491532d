"""Starts PostgreSQL and the proxy on loopback, and stops them again."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from wire import PASSWORD, Connection

POOL_SIZE = 2
# Without autovacuum, nothing invalidates a plan at a random time.
SETTINGS = ["fsync=off", "full_page_writes=off", "autovacuum=off", "jit=off", "enable_seqscan=off", "max_connections=100"]
CONFIG = """
listeners:
  sql:
    address: "127.0.0.1:{port}"
    postgres: {{ cluster: db, pool: {{ size: {size}, wait: 15s }} }}
clusters:
  db:
    endpoints: ["127.0.0.1:{server}"]
    leader: {{ preset: postgres, user: bellwether, password: {password} }}
admin: off
runtime: {{ worker_threads: 2, overload: off }}
"""
ROLES = f"""
CREATE ROLE bellwether LOGIN PASSWORD '{PASSWORD}' IN ROLE pg_monitor;
CREATE SCHEMA bellwether;
CREATE FUNCTION bellwether.verifier(name) RETURNS text LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
    AS 'SELECT rolpassword FROM pg_authid WHERE rolname = $1';
GRANT USAGE ON SCHEMA bellwether TO bellwether;
CREATE ROLE clerk;
CREATE ROLE shop LOGIN PASSWORD '{PASSWORD}' IN ROLE clerk;
CREATE ROLE loader LOGIN PASSWORD '{PASSWORD}' IN ROLE clerk;
ALTER ROLE shop SET lock_timeout = '77s';
"""


def programs() -> Path:
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))
    for folder in [Path(os.environ["PG_BIN"])] if os.environ.get("PG_BIN") else reversed(debian):
        if (folder / "postgres").is_file():
            return folder.resolve()
    sys.exit("PostgreSQL was not found. Install Debian's package `postgresql`, or set PG_BIN to the folder that has `postgres`.")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def superuser(port: int, database: str) -> Connection:
    connection = Connection(port)
    if (last := connection.log_in(user="postgres", database=database)[-1]).kind != "Z":
        connection.close()
        raise ConnectionError(last.body)
    return connection


@contextlib.contextmanager
def running(command: list[Any], port: int, log: Path, stop: signal.Signals, **options: Any) -> Iterator[None]:
    """Runs a program, and waits until it accepts a login. Its log is shown if it ends early, or if the test breaks off."""
    with log.open("w") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, cwd=log.parent, **options)
    has_failed = True
    try:
        deadline = time.monotonic() + 60
        while True:
            with contextlib.suppress(OSError):
                superuser(port, "postgres").close()
                break
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{command[0]} did not start.")
            time.sleep(0.05)
        yield
        has_failed = False
    finally:
        if has_failed or process.poll() is not None:
            print(f"The end of {log.name}:\n{log.read_text(errors='replace')[-3000:]}")
        process.send_signal(stop)
        process.wait()


@contextlib.contextmanager
def postgres(folder: Path) -> Iterator[int]:
    """Yields the port of a new server that has the test's roles."""
    owner: dict[str, Any] = {}
    # PostgreSQL refuses to run as root.
    if os.geteuid() == 0:
        owner = {"user": "postgres"}
        shutil.chown(folder, "postgres")
    (folder / "password").write_text(PASSWORD)
    initdb = [programs() / "initdb", "-Ddata", "-Upostgres", "-Ascram-sha-256", "--pwfile=password", "-EUTF8", "--locale=C", "--no-sync"]
    subprocess.run(initdb, cwd=folder, stdout=subprocess.DEVNULL, check=True, **owner)
    port = free_port()
    command = [programs() / "postgres", "-Ddata", "-h127.0.0.1", f"-p{port}", "-k", "", *(f"--{setting}" for setting in SETTINGS)]
    with running(command, port, folder / "postgres.log", signal.SIGQUIT, **owner):
        with contextlib.closing(superuser(port, "postgres")) as connection:
            connection.rows(ROLES)
        yield port


@contextlib.contextmanager
def proxy(executable: Path, folder: Path, server: int) -> Iterator[int]:
    """Yields the port of a pool in front of the server."""
    port = free_port()
    (folder / "bellwether.yaml").write_text(CONFIG.format(port=port, size=POOL_SIZE, server=server, password=PASSWORD))
    with running([executable.resolve(), "run", "-c", "bellwether.yaml"], port, folder / "proxy.log", signal.SIGKILL):
        yield port
