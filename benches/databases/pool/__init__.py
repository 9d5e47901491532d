"""A `postgres` listener with `pool`, beside PgBouncer in transaction mode. Both check passwords with SCRAM."""

import asyncio
import base64
import contextlib
import dataclasses
import hashlib
import hmac
import os
import resource
from collections.abc import AsyncIterator

import asyncpg

import programs
from lab import Lab, Program
from one_port import LOGIN, SqlProxy, prepare, url
from postgres import Streaming
from sides import newest_pgbouncer, pgbouncer

SIZE = 20
CLIENTS = 200
LOGINS_AT_ONCE = 50


@dataclasses.dataclass
class Side:
    name: str
    program: Program
    port: int

    @contextlib.asynccontextmanager
    async def sessions(self, count: int) -> AsyncIterator[list[asyncpg.Connection]]:
        opened: list[asyncpg.Connection] = []
        turns = asyncio.Semaphore(LOGINS_AT_ONCE)

        async def log_in() -> None:
            async with turns:
                opened.append(await asyncpg.connect(url(self.port)))

        try:
            await asyncio.gather(*(log_in() for _ in range(count)))
            yield opened
        finally:
            for session in opened:
                session.terminate()


def cheap_verifier(password: str) -> str:
    """With one iteration. The usual 4,096 are work for the client alone, and would hide what a login costs a proxy."""
    salt = os.urandom(16)
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), salt, 1)
    stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server_key = hmac.digest(salted, b"Server Key", "sha256")
    return "SCRAM-SHA-256$1:{}${}:{}".format(*(base64.b64encode(part).decode() for part in (salt, stored_key, server_key)))


@contextlib.asynccontextmanager
async def running(lab: Lab, schema: str = "", **settings: object) -> AsyncIterator[Streaming]:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    print((await lab.run(programs.postgres() / "postgres", "--version")).strip())
    async with Streaming(lab, "0", autovacuum="off", hot_standby_feedback="on", **settings) as servers:
        password = f"ALTER ROLE shop PASSWORD '{cheap_verifier(LOGIN['PGPASSWORD'])}'"
        await prepare(servers, servers.hosts[0], f"{password}; {schema}")
        yield servers


@contextlib.asynccontextmanager
async def ours(servers: Streaming, level: str, workers: int | None, has_pool: bool = True) -> AsyncIterator[tuple[Side, SqlProxy]]:
    async with SqlProxy(servers, f"{level}-{workers}", {"sql": level}, threads=workers, pool=SIZE if has_pool else None) as proxy:
        name = f"Bellwether, `{level}`" + (f", {workers} worker{'s' if workers > 1 else ''}" if workers else "")
        yield Side(name, proxy.program, proxy.ports["sql"]), proxy


@contextlib.asynccontextmanager
async def peer(servers: Streaming, has_pool: bool = True) -> AsyncIterator[Side]:
    version = (await Lab.run(*newest_pgbouncer(servers.lab), "--version")).split()[1]
    ((verifier,),) = await servers.query(servers.hosts[0], "SELECT rolpassword FROM pg_authid WHERE rolname = 'shop'")
    users = servers.home / "users.txt"
    users.write_text(f'"shop" "{verifier}"\n')
    mode, size = ("transaction", SIZE) if has_pool else ("session", CLIENTS)
    async with pgbouncer(servers, users, pool_mode=mode, default_pool_size=size, max_client_conn=2500) as (program, port):
        yield Side(f"PgBouncer {version}", program, port)
