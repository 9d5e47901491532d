"""The features that are combined. To add one, write a subclass of `Feature` with its configuration as the manual shows it."""

import asyncio

from clients import UPGRADE
from servers import State
from sites import MAIN

FEATURES = {}
MIRROR = "mirror"


class Feature:
    name = ""
    #: For a feature that every cell has, the piece turns it off, and this is the feature's name.
    turns_off = ""
    #: It describes other servers or other traffic rather than a setting, so a cell without it is no fair comparison.
    is_another_service = False
    #: Its purpose is to keep requests at one endpoint, even if that fails a part of them.
    pins = False

    def __init_subclass__(cls):
        FEATURES[cls.name] = cls()

    def configure(self, site):
        """Adds its keys to the route and the clusters, and any servers that it needs."""

    async def run(self, site, clients):
        """What happens beside the ordinary visits, such as requests that the feature has to refuse."""

    def refuses(self, call):
        """Whether refusing this request was its purpose."""
        return False

    def withholds(self, group, cell):
        """Whether its purpose is to keep a whole group from what another feature of the cell would have done for it."""
        return False

    def outlasts_drain(self, call):
        """Whether the manual lets this request reach a drained endpoint."""
        return False

    def disobeyed(self, record):
        """If the feature is an order and was not obeyed, a sentence that says how."""


class Single(Feature):
    name = "single"
    is_another_service = True

    def configure(self, site):
        for server in site.main_servers()[1:]:
            server.close()
            site.servers.remove(server)


class OnlyPages(Feature):
    """The proxy learns about endpoints from requests, so the kind of traffic matters as much as a setting."""

    name = "only-pages"
    is_another_service = True

    def configure(self, site):
        site.visits = ("GET",)


class OnlyPosts(Feature):
    name = "only-posts"
    is_another_service = True

    def configure(self, site):
        site.visits = ("POST",)


class Fallback(Feature):
    name = "fallback"

    def configure(self, site):
        site.add("second", "second", is_spare=True)
        site.route["fallback"] = {"cluster": site.cluster_name("second")}


class Canary(Feature):
    name = "canary"

    def configure(self, site):
        # While the main cluster is down, its share goes to a spare. No proxy could bring those writes to a canary with other data.
        site.add("canary", "canary").sees_every_write = True
        site.weights |= {MAIN: 80, "canary": 20}

    def withholds(self, group, cell):
        # While the canary serves, a second site must not get writes that the canary would not find.
        return group == "saves" and Fallback.name in cell.feature_names and cell.fault_name in ("down", "hanging", "sick")


class BlueGreen(Feature):
    """After a blue-green switch, the old version has a weight of 0 and is stopped."""

    name = "blue-green"

    def configure(self, site):
        site.add("blue", "blue", is_spare=True, state=State.DEAD)
        site.weights["blue"] = 0


class Backup(Feature):
    name = "backup"

    def configure(self, site):
        site.add("backup", MAIN, is_spare=True).settings["priority"] = 1


class Zones(Feature):
    """The proxy is in zone a, with the server that the faults of one endpoint hit."""

    name = "zones"

    def configure(self, site):
        for server, zone in zip(site.main_servers(), "abc"):
            server.settings["zone"] = zone


class Cache(Feature):
    name = "cache"

    def configure(self, site):
        site.route["cache"] = True


class Limit(Feature):
    name = "limit"
    SLOTS = 6

    def configure(self, site):
        site.cluster["limits"] = {"max_in_flight": self.SLOTS}

    async def run(self, site, clients):
        async def burst(_):
            await asyncio.gather(*(clients.send("bursts", "GET", f"/notes/{1000 + number}") for number in range(self.SLOTS + 3)))

        await clients.every(6, burst)

    def refuses(self, call):
        # The proxy reserves slots for other operations when one of them is overdue, so half of the limit can be reason enough.
        return call.reason in ("overflow", "queue_full", "queue_timeout") and call.busy >= self.SLOTS / 2

    def disobeyed(self, record):
        most = max((arrival.concurrent for arrival in record.arrivals if arrival.cluster == MAIN), default=0)
        return f"the cluster had {most} requests at once, with a limit of {self.SLOTS}" if most > self.SLOTS else None


class RateLimit(Feature):
    """Each visitor stays far below the limit, except for a greedy one."""

    name = "rate-limit"
    RATE = 2
    BURST = 6

    def configure(self, site):
        site.route["rate_limit"] = {"rate": f"{self.RATE}/s", "burst": self.BURST, "key": "header:x-visitor"}

    async def run(self, site, clients):
        await clients.every(1 / (2 * self.RATE), lambda _: clients.send("greedy", "GET", "/pages/0", "greedy"))

    def disobeyed(self, record):
        greedy = [call for call in record.calls if call.group == "greedy"]
        arrived = {arrival.call for arrival in record.arrivals}
        admitted = [call for call in greedy if call.is_served or call.id in arrived]
        if not admitted:
            return None
        allowed = self.BURST + self.RATE * (max(call.ended for call in admitted) - greedy[0].sent) + 1
        return f"{len(admitted)} requests were admitted, where the rate allows {allowed:.0f}" if len(admitted) > allowed else None


class Sticky(Feature):
    name = "sticky"
    pins = True

    def configure(self, site):
        site.cluster["sticky"] = True

    def outlasts_drain(self, call):
        return call.has_cookies


class LeastLoaded(Feature):
    """Each server plays its own sidecar, and always recommends queries."""

    name = "least_loaded"

    def configure(self, site):
        site.cluster["load_balancing"] = "least_loaded"


class Hedge(Feature):
    name = "hedge"

    def configure(self, site):
        site.route["hedge"] = {"delay": "p95"}


class Mirror(Feature):
    name = "mirror"

    def configure(self, site):
        site.add(MIRROR, MIRROR, is_spare=True)
        site.route["mirror"] = {"cluster": site.cluster_name(MIRROR)}

    def disobeyed(self, record):
        count = sum(call.server == MIRROR for call in record.calls)
        return f"{count} clients got the mirror's response" if count else None


class Leader(Feature):
    """The first server is the primary. A manager promotes another one soon after it has died, frozen or been drained."""

    name = "leader"
    FAILOVER = 1.4
    is_another_service = True

    def configure(self, site):
        probe = {"path": "/replication", "leader_when": {"json": "/role", "equals": "leader"}, "epoch": "/epoch", "position": "/position"}
        site.cluster["leader"] = {"http": probe}
        site.route["consistency"] = "read_your_writes"
        site.database.lag = 0.5
        self.promote(site, site.main_servers()[0])

    def promote(self, site, primary):
        site.database.followers = {server.name for server in site.servers if server.cluster == MAIN and server is not primary}

    async def run(self, site, clients):
        await asyncio.sleep(self.FAILOVER - clients.now())
        servers = site.main_servers()
        fit = [server for server in servers if server.state not in (State.DEAD, State.FROZEN) and not server.is_drained]
        if fit and fit[0] is not servers[0]:
            site.database.epoch += 1
            self.promote(site, fit[0])


class Access(Feature):
    name = "access"

    def configure(self, site):
        site.route["allow"] = {"client_ip": "127.0.0.1/32"}

    async def run(self, site, clients):
        requests = (("GET", "/pages/0"), ("POST", "/notes/0"))
        await clients.every(1, lambda number: clients.send("strangers", *requests[number % 2], source="127.0.0.2"))

    def disobeyed(self, record):
        arrived = {arrival.call for arrival in record.arrivals}
        count = sum(call.is_served or call.id in arrived for call in record.calls if call.group == "strangers")
        return f"{count} requests from a forbidden address got through" if count else None


class Buffer(Feature):
    name = "buffer"

    def configure(self, site):
        site.route["buffer"] = True

    async def run(self, site, clients):
        # A body of more than 64 KiB goes to a file, and can be retried only because it is buffered.
        await clients.every(2, lambda number: clients.save("uploads", ("POST", "PUT")[number % 2], 2000 + number, bytes(80_000)))


class WebSockets(Feature):
    """They need no configuration. Browsers keep opening them, and then leave them idle."""

    name = "websockets"

    async def run(self, site, clients):
        await clients.every(1, lambda _: clients.send("websockets", "GET", "/socket", headers=UPGRADE))


class NoHealthCheck(Feature):
    name = "no-health-check"
    turns_off = "health-check"

    def configure(self, site):
        site.health_check = "off"


class NoPanic(Feature):
    name = "no-panic"
    turns_off = "panic"

    def configure(self, site):
        site.cluster["panic"] = "off"


class NoRetries(Feature):
    name = "no-retries"
    turns_off = "retries"

    def configure(self, site):
        site.route["retry"] = "off"
