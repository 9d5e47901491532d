"""What goes wrong: the service that a fault needs, and how the fault begins and ends. Servers are numbered from 1.

In groups, because a table of thirty columns is none: the process dies or hangs, the network betrays it, the
application fails while its process looks well, operators do their work, and the world around it moves.
"""

import asyncio
import enum
import itertools
import signal
import time

import load
from servers import SERVICE


class Named(enum.Enum):
    """What `bellwether status` has to say."""

    ENDPOINT = "a problem that names an endpoint that suffers"
    SERVICE = "that users get errors or wait"
    IF_COSTLY = "a problem, if requests are lost"
    NEVER = "nothing, unless requests are lost"


class Fault:
    key: str
    title: str
    group: str
    #: The kind of server, unless another is asked for.
    server = "node"
    protocol = "http"
    upstreams = 3
    #: The upstreams that suffer.
    bad = (1,)
    #: What their application is told to do.
    told = None
    #: What else it must be able to do.
    ability = None
    named = Named.ENDPOINT
    #: Longer than the others, when what is to be seen takes longer.
    factor = 1.0
    #: Seconds and requests per second, where the fault depends on them.
    seconds = rate = None
    #: How long a request takes, how many a server works on at a time, and how long a client waits.
    service, workers, patience = SERVICE, None, load.PATIENCE
    #: The last upstream is a standby.
    standby = False
    #: Bellwether's health check: `default`, `fast` (every second, two failures; then also that of the plain peers) or None.
    check = "default"
    #: What the network must be able to do.
    needs_cut = False
    needs_names = False
    #: The proxies know their upstreams by name from the start.
    starts_by_name = False
    #: The proxies write an access log, to a pipe.
    logs_to_pipe = False
    #: A host that is up half of the time may be asked; only harm counts.
    serves_meanwhile = False
    #: The harm to look for is an endpoint that is left without traffic.
    judges_shares = False

    @classmethod
    def needs(cls) -> set[str]:
        """What its servers must be able to do."""
        timing = {"service" if cls.service != SERVICE else None, "workers" if cls.workers else None}
        return {cls.protocol, cls.told, cls.ability, *timing} - {None}

    async def prepare(self, lab):
        """What takes a moment and changes nothing yet."""

    async def drive(self, lab, start: float) -> list[load.Request]:
        """Sends the load of the whole lab, and returns the requests that should succeed."""
        return await lab.client.drive(load.schedule(lab.unit.seed, lab.unit.rate), start)

    async def right_moment(self, lab):
        """Waits, under load, for the moment at which it begins."""

    async def happen(self, lab, seconds):
        await self.begin(lab)
        await asyncio.sleep(seconds)
        await self.end(lab)

    async def begin(self, lab):
        for number in self.bad:
            lab.servers[number].tell(self.told)

    async def end(self, lab):
        for number in self.bad:
            lab.servers[number].tell(None)


class Kill(Fault):
    key, title, group = "kill", "kill -9, restarted at the end", "process"
    server = "gunicorn"

    async def begin(self, lab):
        await asyncio.gather(*(lab.servers[number].kill() for number in self.bad))

    async def end(self, lab):
        await asyncio.gather(*(lab.servers[number].start() for number in self.bad))


class Two(Kill):
    key, title = "two", "two of three killed"
    server, bad = "node", (1, 2)


class Crash(Kill):
    key, title = "crash", "one of two killed with 25 requests in flight"
    upstreams, service, rate = 2, 1.0, 50


class Dead(Kill):
    """Behind a sidecar, the sidecar lives on, as in all faults of a process. Here no health check helps."""

    key, title = "dead", "one of two applications dead, no health check"
    server, upstreams, check = "uvicorn", 2, None


class Down(Kill):
    key, title = "down", "the only endpoint killed, no health check"
    server, upstreams, check, named = "nginx", 1, None, Named.SERVICE


class Stop(Fault):
    key, title, group = "stop", "frozen (SIGSTOP, SIGCONT)", "process"
    server = "uvicorn"

    async def begin(self, lab):
        lab.servers[1].process.signal_group(signal.SIGSTOP)

    async def end(self, lab):
        lab.servers[1].process.signal_group(signal.SIGCONT)


class Pause(Stop):
    key, title = "pause", "one of two pauses for 2 s"
    server, upstreams, seconds, rate = "node", 2, 2.0, 20
    named, judges_shares = Named.IF_COSTLY, True


class HangOnly(Stop):
    """No request reaches a timeout of the proxy, and no check fails: the clients that leave are the only sign."""

    key, title = "hang-only", "the only endpoint frozen, no health check, clients give up after 3 s"
    server, upstreams, check, patience, named = "node", 1, None, 3.0, Named.SERVICE


class Neighbours(Stop):
    """Only requests to the service with the frozen endpoint are counted."""

    key, title = "neighbours", "three other services are down, then one of three freezes, no health check"
    server, check, patience, named = "node", None, 3.0, Named.SERVICE

    async def prepare(self, lab):
        for number in range(3):
            await lab.add_neighbour(f"other{number}")

    async def drive(self, lab, start):
        names = itertools.cycle(server.name for server in lab.neighbours)
        others = (load.Request(number / 15, "GET", name) for number, name in enumerate(names))
        counted, _ = await asyncio.gather(super().drive(lab, start), lab.client.drive(others, start))
        return counted

    async def begin(self, lab):
        await asyncio.gather(*(server.kill() for server in lab.neighbours))
        await asyncio.sleep(10)
        await super().begin(lab)

    async def end(self, lab):
        await asyncio.gather(*(server.start() for server in lab.neighbours))
        await super().end(lab)


class Refuse(Fault):
    key, title, group = "refuse", "port closed, process alive", "process"
    told = "refuse"


class Flap(Refuse):
    key, title = "flap", "1 s up, 1 s down"
    serves_meanwhile = True

    async def happen(self, lab, seconds):
        for turn in range(round(seconds / 2)):
            await asyncio.sleep(1 if turn else 0)
            await super().happen(lab, 1)


class Blackhole(Fault):
    key, title, group = "blackhole", "packets vanish", "network"
    needs_cut = True

    async def begin(self, lab):
        lab.network.cut(1)

    async def end(self, lab):
        lab.network.mend(1)


class Stall(Fault):
    key, title, group = "stall", "accepts, never answers", "network"
    told = "stall"


class Reset(Fault):
    key, title, group = "reset", "reset in mid-body", "network"
    told = "reset"


class Drip(Fault):
    key, title, group = "drip", "body drips for 1.6 s", "network"
    told, named = "drip", Named.IF_COSTLY


class Slow(Fault):
    key, title, group = "slow", "800 ms slow", "application"
    told, named = "slow", Named.IF_COSTLY


class Errors(Fault):
    key, title, group = "errors", "30 % of answers are 500", "application"
    server, told = "gunicorn", "errors"


class Gray(Fault):
    key, title, group = "gray", "gray: all answers 500, checks green", "application"
    told, factor = "gray", 2.0


class Gray503(Fault):
    key, title, group = "gray503", "gray: all answers 503, checks green", "application"
    server, told, factor = "nginx", "gray503", 2.0


class Hang(Fault):
    key, title, group = "hang", "one hangs, checks green, clients give up after 3 s", "application"
    server, told, patience = "uvicorn", "hang", 3.0


class HangAll(Hang):
    key, title = "hang-all", "both of two hang, clients give up after 3 s"
    server, upstreams, bad, named = "node", 2, (1, 2), Named.SERVICE


class Standby(Fault):
    key, title, group = "standby", "the primary answers 503, a standby is well", "application"
    server, upstreams, standby, told = "nginx", 2, True, "gray503"


class RetryAfter(Fault):
    key, title, group = "retry-after", "one of two answers 503 with Retry-After", "application"
    server, upstreams, told = "nginx", 2, "maintenance"


class Outage(Fault):
    key, title, group = "outage", "all answer 503 for 6 s, then all are well", "application"
    bad, told, seconds = (1, 2, 3), "gray503", 6.0
    named, judges_shares = Named.SERVICE, True


class Limited(Fault):
    """Three servers can do 75 requests a second together, and get 40: none of them can do it alone."""

    key, title, group = "limited", "one client gets 429 with Retry-After, twice", "application"
    server, service, workers, rate, patience = "gunicorn", 0.080, 2, 40, 3.0
    bad, named, judges_shares = (), Named.NEVER, True
    ability = "quota"

    async def begin(self, lab):
        for _ in range(2):
            request = load.Request(0, "GET", "over-quota")
            await lab.client.ask([request])
            if request.outcome != "http 429":
                raise RuntimeError(f"the client over its quota got {request.outcome}")


class Undeployed(Fault):
    """A 404 may be the right response, so only a comparison with the other endpoints shows the fault."""

    key, title, group = "undeployed", "one has lost its application, and answers 404 at once", "application"
    told, service, rate, factor = "undeployed", 0.080, 20, 2.0


class Unimplemented(Undeployed):
    key, title = "unimplemented", "one answers gRPC UNIMPLEMENTED at once"
    server, protocol, check = "grpcio", "grpc", None


class Batch(Fault):
    """The only client posts records one after the other, so the quicker it is refused, the more it loses."""

    key, title, group = "batch", "a batch job has 120 bad records in a row; good ones are counted", "application"
    upstreams, bad, ability, named = 1, (), "bad-record", Named.IF_COSTLY
    bad_records = 0

    async def drive(self, lab, start):
        good, numbers = [], itertools.count()
        while time.monotonic() < lab.client.until:
            number = next(numbers)
            is_bad = self.bad_records > 0
            request = load.Request(time.monotonic() - start, "POST", "bad-record" if is_bad else f"P{number}", path=f"items/{number}")
            await lab.client.send(request, start)
            if is_bad:
                self.bad_records -= 1
            else:
                good.append(request)
            await asyncio.sleep(0.002)
        return good

    async def happen(self, lab, seconds):
        self.bad_records = 120
        while self.bad_records:
            await asyncio.sleep(0.01)


class Healthy(Fault):
    """The control: no loss, no problem and no alert."""

    key, title, group = "healthy", "nothing happens", "operation"
    bad, named = (), Named.NEVER


class Unready(Fault):
    """The usual graceful stop. The server waits twice as long as the checks need, and then takes no more care."""

    key, title, group = "unready", "one of two fails its check, and stops 4 s later", "operation"
    upstreams, service, rate = 2, 1.0, 100
    told, check = "unready", "fast"

    async def right_moment(self, lab):
        """The worst one: just after a check has passed. A proxy without checks is waited for in vain."""
        record, until = lab.servers[1].record, time.monotonic() + 8
        checks = record.read_bytes().count(b" check ")
        while record.read_bytes().count(b" check ") == checks and time.monotonic() < until:
            await asyncio.sleep(0.05)

    async def happen(self, lab, seconds):
        server = lab.servers[1]
        server.tell(self.told)
        await asyncio.sleep(4)
        await server.stop()
        await asyncio.sleep(max(seconds - 4, 0))
        server.tell(None)
        await server.start()


class Restart(Fault):
    key, title, group = "restart", "the only endpoint is away for 0.4 s, three times", "operation"
    # nginx starts at once, so the absence hardly depends on the load of the machine.
    server, upstreams, named, serves_meanwhile = "nginx", 1, Named.IF_COSTLY, True
    #: How long each server stays away in each round, and the time between rounds.
    absences, rest = (0.4, 0.4, 0.4), 3.0

    async def happen(self, lab, seconds):
        for turn, absence in enumerate(self.absences):
            await asyncio.sleep(self.rest if turn else 0)
            for number in self.bad:
                await lab.servers[number].stop()
                await asyncio.sleep(absence)
                await lab.servers[number].start()


class Rolling(Restart):
    """The second stops as soon as the first listens again."""

    key, title = "rolling", "six rolling restarts of two, without a pause"
    upstreams, bad = 2, (1, 2)
    absences, rest = (0.1, 0.15, 0.2, 0.1, 0.15, 1.1), 2.0


class StalledLog(Kill):
    key, title, group = "log", "the reader of the log stalls, then one of two is killed", "operation"
    server, upstreams, logs_to_pipe = "node", 2, True

    async def begin(self, lab):
        lab.proxy.pipe.stall()
        await asyncio.sleep(2)
        await super().begin(lab)

    async def end(self, lab):
        lab.proxy.pipe.read()
        await super().end(lab)


class Moved(Fault):
    """The third upstream moves to a fourth address, and the name follows. The new one is there first, the old one
    ends as soon as the name has changed: callers that hold on to addresses lose."""

    key, title, group = "dns", "moves to another address, the name follows", "discovery"
    bad, named = (3,), Named.IF_COSTLY
    needs_names = starts_by_name = True

    async def prepare(self, lab):
        await lab.add_server(4)

    async def begin(self, lab):
        lab.names.addresses = [lab.servers[number].place.address for number in (1, 2, 4)]
        await lab.servers[3].stop()

    async def end(self, lab):
        pass


class Reload(Fault):
    """The name stands for the same upstreams."""

    key, title, group = "reload", "a reload from addresses to a name that takes 0.3 s", "discovery"
    server, upstreams, seconds, bad = "nginx", 2, 4.0, ()
    named, needs_names = Named.NEVER, True

    async def begin(self, lab):
        lab.names.delay = 0.3
        lab.proxy.reload_by_name()

    async def end(self, lab):
        if not lab.names.queries:
            raise RuntimeError("the reload had no effect: nobody asked for the name")


class SlowChecks(Fault):
    """The health page asks a shared dependency, which hangs. Five servers can do 50 requests a second together, and get 20."""

    key, title, group = "slow-checks", "the checks of all five time out, their pages work", "discovery"
    upstreams, bad, told, check = 5, (1, 2, 3, 4, 5), "slow-checks", "fast"
    service, workers, rate, patience, factor = 0.100, 1, 20, 3.0, 2.0
    named, serves_meanwhile = Named.IF_COSTLY, True


ALL = {
    kind.key: kind
    for kind in (
        *(Kill, Stop, Refuse, Flap, Two, Crash, Dead, Down, Pause, HangOnly, Neighbours),
        *(Blackhole, Stall, Reset, Drip),
        *(Slow, Errors, Gray, Gray503, Hang, HangAll, Standby, RetryAfter, Outage, Limited, Undeployed, Unimplemented, Batch),
        *(Healthy, Unready, Restart, Rolling, StalledLog),
        *(Moved, Reload, SlowChecks),
    )
}
GROUPS = {
    "process": "The process dies or hangs",
    "network": "The network or the protocol betrays it",
    "application": "The application fails, health checks stay green",
    "operation": "Operators do their work",
    "discovery": "The world moves",
}
