"""What goes wrong in a cell, or what an operator does to it."""

from record import DETECTION
from servers import State
from sites import MAIN


class Fault:
    """Nothing goes wrong."""

    #: Requests that are lost in these first seconds are not compared, because it is chance how soon a fault is detected.
    detection = 0
    #: Every server that clients need keeps working.
    is_harmless = True
    #: An endpoint fails only a part of its requests, so it may stay in rotation.
    is_partial = False
    #: It affects all cells of a proxy, so they cannot share one with cells of other faults.
    is_process_wide = False
    #: The cluster that `status` has to name if clients fail.
    culprit = None

    async def begin(self, site, proxy):
        pass

    def refuses(self, call):
        """Whether the operator wanted this request to be refused."""
        return False

    def disobeyed(self, record, features):
        """If the fault is an operator's order and was not obeyed, a sentence that says how."""


class Failure(Fault):
    detection = DETECTION
    is_harmless = False
    culprit = MAIN

    def __init__(self, state, victims):
        self.state = state
        self.victims = victims
        self.is_partial = state in (State.FLAKY, State.STALLING)

    async def begin(self, site, proxy):
        for server in self.victims(site):
            server.become(self.state)


class FrozenSpares(Failure):
    """Only servers that no client needs are frozen, such as a backup or a mirror."""

    detection = 0
    is_harmless = True
    culprit = None

    def __init__(self):
        super().__init__(State.FROZEN, lambda site: [server for server in site.servers if server.is_spare])


class Reload(Fault):
    is_process_wide = True

    async def begin(self, site, proxy):
        await proxy.reload()


def arrivals_since_order(record):
    return [(arrival, record.calls[arrival.call]) for arrival in record.arrivals if record.calls[arrival.call].sent > record.began]


class Drain(Fault):
    is_harmless = False

    async def begin(self, site, proxy):
        server = site.main_servers()[0]
        path = f"clusters/{site.cluster_name(MAIN)}/endpoints/{server.address}/override"
        await proxy.admin("PUT", path, {"action": "drain", "force": True})
        server.is_drained = True

    def disobeyed(self, record, features):
        calls = [call for arrival, call in arrivals_since_order(record) if arrival.server == f"{MAIN}0"]
        count = sum(not any(feature.outlasts_drain(call) for feature in features) for call in calls)
        return f"the drained endpoint got {count} new requests" if count else None


class ForcedBreaker(Fault):
    async def begin(self, site, proxy):
        for breaker in await proxy.breakers(site.name):
            await proxy.admin("PUT", f"breakers/{breaker}", {"state": "open", "reason": "migration"})

    def refuses(self, call):
        return True

    def disobeyed(self, record, features):
        arrivals = arrivals_since_order(record)
        if not arrivals:
            return None
        writes = sum(call.method != "GET" for _, call in arrivals)
        servers = ", ".join(sorted({arrival.server for arrival, _ in arrivals}))
        return f"{len(arrivals)} requests, of which {writes} were writes, reached {servers} while the breaker was held open"


def one(site):
    return site.main_servers()[:1]


def every(site):
    return site.main_servers()


FAULTS = {
    "none": Fault(),
    "killed": Failure(State.DEAD, one),
    "frozen": Failure(State.FROZEN, one),
    "flaky": Failure(State.FLAKY, one),
    "stalling": Failure(State.STALLING, one),
    "down": Failure(State.DEAD, every),
    "hanging": Failure(State.FROZEN, every),
    "sick": Failure(State.SICK, every),
    "spares": FrozenSpares(),
    "reload": Reload(),
    "drain": Drain(),
    "breaker": ForcedBreaker(),
}
