"""The proxies that are compared. Each gives a port that leads to the primary."""

import contextlib
import json
import shutil
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import debian
import programs
from lab import Lab, Missing, Program, Proxy, free_ports
from postgres import Streaming

PEER = "HAProxy"
TUNED = "HAProxy, tuned"


@contextlib.asynccontextmanager
async def bellwether(lab: Lab, preset: str, settings: str, endpoints: list[str]) -> AsyncIterator[int]:
    config = f"""
listeners: {{ db: {{ address: "127.0.0.1:{{db}}", tcp: {{ cluster: db }} }} }}
clusters: {{ db: {{ endpoints: {json.dumps(endpoints)}, leader: {{ preset: {preset}, {settings} }} }} }}
"""
    # Other servers get another state file.
    async with Proxy(lab, f"{preset}-{endpoints[0]}", config, ["db"]) as proxy:
        assert await proxy.leader("db"), await proxy.why("db")
        yield proxy.ports["db"]


@contextlib.asynccontextmanager
async def haproxy(lab: Lab, check: str, endpoints: list[str], judges: Sequence[str] = ()) -> AsyncIterator[int]:
    """The section `defaults` is that of the haproxy.cfg that comes with Patroni. With `judges`, each server follows the check of such a backend."""
    binary = programs.debian("haproxy", "haproxy")
    port, stats = free_ports(2)
    state = "track judge{}/judge" if judges else "check"
    servers = "".join(f"    server db{number} {address} maxconn 100 {state.format(number)}\n" for number, address in enumerate(endpoints))
    servers += "".join(f"backend judge{number}{judge}\n" for number, judge in enumerate(judges))
    (lab.folder / f"haproxy-{port}.cfg").write_text(f"""
global
    maxconn 100
defaults
    mode tcp
    retries 2
    timeout client 30m
    timeout connect 4s
    timeout server 30m
    timeout check 5s
listen stats
    mode http
    bind 127.0.0.1:{stats}
    stats uri /
listen db
    bind 127.0.0.1:{port}
{check}
{servers}
""")

    async def knows_replicas() -> bool:
        """It takes every server for the primary until it has checked it."""
        _, table = await lab.ask(f"http://127.0.0.1:{stats}/;csv")
        return sum(line.startswith("db,db") and ",DOWN," in line for line in str(table).splitlines()) == len(endpoints) - 1

    program = await lab.start(f"haproxy-{port}", binary, "-db", "-f", f"haproxy-{port}.cfg")
    try:
        await lab.until("first checks of HAProxy", knows_replicas)
        yield port
    finally:
        await program.end()


@contextlib.asynccontextmanager
async def pooler(lab: Lab, port: int, name: str, *command: object) -> AsyncIterator[tuple[Program, int]]:
    program = await lab.start(name, *command, user="postgres")

    async def answers() -> bool:
        assert program.alive(), program.said()
        with contextlib.suppress(RuntimeError):
            return bool(await lab.run(programs.postgres() / "pg_isready", "-h127.0.0.1", "-p", port, "-Upostgres"))
        return False

    try:
        await lab.until(name, answers)
        yield program, port
    finally:
        await program.end(signal.SIGINT)


def newest_pgbouncer(lab: Lab) -> list[object]:
    """The command for that of Debian testing, with its own libraries. Debian 12's cannot pool prepared statements."""
    kept = programs.KEPT / "pgbouncer-testing"
    if not kept.exists():
        with tempfile.TemporaryDirectory(dir=programs.KEPT) as state:
            try:
                for package in debian.download(Path(state), ("pgbouncer",)):
                    debian.run("dpkg-deb", "--extract", package, Path(state, "root"))
            except subprocess.CalledProcessError as error:
                raise Missing(f"PgBouncer of Debian testing: {error.stderr}") from None
            libraries = next(Path(state).glob("root/usr/lib/*/libc.so.6")).parent
            shutil.copy(Path(state, "root/usr/sbin/pgbouncer"), libraries)
            libraries.rename(kept)
    # It runs as PostgreSQL's user, who may not be able to read the repository.
    home = lab.folder / kept.name
    if not home.exists():
        shutil.copytree(kept, home, symlinks=True)
    return [next(home.glob("ld-linux*.so.*")), "--library-path", home, home / "pgbouncer"]


def pgbouncer(
    servers: Streaming, users: Path | None = None, **settings: object
) -> contextlib.AbstractAsyncContextManager[tuple[Program, int]]:
    """Without a file of `users`, everybody gets in as `postgres`."""
    settings |= {"auth_type": "scram-sha-256", "auth_file": users} if users else {"auth_type": "any"}
    settings.setdefault("pool_mode", "transaction")
    (port,) = free_ports(1)
    config = servers.home / "pgbouncer.ini"
    config.write_text(f"""
[databases]
postgres = host={servers.hosts[0]} port={servers.sql} {"" if users else "user=postgres"}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
""" + "".join(f"{key} = {value}\n" for key, value in settings.items()))
    return pooler(servers.lab, port, "pgbouncer", *newest_pgbouncer(servers.lab), config)


def pgpool(servers: Streaming, uses_replica: bool) -> contextlib.AbstractAsyncContextManager[tuple[Program, int]]:
    port, control = free_ports(2)
    home = servers.home
    settings = {
        "backend_clustering_mode": "streaming_replication", "load_balance_mode": uses_replica, "sr_check_user": "postgres",
        "listen_addresses": "127.0.0.1", "port": port, "pcp_listen_addresses": "127.0.0.1", "pcp_port": control,
        "socket_dir": home, "pcp_socket_dir": home, "logdir": home, "pid_file_name": home / "pgpool.pid", "pool_passwd": "",
        # A child that ends would take its CPU time along.
        "child_life_time": 0,
    }
    for number, host in enumerate(servers.hosts if uses_replica else servers.hosts[:1]):
        weight = number if uses_replica else 1
        settings |= {f"backend_hostname{number}": host, f"backend_port{number}": servers.sql, f"backend_weight{number}": weight}
    config = home / "pgpool.conf"
    config.write_text("".join(f"{key} = '{value}'\n" for key, value in settings.items()))
    return pooler(servers.lab, port, "pgpool", programs.debian("pgpool", "pgpool2"), "--dont-detach", "--discard-status", "-f", config)
