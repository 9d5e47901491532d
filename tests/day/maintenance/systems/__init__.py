"""A replicated database, with the tools that an operator has for it. Each server has its own loopback address, and all use one port."""

import collections
from typing import Protocol

import pymysql

from lab import Lab, Program, free_ports
from maintenance.facts import Facts
from postgres import FAILURES as POSTGRES_FAILURES
from postgres import HOSTS

#: What a client can get from a server that is down or refuses it.
FAILURES = (*POSTGRES_FAILURES, pymysql.MySQLError, EOFError)


class Connection(Protocol):
    async def write(self, number: int) -> None:
        """Returns once the write is acknowledged, and raises one of `FAILURES` otherwise."""

    def close(self) -> None: ...


class System:
    name: str
    #: HAProxy's health check.
    check = "option httpchk"

    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        #: The folder for all data, which is not kept.
        self.home = lab.folder / "data"
        (self.port,) = free_ports(1)
        self.hosts = HOSTS
        #: The hosts that the proxies are configured with.
        self.members: list[str] = []
        #: The server that should get the writes.
        self.primary = HOSTS[0]
        self.servers: dict[str, Program] = {}

    @property
    def replicas(self) -> list[str]:
        return [host for host in self.members if host != self.primary]

    @property
    def replica(self) -> str:
        """The one that an event works on."""
        return self.replicas[0]

    @property
    def spare(self) -> str:
        return next(host for host in self.hosts if host not in self.members)

    def address(self, host: str) -> str:
        return f"{host}:{self.port}"

    @classmethod
    async def install(cls, lab: Lab) -> None:
        """Runs once before all cells, so that no installation disturbs a measurement."""
        raise NotImplementedError

    async def set_up(self, servers: int) -> None:
        self.members = self.hosts[:servers]
        await self.create_cluster()
        await self.settle()

    async def create_cluster(self) -> None:
        raise NotImplementedError

    def leader_settings(self) -> dict[str, object]:
        """The section `leader` of Bellwether's configuration."""
        raise NotImplementedError

    def check_port(self) -> int | None:
        """The port that HAProxy checks, or none if it needs an agent beside each server."""
        return None

    async def connect(self, port: int) -> Connection:
        """Connects as the application, through the proxy that listens on this port."""
        raise NotImplementedError

    async def stored(self) -> collections.Counter[int]:
        """How often the primary has each number."""
        raise NotImplementedError

    async def query_facts(self, host: str) -> Facts:
        """Includes at least `role`, `is_writable`, `position`, `source` and `is_linked`."""
        raise NotImplementedError

    async def probe(self, host: str) -> Facts:
        try:
            return await self.query_facts(host)
        except FAILURES:
            return {"role": "down"}

    async def describe(self, host: str) -> Facts:
        """What the server reports, and what its manager says about it."""
        return await self.probe(host)

    async def until_follows(self, host: str) -> None:
        """Waits until a server replicates from the primary, and has what that has now."""
        position = (await self.query_facts(self.primary))["position"]

        async def follows() -> bool:
            facts = await self.probe(host)
            return bool(facts.get("source") == self.primary and facts["is_linked"] and facts["position"] >= position)

        await self.lab.until(f"replication to {host}", follows, 90)

    async def until_role(self, host: str, role: str) -> None:
        async def has_role() -> bool:
            return bool((await self.probe(host))["role"] == role)

        await self.lab.until(f"role {role} on {host}", has_role)

    async def settle(self) -> None:
        """Waits until the cluster is healthy."""
        for host in self.replicas:
            await self.until_follows(host)

    async def switch_over(self) -> None:
        """Makes `replica` the primary in the planned way, and the others its replicas."""
        raise NotImplementedError

    async def kill(self, host: str) -> None:
        await self.servers[host].kill()

    async def end(self) -> None:
        """Ends the processes that the lab does not know."""
