"""Redis under three Sentinels."""

import contextlib

from lab import Lab, Program, free_ports
from maintenance.facts import Facts
from maintenance.systems.redis_servers import Redis
from redis import DOWN_AFTER

LOCAL = "127.0.0.1"


class Sentinel(Redis):
    name = "sentinel"

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.sentinel_ports = free_ports(3)
        self.sentinels: dict[int, Program] = {}

    async def create_cluster(self) -> None:
        await super().create_cluster()
        # A Sentinel looks for new replicas only every ten seconds, so they should be there when it starts.
        await super().settle()
        await self.deploy_sentinels()

    def leader_settings(self) -> dict[str, object]:
        addresses = [f"{LOCAL}:{port}" for port in self.sentinel_ports]
        return super().leader_settings() | {"sentinel": {"addresses": addresses, "name": "main"}}

    async def deploy_sentinel(self, port: int) -> None:
        """Starts a Sentinel from the template, which names the present primary and has nothing that a Sentinel has learned."""
        path = self.home / f"sentinel-{port}.conf"
        path.write_text(f"""
            bind {LOCAL}
            port {port}
            dir {self.home}
            sentinel monitor main {self.primary} {self.port} 2
            sentinel down-after-milliseconds main {DOWN_AFTER}
            sentinel failover-timeout main 10000\n""")
        self.sentinels[port] = await self.lab.start(f"sentinel-{port}", "redis-server", path, "--sentinel")

    async def deploy_sentinels(self) -> None:
        for port in self.sentinel_ports:
            await self.deploy_sentinel(port)
        await self.until_sentinels_agree()

    async def stop_sentinels(self) -> None:
        for sentinel in self.sentinels.values():
            await sentinel.end()

    async def view(self, port: int) -> dict[str, str]:
        """What a Sentinel knows about the primary, or nothing if it is down."""
        with contextlib.suppress(RuntimeError):
            lines = (await self.cli(LOCAL, "SENTINEL", "MASTER", "main", port=port)).splitlines()
            return dict(zip(lines[::2], lines[1::2], strict=True))
        return {}

    async def until_sentinels_agree(self) -> None:
        async def agree() -> bool:
            views = [await self.view(port) for port in self.sentinel_ports]
            return all(view.get("ip") == self.primary and int(view["num-other-sentinels"]) >= 2 for view in views)

        await self.lab.until("agreement of the Sentinels", agree)

    async def settle(self) -> None:
        await super().settle()
        await self.until_sentinels_agree()

    async def describe(self, host: str) -> Facts:
        views = [await self.view(port) for port in self.sentinel_ports]
        return await self.probe(host) | {
            "named": sorted({view["ip"] for view in views if view}),
            "epoch": max((int(view["config-epoch"]) for view in views if view), default=None),
        }

    async def replace_primary(self) -> None:
        """Waits until the Sentinels have done that."""

        async def successor() -> str | None:
            named = (await self.view(self.sentinel_ports[0]))["ip"]
            return named if named != self.primary else None

        self.primary = await self.lab.until("failover", successor, 90)

    async def switch_over(self) -> None:
        """The former primary stays writable until a Sentinel reconfigures it, about ten seconds later."""

        async def is_accepted() -> bool:
            """A Sentinel refuses until it has probed a replica."""
            with contextlib.suppress(RuntimeError):
                return await self.cli(LOCAL, "SENTINEL", "FAILOVER", "main", port=self.sentinel_ports[0]) == "OK"
            return False

        await self.lab.until("failover", is_accepted)
        await self.replace_primary()
