"""A `postgres` listener, and servers that are prepared as docs/postgres.md says."""

import collections
import contextlib
import json
import re
from collections.abc import AsyncIterator
from typing import Any, Self

import psycopg

import programs
from etcd import Etcd
from lab import ROOT, Lab, Proxy
from postgres import PASSWORD, Patroni, Servers

# The application's role, which logs in with SCRAM.
LOGIN = {"PGUSER": "shop", "PGPASSWORD": "only-for-the-shop", "PGDATABASE": "postgres"}
Session = psycopg.AsyncConnection[Any]


def url(port: int, host: str = "127.0.0.1") -> str:
    return "postgresql://{PGUSER}:{PGPASSWORD}@{host}:{port}/{PGDATABASE}?sslmode=disable".format(host=host, port=port, **LOGIN)


async def connect(port: int) -> Session:
    return await psycopg.AsyncConnection.connect(url(port), autocommit=True)


async def prepare(servers: Servers, primary: str, schema: str = "") -> None:
    """Creates the roles of the proxy and of the application, which owns the `schema`."""
    documented = re.findall(r"```sql\n(.*?)```", (ROOT / "docs/postgres.md").read_text(), re.DOTALL)[0]
    async with await psycopg.AsyncConnection.connect(host=primary, port=servers.sql, user="postgres", dbname="postgres") as session:
        await session.execute(documented.replace("'secret'", f"'{PASSWORD}'"))
        await session.execute(f"CREATE USER shop PASSWORD '{LOGIN['PGPASSWORD']}'; GRANT CREATE ON SCHEMA public TO shop")
        await session.execute(f"SET ROLE shop; {schema}")
    await servers.replayed(primary)


class QuickPatroni(Patroni):
    """Looks every second, and answers a crash with a promotion."""

    def settings(self, host: str, member: str, is_synchronous: bool) -> dict[str, Any]:
        settings: dict[str, Any] = super().settings(host, member, is_synchronous)
        settings["bootstrap"]["dcs"] |= {"loop_wait": 1, "primary_start_timeout": 0, "maximum_lag_on_failover": 1 << 30}
        return settings

    async def fail_over(self) -> None:
        old = await self.leads()
        self.crash(self.members[self.hosts.index(old)])

        async def is_replaced() -> bool:
            return await self.leads() not in ("", old)

        await self.lab.until("new primary", is_replaced)

    async def settle(self) -> None:
        """Waits until all members follow the primary."""

        async def all_stream() -> bool:
            question = "SELECT FROM pg_stat_replication WHERE state = 'streaming'"
            return await self.complete() and len(await self.query(await self.leads(), question)) == len(self.hosts) - 1

        await self.lab.until("replicas", all_stream, 120)


@contextlib.asynccontextmanager
async def under_patroni(lab: Lab, schema: str) -> AsyncIterator[QuickPatroni]:
    python, packages = await programs.patroni(lab)
    etcd = await Etcd(lab, programs.debian("etcd", "etcd-server"), "etcd", count=1).started()
    async with QuickPatroni(lab, python, packages, "sql", etcd) as patroni:
        await prepare(patroni, await patroni.leads(), schema)
        yield patroni


class Reads(collections.Counter[str]):
    """By the label `result`."""

    def share(self) -> float:
        return self["replica"] / max(1, self.total())

    def __str__(self) -> str:
        return f"{self.share():.1%} ({', '.join(f'{result} {count}' for result, count in self.most_common())})"


class SqlProxy(Proxy):
    """`levels` has the consistency of each listener, or `tcp` for one that only forwards bytes."""

    def __init__(
        self, servers: Servers, name: str, levels: dict[str, str], endpoints: list[str] | None = None, threads: int | None = None,
        pool: int | None = None,
    ) -> None:
        leader: dict[str, object] = {"preset": "postgres", "user": "bellwether", "password": PASSWORD}
        if isinstance(servers, Patroni):
            leader |= {"preset": "patroni", "http": {"port": servers.agent}}
        cluster = {"endpoints": endpoints or [f"{host}:{servers.sql}" for host in servers.hosts], "leader": leader}
        config = f"clusters: {{ db: {json.dumps(cluster)} }}\nlisteners:\n"
        pooling = f", pool: {pool}" if pool else ""
        for listener, level in levels.items():
            kind = "tcp: { cluster: db }" if level == "tcp" else f"postgres: {{ cluster: db, consistency: {level}{pooling} }}"
            config += f'  {listener}: {{ address: "127.0.0.1:{{{listener}}}", {kind} }}\n'
        super().__init__(servers.lab, name, config, levels, threads)

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        assert await self.leader("db"), await self.why("db")
        return self

    async def reads(self, listener: str, since: Reads | None = None) -> Reads:
        _, metrics = await self.lab.ask(f"http://127.0.0.1:{self.admin}/metrics", patience=30)
        series = re.findall(rf'bellwether_postgres_reads_total{{listener="{listener}",result="(\w+)"}} (\d+)', metrics)
        return Reads(Reads({result: int(count) for result, count in series}) - (since or Reads()))

    @contextlib.asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        admin = ("--admin", f"http://127.0.0.1:{self.admin}")
        await self.lab.run(self.lab.binary, "leader", "db", "pause", "--max", "60s", *admin)
        yield
        await self.lab.run(self.lab.binary, "leader", "db", "resume", *admin)
