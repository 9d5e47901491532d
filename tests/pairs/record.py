"""What happened in one cell. This is all that the rules get to see. Times are in seconds since the fault began."""

from dataclasses import dataclass, field

WARM_UP = 3
#: How long clients keep sending after the fault has begun.
DURATION = 14
#: How long a client waits for a response. It exceeds the five seconds for which the cache may hold a request.
PATIENCE = 7
#: The proxy gets this long to detect a fault. Health checks need up to five seconds.
DETECTION = 6
STATUS_TIMES = (10, 12, 14)


@dataclass
class Call:
    """A request, as its client saw it."""

    id: int
    #: `pages` and `saves` are the visitors that every cell has. A feature's own clients have another group.
    group: str
    method: str
    sent: float
    ended: float = 0
    #: None if there was no complete response in time.
    status: int | None = None
    #: The proxy's reason word and its `x-bellwether-outcome`.
    reason: str = ""
    outcome: str = ""
    server: str = ""
    has_cookies: bool = False
    #: The proxy has labelled the response as stale or degraded.
    is_stale: bool = False
    #: For the read that follows an acknowledged write: that write's ID, and whether the response had it.
    looks_for: int | None = None
    has_found: bool = False
    #: The most requests that one cluster was working on when this one was sent or ended, including abandoned ones.
    busy: int = 0

    @property
    def is_served(self):
        return self.status is not None and self.status < 300


@dataclass
class Arrival:
    """A request, as a server saw it."""

    call: int
    server: str
    cluster: str
    is_executed: bool = False
    #: How many requests of its cluster the proxy was waiting for, including this one.
    concurrent: int = 0


@dataclass
class Problem:
    """A problem for which `bellwether status` exits with 7."""

    cause: str
    title: str
    #: The cluster that it is about, if any, and all those that its text names.
    cluster: str | None
    mentions: frozenset[str] = frozenset()


@dataclass
class Record:
    calls: list[Call] = field(default_factory=list)
    arrivals: list[Arrival] = field(default_factory=list)
    #: The problems at each of `STATUS_TIMES`.
    statuses: list[list[Problem]] = field(default_factory=list)
    #: When the fault was in place, which for an operator's command is when the proxy had confirmed it.
    began: float = 0
