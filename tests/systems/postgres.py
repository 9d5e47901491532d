"""PostgreSQL with and without Patroni, and failovers behind the configuration shipped as `config/patroni.yaml`."""

import asyncio
import collections
import contextlib
import json
import os
import random
import shutil
import signal
import sys
import time
from pathlib import Path
from typing import Any, Self

import asyncpg

import programs
from etcd import Etcd
from lab import NOTICE, ROOT, Answer, Clients, Lab, Program, Proxy, System, fault, free_ports, outcome, returns

SCOPE = "main"
HOSTS = ["127.0.0.11", "127.0.0.12", "127.0.0.13"]
NAMES = ["pg1", "pg2", "pg3"]
HOME = Path(__file__).parent
# The proxy's user needs its password, and has no privileges.
PASSWORD = "only-for-this-test"
CREATE_USER = f"CREATE USER bellwether PASSWORD '{PASSWORD}'"
ACCESS = [
    "host all bellwether,shop 127.0.0.0/8 scram-sha-256",
    "local all all trust", "host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust",
]
FAILURES = (asyncpg.PostgresError, asyncpg.InterfaceError, OSError, TimeoutError, asyncpg.InternalClientError)


def make_home(home: Path) -> None:
    """PostgreSQL refuses to run as root, so its own user gets the folder."""
    home.mkdir()
    if os.geteuid() == 0:
        shutil.chown(home, "postgres", "postgres")


class Servers:
    """Every member is on a host of its own, all at the same port."""

    def __init__(self, lab: Lab, count: int, sql: int) -> None:
        self.lab = lab
        self.hosts = HOSTS[:count]
        self.sql = sql

    async def query(self, host: str, text: str) -> list[asyncpg.Record]:
        connection = await asyncpg.connect(host=host, port=self.sql, user="postgres", database="postgres", ssl=False)
        try:
            return await connection.fetch(text)
        finally:
            await connection.close()

    async def replayed(self, primary: str) -> None:
        """Waits until the replicas have what the primary has now."""
        position = (await self.query(primary, "SELECT pg_current_wal_flush_lsn()::text"))[0][0]

        async def reached() -> bool:
            question = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
            return all([(await self.query(host, question))[0][0] for host in self.hosts if host != primary])

        await self.lab.until("replay", reached)


class Streaming(Servers):
    """A primary, and a replica that applies each commit after `delay`. Nothing manages them."""

    def __init__(self, lab: Lab, delay: str, **settings: object) -> None:
        super().__init__(lab, 2, *free_ports(1))
        self.settings = {"recovery_min_apply_delay": delay, **settings}
        self.home = lab.folder / "streaming"
        self.servers: dict[str, Program] = {}

    async def __aenter__(self) -> Self:
        primary, replica = self.hosts
        make_home(self.home)
        await self.create(primary, "initdb", "--encoding=UTF8", "--locale=C")
        await self.create(replica, "pg_basebackup", "-h", primary, "-p", self.sql, "--write-recovery-conf", "--checkpoint=fast")
        return self

    async def __aexit__(self, *_: object) -> None:
        for server in self.servers.values():
            await server.end(signal.SIGQUIT)

    async def create(self, host: str, tool: str, *options: object) -> None:
        """Lets `tool` make the files of a member, and starts it."""
        data = self.home / host
        making = await self.lab.start(tool, programs.postgres() / tool, "-D", data, "-Upostgres", "--no-sync", *options, user="postgres")
        assert await making.process.wait() == 0, making.said()
        (data / "pg_hba.conf").write_text("\n".join(ACCESS))
        await self.start(host)

    async def start(self, host: str) -> None:
        self.servers[host] = await self.lab.start(
            f"postgres-{host}", programs.postgres() / "postgres", "-D", self.home / host, "-h", host, "-p", self.sql, "-k", "",
            "--fsync=off", *(f"--{name}={value}" for name, value in self.settings.items()), user="postgres")

        async def answers() -> bool:
            with contextlib.suppress(*FAILURES):
                return bool(await self.query(host, "SELECT 1"))
            return False

        await self.lab.until("PostgreSQL", answers)


class Patroni(Servers):
    """As a user would have it, with Patroni's own defaults. `more` is added to the section `postgresql` of its file."""

    def __init__(
        self, lab: Lab, python: Path, packages: Path, name: str, etcd: Etcd, is_synchronous: bool = False, count: int = 3, **more: object
    ) -> None:
        sql, self.agent = free_ports(2)
        super().__init__(lab, count, sql)
        self.python, self.packages, self.name, self.etcd = python, packages, name, etcd
        self.members = NAMES[:count]
        self.agents: dict[str, Program] = {}
        self.is_synchronous = is_synchronous
        self.more = more
        for host, member in zip(self.hosts, self.members, strict=True):
            make_home(self.home(member))
            self.config(member).write_text(json.dumps(self.settings(host, member, is_synchronous)))

    async def __aenter__(self) -> Self:
        try:
            return await self.started()
        except BaseException:
            await self.stop()
            raise

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def home(self, member: str) -> Path:
        return self.lab.folder / f"{self.name}-{member}"

    def config(self, member: str) -> Path:
        return self.lab.folder / f"{self.name}-{member}.yaml"

    def settings(self, host: str, member: str, is_synchronous: bool) -> dict[str, object]:
        """JSON is YAML. What is not here is Patroni's default: `ttl` 30 s, `loop_wait` 10 s."""
        account = {"username": "postgres", "password": "postgres"}
        return {
            "scope": SCOPE,
            "name": member,
            "restapi": {"listen": f"{host}:{self.agent}", "connect_address": f"{host}:{self.agent}"},
            "etcd3": {"hosts": self.etcd.addresses},
            "bootstrap": {
                "dcs": {
                    "synchronous_mode": is_synchronous, "failsafe_mode": True,
                    # Patroni takes some of them, such as `max_connections`, only from here.
                    "postgresql": {"use_pg_rewind": True, "parameters": self.more.get("parameters", {})},
                },
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "no-sync"],
            },
            "postgresql": {
                "listen": f"{host}:{self.sql}",
                "connect_address": f"{host}:{self.sql}",
                "data_dir": str(self.home(member) / "data"),
                "bin_dir": str(programs.postgres()),
                "pgpass": str(self.home(member) / "pgpass"),
                "authentication": {"superuser": account, "replication": account, "rewind": account},
                "pg_hba": ACCESS,
                **self.more,
                "basebackup": [{"checkpoint": "fast"}, "no-sync"],
                # Nothing here survives the machine, so nothing needs to reach its disk.
                "parameters": {
                    "unix_socket_directories": str(self.home(member)), "fsync": "off", "shared_buffers": "16MB",
                    **self.more.get("parameters", {}),
                },
            },
        }

    async def start(self, member: str) -> None:
        if not (agent := self.agents.get(member)) or not agent.alive():
            self.agents[member] = await self.lab.start(
                f"{self.name}-{member}", self.python, self.packages / "bin/patroni", self.config(member), user="postgres",
                PYTHONPATH=str(self.packages), HOME=str(self.home(member)))

    async def started(self) -> Self:
        await self.start(NAMES[0])
        await self.lab.until("primary", self.leads, 120)
        for member in self.members[1:]:
            await self.start(member)
        await self.lab.until("replicas", self.complete, 180)
        return self

    async def status(self, host: str) -> dict[str, object]:
        """What the agent says, if it says that its database is usable."""
        _, said = await self.lab.ask(f"http://{host}:{self.agent}/patroni")
        return said if isinstance(said, dict) and said.get("state") in ("running", "streaming") else {}

    async def leads(self) -> str:
        """The host of the primary of the highest timeline."""
        said = await asyncio.gather(*map(self.status, self.hosts))
        claims = [
            (status["timeline"], host) for status, host in zip(said, self.hosts, strict=True)
            if status.get("role") in ("master", "primary")
        ]
        return str(max(claims)[1]) if claims else ""

    async def complete(self) -> bool:
        said = await asyncio.gather(*map(self.status, self.hosts))
        if sum(status.get("role") == "replica" for status in said) != len(said) - 1 or not (leader := await self.leads()):
            return False
        # Nobody else may be promoted when the primary dies.
        _, cluster = await self.lab.ask(f"http://{leader}:{self.agent}/cluster")
        return not self.is_synchronous or any(each["role"] == "sync_standby" for each in cluster["members"])

    async def ctl(self, *command: str) -> str:
        tool = self.packages / "bin/patronictl"
        return await self.lab.run(
            self.python, tool, "-c", self.config(NAMES[0]), *command, "--force", PYTHONPATH=str(self.packages))

    async def switchover(self) -> None:
        old = HOSTS.index(await self.leads())
        replicas = [name for name in self.members if name != NAMES[old]]
        # Synchronous replication lets nobody else have it.
        _, cluster = await self.lab.ask(f"http://{HOSTS[old]}:{self.agent}/cluster")
        chosen = [each["name"] for each in cluster["members"] if each["role"] == "sync_standby"] or replicas
        await self.ctl("switchover", SCOPE, "--candidate", chosen[0])

    async def restart(self) -> None:
        await self.ctl("restart", SCOPE, NAMES[HOSTS.index(await self.leads())])

    async def kill(self) -> None:
        await self.end(NAMES[HOSTS.index(await self.leads())])

    async def end(self, member: str) -> None:
        """All that is on a machine, at once."""
        await self.agents[member].end(signal.SIGKILL)
        self.crash(member)

    def crash(self, member: str) -> None:
        """The database alone."""
        pid = self.home(member) / "data/postmaster.pid"
        # The database is no child of the agent's.
        with contextlib.suppress(OSError, ValueError, IndexError):
            os.kill(int(pid.read_text().split()[0]), signal.SIGKILL)

    async def revive(self) -> None:
        for member in self.members:
            await self.start(member)
        await self.lab.until("replicas", self.complete, 180)

    async def stop(self) -> None:
        for member in self.agents:
            await self.end(member)


class Postgres(Patroni):
    """Three members with a table, and a service beside each."""

    def __init__(self, lab: Lab, python: Path, packages: Path, name: str, etcd: Etcd, is_synchronous: bool) -> None:
        # Who has taken the key is still a replica for as long, as on a machine that has much to replay.
        super().__init__(lab, python, packages, name, etcd, is_synchronous, pre_promote="sleep 3")
        self.http, self.health = free_ports(2)
        self.services: dict[str, Program] = {}

    async def start(self, member: str) -> None:
        await super().start(member)
        if not (service := self.services.get(member)) or not service.alive():
            ports = map(str, (self.http, self.health, self.sql))
            self.services[member] = await self.lab.start(
                f"{self.name}-{member}-http", sys.executable, HOME / "rows.py", HOSTS[NAMES.index(member)], *ports)

    async def started(self) -> Self:
        await super().started()
        for statement in ("CREATE TABLE rows (id bigint NOT NULL)", "CREATE INDEX ON rows (id)"):
            await self.query(await self.leads(), statement)
        await self.replayed(await self.leads())
        return self

    async def end(self, member: str) -> None:
        await self.services[member].end(signal.SIGKILL)
        await super().end(member)

    async def applied(self) -> dict[int, int]:
        rows = await self.query(await self.lab.until("primary", self.leads), "SELECT id, count(*) AS n FROM rows GROUP BY id")
        return {row["id"]: row["n"] for row in rows}

    async def misplaced(self, *_: object) -> int:
        """Writes that standbys have refused since the last question, by the services beside them."""
        said = [await self.lab.ask(f"http://{host}:{self.health}/refused") for host in HOSTS]
        return sum(count for code, count in said if code == 200)


def over_http(postgres: Postgres, proxy: Proxy, name: str) -> System:
    """As `config/patroni.yaml` has it: an API beside each database."""
    session = postgres.lab.session

    written: collections.deque[int] = collections.deque([0], maxlen=50)
    recent: collections.deque[tuple[float, int]] = collections.deque()

    async def write(number: int) -> Answer:
        answer = await send(number, "POST", "/rows", data=str(number))
        if answer.outcome == "done":
            now = time.monotonic()
            recent.append((now, number))
            # Who has written in the last moments of a primary has to wait for the next one: no replica can show that it has it.
            while recent[0][0] < now - NOTICE:
                written.append(recent.popleft()[1])
        return answer

    async def read(_: int) -> Answer:
        """Whoever has written a row must see it, as the route promises."""
        number = random.choice(written)
        return await send(number, "GET", f"/rows/{number}")

    async def send(user: int, method: str, path: str, **more: Any) -> Answer:
        fields = {"authorization": f"Bearer {user}"}
        async with session.request(method, proxy.url("api", path), headers=fields, **more) as answer:
            text = await answer.text()
            if answer.status >= 300:
                return outcome(answer, text)
            member, label = answer.headers["x-member"], answer.headers.get("x-bellwether-consistency", "")
            # Told once after a failover that has lost what the session had seen.
            is_stale = text == "no row" and not label.startswith("reset")
            return Answer("stale" if is_stale else "done", member, f"{member} has no {path} {label}" if is_stale else "")

    return System(name, write, read, postgres.leads, postgres.applied, postgres.misplaced)


class Pool:
    """Connections through a TCP listener, each used by one client at a time and made anew when it breaks."""

    def __init__(self, port: int, size: int) -> None:
        self.port = port
        self.idle: asyncio.LifoQueue[asyncpg.Connection | None] = asyncio.LifoQueue()
        for _ in range(size):
            self.idle.put_nowait(None)
        self.refused = 0

    async def run(self, text: str) -> Answer:
        connection, is_sent = await self.idle.get(), False
        try:
            if connection is None or connection.is_closed():
                connection = await asyncpg.connect(
                    host="127.0.0.1", port=self.port, user="postgres", database="postgres", ssl=False, timeout=30)
            is_sent = True
            rows = await connection.fetch(text, timeout=30)
            return Answer("done", str(rows[0][0]))
        except FAILURES as error:
            if connection:
                connection.terminate()
            connection, said = None, f"{type(error).__name__} {error}"
            if isinstance(error, asyncpg.ReadOnlySQLTransactionError):
                self.refused += 1
                return Answer("refused", said=said)
            return Answer("unknown" if is_sent else "not-executed", said=said)
        finally:
            self.idle.put_nowait(connection)


def over_tcp(postgres: Postgres, proxy: Proxy, name: str) -> System:
    """PostgreSQL's own protocol, through the listeners for writes and for reads."""
    writing, reading = Pool(proxy.ports["pg-write"], 10), Pool(proxy.ports["pg-read"], 4)

    async def write(number: int) -> Answer:
        return await writing.run(f"INSERT INTO rows VALUES ({number}) RETURNING host(inet_server_addr())")

    async def read(_: int) -> Answer:
        return await reading.run("SELECT host(inet_server_addr())")

    async def misplaced(*_: object) -> int:
        count, writing.refused = writing.refused, 0
        return count

    return System(name, write, read, postgres.leads, postgres.applied, misplaced)


def config(postgres: Postgres, *sources: str) -> str:
    """`config/patroni.yaml` with other addresses, and with the port at which these agents listen."""
    shipped = (ROOT / "config/patroni.yaml").read_text()
    leader = ["preset: patroni", f"http: {{ port: {postgres.agent} }}", *sources]
    changes = [
        ('api: ":8080"', 'api: { address: "127.0.0.1:{api}", limits: { max_connections_per_ip: off } }'),
        ('address: ":5000"', 'address: "127.0.0.1:{pg-write}"'),
        ('address: ":5001"', 'address: "127.0.0.1:{pg-read}"'),
        ("port: 3001", f"port: {postgres.health}"),
        ("database_port: 5432", f"database_port: {postgres.sql}"),
        ("preset: patroni", "\n      ".join(leader)),
    ]
    for number, (host, member) in enumerate(zip(HOSTS, NAMES, strict=True), 11):
        changes.append((f'address: "10.0.0.{number}:3000"', f'address: "{host}:{postgres.http}", labels: {{ name: {member} }}'))
        changes.append((f'"10.0.0.{number}:5432"', f'{{ address: "{host}:{postgres.sql}", labels: {{ name: {member} }} }}'))
    for written, ours in changes:
        assert written in shipped, f"config/patroni.yaml has no {written}"
        shipped = shipped.replace(written, ours)
    return shipped


def plain(postgres: Postgres) -> str:
    """The same services behind their health check."""
    endpoints = ", ".join(f'"{host}:{postgres.http}"' for host in HOSTS)
    return f"""
listeners: {{ api: "127.0.0.1:{{api}}" }}
routes: [{{ cluster: postgrest }}]
clusters:
  postgrest: {{ endpoints: [{endpoints}], health_check: {{ path: /ready, port: {postgres.health} }} }}
"""


async def everything(lab: Lab, python: Path, packages: Path, etcd: Path, is_synchronous: bool) -> None:
    version = (await lab.run(python, packages / "bin/patroni", "--version", PYTHONPATH=str(packages))).split()[-1]
    replication = "synchronous" if is_synchronous else "asynchronous"
    name = f"Patroni {version}, {replication}"
    registry = await Etcd(lab, etcd, "etcd", count=1).started()
    async with Postgres(lab, python, packages, "sql", registry, is_synchronous) as postgres:
        await failovers(lab, postgres, name, is_synchronous)
        await named(lab, postgres, name, is_synchronous)
        await alone(lab, postgres, name)


async def failovers(lab: Lab, postgres: Postgres, name: str, is_synchronous: bool) -> None:
    async with Proxy(lab, "control", plain(postgres), ["api"]) as proxy:
        writes = Clients(over_http(postgres, proxy, name).write, 50)
        async with writes.working(500_000):
            await asyncio.sleep(1)
        refused = await postgres.misplaced()
        lab.check(f"{name}, control: without `leader` writes reach standbys", refused, f"{refused} of {len(writes.requests)}")
    async with Proxy(lab, "proxy", config(postgres), ["api", "pg-write", "pg-read"]) as proxy:
        if not await found(lab, postgres, proxy, name):
            return
        http, tcp = over_http(postgres, proxy, f"{name}, HTTP"), over_tcp(postgres, proxy, f"{name}, TCP")
        for system in (http, tcp):
            await steady(lab, postgres, system)
        await levels(lab, postgres, proxy, name, "16 MiB")
        await postgres.misplaced()
        await fault(lab, http, "patronictl switchover", postgres.switchover, after=12)
        await postgres.revive()
        await fault(lab, http, "patronictl restart of the primary", postgres.restart, after=5)
        await postgres.revive()
        primary = await postgres.leads()
        await fault(lab, http, "kill -9 of the primary", postgres.kill, after=12, loses=not is_synchronous)
        await postgres.revive()
        await returns(lab, http, primary)
        await fault(lab, tcp, "patronictl switchover", postgres.switchover, after=12)
        await postgres.revive()
        await fault(lab, tcp, "kill -9 of the primary", postgres.kill, after=12, loses=not is_synchronous)
        await postgres.revive()


async def found(lab: Lab, postgres: Postgres, proxy: Proxy, name: str) -> bool:
    leader = await proxy.leader("postgrest")
    is_right = leader.partition(":")[0] == await postgres.leads()
    return lab.check(f"{name}: the primary is found", is_right, await proxy.why("postgrest"))


async def steady(lab: Lab, postgres: Postgres, system: System) -> None:
    """Who gets what while nothing happens."""
    writes, reads, primary = Clients(system.write, 40), Clients(system.read, 40), await postgres.leads()
    async with writes.working(600_000), reads.working(1):
        await asyncio.sleep(2)
    lab.check(f"{system.name}: writes go to the primary", set(writes.served()) == {primary}, str(writes))
    lab.check(f"{system.name}: reads go to replicas", set(reads.served()) - {primary}, str(reads))


async def levels(lab: Lab, postgres: Postgres, proxy: Proxy, name: str, bound: str) -> None:
    """The other routes of `config/patroni.yaml`, for as long as agents are silent about their registry (`loop_wait`)."""
    served: dict[str, collections.Counter[str]] = {"/balances": collections.Counter(), "/rpc/report_sales": collections.Counter()}
    for _ in range(60):
        for method, path in (("GET", "/balances"), ("POST", "/rpc/report_sales")):
            async with lab.session.request(method, proxy.url("api", path)) as answer:
                served[path][answer.headers.get("x-member") or answer.headers.get("x-bellwether-rejected", "?")] += 1
        await asyncio.sleep(0.2)
    primary, (balances, reports) = await postgres.leads(), served.values()
    lab.check(f"{name}: `leader` is the primary", set(balances) == {primary}, str(dict(balances)))
    is_spread = set(reports) <= set(HOSTS) - {primary}
    lab.check(f"{name}: `bounded_staleness` of {bound} is a replica", is_spread, str(dict(reports)))


async def named(lab: Lab, postgres: Postgres, name: str, is_synchronous: bool) -> None:
    """The key of Patroni in etcd says who leads, and the members are asked beside it."""
    registry = ", ".join(f'"http://{address}"' for address in postgres.etcd.addresses)
    source = f"etcd_key: {{ endpoints: [{registry}], key: /service/{SCOPE}/leader, match: name }}"
    text = config(postgres, source).replace("max_staleness: 16MiB", "max_staleness: 3s")
    async with Proxy(lab, "named", text, ["api", "pg-write", "pg-read"]) as proxy:
        name = f"{name}, named by etcd"
        if not await found(lab, postgres, proxy, name):
            return
        # How old a replica is, is known once each member has been asked twice.
        await asyncio.sleep(3)
        await levels(lab, postgres, proxy, name, "3 s")
        system = over_http(postgres, proxy, name)
        await postgres.misplaced()
        await fault(lab, system, "patronictl switchover", postgres.switchover, after=12)
        await postgres.revive()
        await fault(lab, system, "kill -9 of the primary", postgres.kill, after=12, loses=not is_synchronous)
        await postgres.revive()


async def alone(lab: Lab, postgres: Postgres, name: str) -> None:
    """With `failsafe_mode` the primary goes on without its etcd, for longer than any claim is believed."""
    async with Proxy(lab, "alone", config(postgres), ["api", "pg-write", "pg-read"]) as proxy:
        if not await found(lab, postgres, proxy, name):
            return
        writes, (registry,) = Clients(over_http(postgres, proxy, name).write, 20), postgres.etcd.members.values()
        async with writes.working(700_000):
            await registry.end(signal.SIGKILL)
            await asyncio.sleep(45)
        is_fine = set(writes.count()) == {"done"}
        lab.check(f"{name}: 45 s without etcd fail no write", is_fine, f"{writes.count()} {writes.complaints()}")
