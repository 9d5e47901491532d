"""Redis with its default snapshots, managed by hand."""

import asyncio
import collections
import contextlib
import shutil
from pathlib import Path

import programs
from lab import Lab
from maintenance.facts import Facts
from maintenance.systems import Connection, System


class Client:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    async def call(self, command: str) -> str:
        """For commands that return a number or a string."""
        self.writer.write(f"{command}\r\n".encode())
        line = (await self.reader.readuntil(b"\r\n")).decode().strip()
        if line.startswith("-"):
            raise ConnectionError(line)
        return (await self.reader.readexactly(int(line[1:]) + 2)).decode() if line.startswith("$") else line[1:]

    async def write(self, number: int) -> None:
        await self.call(f"RPUSH writes {number}")

    def close(self) -> None:
        self.writer.close()


class Redis(System):
    name = "redis"
    # Without `min-recv`, HAProxy would wait for more of a replica's response until the check times out.
    check = r"""option tcp-check
    tcp-check send PING\r\n
    tcp-check expect string +PONG
    tcp-check send INFO\ replication\r\n
    tcp-check expect min-recv 40 string role:master"""

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.backup = self.home / "backup.rdb"
        self.home.mkdir()

    @classmethod
    async def install(cls, lab: Lab) -> None:
        programs.debian("redis-server", "redis-server")

    async def create_cluster(self) -> None:
        for host in self.members:
            await self.start_empty(host)
        for host in self.replicas:
            await self.follow(host)

    def leader_settings(self) -> dict[str, object]:
        return {"preset": self.name}

    def check_port(self) -> int:
        return self.port

    async def connect(self, port: int) -> Connection:
        return Client(*await asyncio.open_connection("127.0.0.1", port))

    async def cli(self, host: str, *command: object, port: int | None = None) -> str:
        return (await self.lab.run("redis-cli", "-e", "-h", host, "-p", port or self.port, *command)).strip()

    async def major_version(self) -> int:
        """Valkey gives the version of Redis from which it descends."""
        info = await self.cli(self.primary, "INFO", "server")
        return int(info.partition("redis_version:")[2].partition(".")[0])

    async def stored(self) -> collections.Counter[int]:
        return collections.Counter(map(int, (await self.cli(self.primary, "LRANGE", "writes", 0, -1)).split()))

    async def query_facts(self, host: str) -> Facts:
        with contextlib.closing(Client(*await asyncio.open_connection(host, self.port))) as client:
            info = dict(line.split(":", 1) for line in (await client.call("INFO")).splitlines() if ":" in line)
        if info["loading"] == "1":
            return {"role": "down"}
        return {
            "role": "primary" if info["role"] == "master" else "replica",
            "is_writable": info["role"] == "master",
            "run_id": info["run_id"][:8],
            "replid": info["master_replid"][:8],
            "replid2": info["master_replid2"][:8] if int(info["master_replid2"], 16) else None,
            "forked_at": int(info["second_repl_offset"]) - 1 if info["second_repl_offset"] != "-1" else None,
            "position": int(info["master_repl_offset"]),
            "source": info.get("master_host"),
            "is_linked": info.get("master_link_status") == "up",
            "has_data": "db0" in info,
        }

    def data(self, host: str) -> Path:
        return self.home / host

    def provision(self, host: str) -> None:
        """Erases a server's data, and writes the configuration that all servers share."""
        shutil.rmtree(self.data(host), ignore_errors=True)
        self.data(host).mkdir()
        self.reset_configuration(host)

    def reset_configuration(self, host: str, *lines: str) -> None:
        shared = [f"bind {host}", f"port {self.port}", f"dir {self.data(host)}", f"replica-announce-ip {host}"]
        # By default, a full synchronisation would first wait five seconds for more replicas.
        shared.append("repl-diskless-sync-delay 0")
        (self.data(host) / "redis.conf").write_text("\n".join([*shared, *lines, ""]))

    async def start(self, host: str) -> None:
        self.servers[host] = await self.lab.start(f"redis-{host}", "redis-server", self.data(host) / "redis.conf")

        async def responds() -> bool:
            assert self.servers[host].alive(), self.servers[host].said()
            return bool((await self.probe(host))["role"] != "down")

        await self.lab.until(f"response from {host}", responds)

    async def stop(self, host: str) -> None:
        await self.servers[host].end()

    async def start_empty(self, host: str) -> None:
        self.provision(host)
        await self.start(host)

    async def start_as_replica(self, host: str) -> None:
        self.reset_configuration(host, f"replicaof {self.primary} {self.port}")
        await self.start(host)

    async def take_backup(self) -> None:
        await self.cli(self.primary, "SAVE")
        shutil.copy(self.data(self.primary) / "dump.rdb", self.backup)

    async def start_backup(self, host: str) -> None:
        """Starts without a source, because a replica would replace the restored data at once."""
        self.provision(host)
        shutil.copy(self.backup, self.data(host) / "dump.rdb")
        await self.start(host)

    async def follow(self, host: str) -> None:
        """Redis does not save this in its configuration file."""
        await self.cli(host, "REPLICAOF", self.primary, self.port)

    async def replace_primary(self) -> None:
        """Promotes `replica` in place of a primary that is down, and points the other replicas at it."""
        self.primary, *others = self.replicas
        await self.cli(self.primary, "REPLICAOF", "NO", "ONE")
        for host in others:
            await self.follow(host)

    async def switch_over(self) -> None:
        successor, *others = self.replicas
        await self.cli(self.primary, "FAILOVER", "TO", successor, self.port)
        await self.until_role(successor, "primary")
        self.primary = successor
        for host in others:
            await self.follow(host)
