"""The traffic of each scenario, as a list of requests that depends only on the cell's seed and sizes."""

import dataclasses
import random
from collections.abc import Callable, Iterator

from cell import Cell

#: Client 0 is reserved for the one that floods.
CLIENTS = 25
WARM_UP = 15
OVERLOAD_SECONDS = 40
#: Goodput is measured from this long after the overload begins, until it ends.
SETTLING = 20
SLOWDOWN_SECONDS = 8
HARMLESS_SECONDS = 25
PAGE = 0.05
#: The rates of the harmless scenarios are for this many workers, and scale with the pool.
HARMLESS_WORKERS = 64
FAULT_SECONDS = 25
#: Traffic continues for this long after the fault of an asynchronous service.
AFTERMATH = 20
#: A factor with which a request outlasts the run.
HANG = 100_000
#: This is not a real factor: the request waits until the slowdown ends. Only async.js supports it.
STALL = 0
FILE = "static/app.css"
#: The group of requests that a bulkhead has to protect.
INNOCENT = "innocent"


@dataclasses.dataclass(frozen=True)
class Request:
    at: float
    client: int
    operation: str
    #: How long the request holds a worker, outside a slowdown.
    seconds: float
    deadline: float
    tries: int = 1
    #: False if the client means to leave before the response, so that the request cannot be lost.
    is_patient: bool = True
    upload_seconds: float = 0
    #: The requests of a group are also counted separately.
    group: str | None = None
    #: Replaces the factor of the slowdown for this request.
    factor: float | None = None


@dataclasses.dataclass(frozen=True)
class Slowdown:
    start: float = 0
    end: float = 0
    factor: float = 1


@dataclasses.dataclass
class Traffic:
    cell: Cell
    chance: random.Random
    #: When the warm-up ends, and when the last request arrives.
    start: float = WARM_UP
    end: float = WARM_UP + HARMLESS_SECONDS
    slowdown: Slowdown = Slowdown()
    requests: list[Request] = dataclasses.field(default_factory=list)

    def arrivals(self, rate: float, start: float, end: float) -> Iterator[float]:
        at = start
        while (at := at + self.chance.expovariate(rate)) < end:
            yield at

    def unusual_arrivals(self, rate: float) -> Iterator[float]:
        return self.arrivals(rate * self.cell.all_workers / HARMLESS_WORKERS, self.start, self.end)

    def client(self) -> int:
        return self.chance.randrange(1, CLIENTS)

    def around(self, mean: float) -> float:
        return mean * self.chance.triangular(0.4, 1.8, 0.8)

    def add(self, at: float, operation: str, mean: float, deadline: float = 3, client: int | None = None) -> None:
        seconds = self.around(mean)
        client = self.client() if client is None else client
        self.requests.append(Request(at, client, operation, seconds, deadline, is_patient=seconds < deadline))

    def add_pages(self, rate: float) -> None:
        for at in self.arrivals(rate * self.cell.all_workers / HARMLESS_WORKERS, 0, self.end):
            self.add(at, "items", PAGE)

    def add_load(self, share: float, start: float, end: float) -> None:
        cell = self.cell
        for at in self.arrivals(share * cell.nominal_capacity, start, end):
            self.requests.append(Request(at, self.client(), "items", self.around(cell.service), cell.deadline, cell.tries))
        self.end = end

    def plan_fault(self, seconds: float) -> None:
        """The fault affects only the requests that have a factor of their own."""
        self.slowdown = Slowdown(self.start, self.start + seconds)
        self.end = self.slowdown.end + AFTERMATH

    def add_group(
        self,
        group: str,
        rate: float,
        operation: str,
        mean: float,
        *,
        deadline: float = 3,
        factor: float | None = None,
        clients: range = range(1, CLIENTS),
        start: float = 0,
    ) -> None:
        for at in self.arrivals(rate, start, self.end):
            client = self.chance.choice(clients)
            self.requests.append(Request(at, client, operation, self.around(mean), deadline, group=group, factor=factor))


def load(traffic: Traffic) -> None:
    assert traffic.cell.load is not None
    traffic.add_load(0.5, 0, traffic.start)
    traffic.add_load(traffic.cell.load, traffic.start, traffic.start + OVERLOAD_SECONDS)


def cold(traffic: Traffic) -> None:
    traffic.start = 0
    load(traffic)


def static(traffic: Traffic) -> None:
    """Each page comes with two files, which need no worker."""
    load(traffic)
    traffic.requests += 2 * [Request(page.at, page.client, FILE, 0, page.deadline, group="files") for page in traffic.requests]


def slowdown(traffic: Traffic) -> None:
    traffic.slowdown = Slowdown(WARM_UP, WARM_UP + SLOWDOWN_SECONDS, 5)
    traffic.add_load(0.7, 0, WARM_UP + OVERLOAD_SECONDS)


def slower(traffic: Traffic) -> None:
    traffic.add_pages(25)
    traffic.slowdown = Slowdown(traffic.start, traffic.end, 20)


def bursts(traffic: Traffic) -> None:
    traffic.add_pages(10)
    for start in range(int(traffic.start), int(traffic.end), 5):
        for _ in range(5 * traffic.cell.all_workers):
            traffic.add(start + traffic.chance.uniform(0, 0.5), "items", 0.25)


def long_lived(operation: str, traffic: Traffic) -> None:
    """Most of the requests last about 7 s, and most of their clients leave after 2 s."""
    traffic.add_pages(2)
    for at in traffic.unusual_arrivals(4):
        traffic.add(at, operation, 7, deadline=2 if traffic.chance.random() < 0.6 else 16)


def uploads(traffic: Traffic) -> None:
    traffic.add_pages(2)
    for at in traffic.unusual_arrivals(5):
        is_patient = traffic.chance.random() < 0.5
        deadline = 14 if is_patient else 2
        traffic.requests.append(Request(at, traffic.client(), "upload", PAGE, deadline, 1, is_patient, traffic.around(6)))


def search(traffic: Traffic) -> None:
    """Each of five keystrokes cancels the search of the one before."""
    traffic.add_pages(4)
    for at in traffic.unusual_arrivals(5):
        client = traffic.client()
        for key in range(6):
            traffic.add(at + key * 0.15, "search", 0.4, deadline=0.15 if key < 5 else 3, client=client)


def impatient(traffic: Traffic) -> None:
    """The service becomes slower, which is too slow for 30 % of the requests."""
    traffic.add_pages(17.5)
    traffic.slowdown = Slowdown(traffic.start, traffic.end, 20)
    for at in traffic.unusual_arrivals(7.5):
        traffic.requests.append(Request(at, traffic.client(), "items", traffic.around(PAGE), 0.4, is_patient=False))


def report(traffic: Traffic) -> None:
    traffic.add_pages(3)
    for at in traffic.unusual_arrivals(4):
        traffic.add(at, "report", 8, deadline=3 if traffic.chance.random() < 0.8 else 18)


def flood(traffic: Traffic) -> None:
    """One client sends most of the requests, for the same operation as everybody else. It leaves at once, or after a long wait."""
    traffic.add_pages(10)
    for at in traffic.unusual_arrivals(20):
        traffic.add(at, "items", PAGE, deadline=0.015, client=0)
    for at in traffic.unusual_arrivals(20):
        traffic.add(at, "items", 1.5, deadline=0.55, client=0)


def partial_hang(traffic: Traffic) -> None:
    """The database hangs, and only one of seven operations does not need it."""
    traffic.plan_fault(FAULT_SECONDS)
    for operation in ["users", "orders", "carts", "items", "search", "reviews"]:
        traffic.add_group("database", 3, operation, PAGE, factor=HANG)
    traffic.add_group("healthy", 5, "token", PAGE)


def cache_hits(traffic: Traffic) -> None:
    """The database hangs, but a sixth of the requests for the same operation are served from a cache."""
    # The fault is longer, because a protection may misjudge it only after a chance run of requests without a hit.
    traffic.plan_fault(45)
    traffic.add_group("misses", 25, "items", 0.1, factor=HANG)
    traffic.add_group("hits", 5, "items", 0.005)


def patient_minority(traffic: Traffic) -> None:
    """Requests take 2 s instead of 0.1 s, and only a few clients wait that long."""
    traffic.plan_fault(FAULT_SECONDS)
    traffic.add_group("impatient", 25, "items", 0.1, deadline=1, factor=20, clients=range(1, 20))
    traffic.add_group("patient", 5, "items", 0.1, deadline=5, factor=20, clients=range(20, CLIENTS))


def recovery(traffic: Traffic) -> None:
    """Requests normally take 3 s, and those that arrive during an outage never end."""
    traffic.plan_fault(FAULT_SECONDS)
    traffic.add_group("all", 8, "chat", 3, deadline=15, factor=HANG)


def cold_cache(traffic: Traffic) -> None:
    """The service stalls for 9 s. From then on, 60 % of the requests miss the cache and take 1.2 s."""
    traffic.plan_fault(9)
    for at in traffic.arrivals(20, 0, traffic.end):
        group, mean = ("hits", 0.01) if traffic.chance.random() < 0.4 else ("misses", 1.2)
        seconds = traffic.around(0.1 if at < traffic.start else mean)
        traffic.requests.append(Request(at, traffic.client(), "items", seconds, 3, group=group, factor=STALL))


def add_innocent_pages(traffic: Traffic) -> None:
    """They occupy a quarter of the workers."""
    traffic.end = traffic.start + OVERLOAD_SECONDS
    traffic.add_group(INNOCENT, 0.25 * traffic.cell.all_workers / 0.15, "items", 0.15)


def hanging_operation(traffic: Traffic) -> None:
    """Payments begin to take 30 s instead of 0.1 s, and their clients leave after 3 s."""
    add_innocent_pages(traffic)
    traffic.slowdown = Slowdown(traffic.start, traffic.end)
    traffic.add_group("payments", 0.4 * traffic.cell.all_workers, "pay", 0.1, factor=300)


def abandoned_export(traffic: Traffic) -> None:
    """An export of 10 s is requested often enough to occupy the workers twice over, and its clients leave after 3 s."""
    add_innocent_pages(traffic)
    traffic.add_group("exports", 2 * traffic.cell.all_workers / 10, "export", 10, start=traffic.start)


def noisy_caller(traffic: Traffic) -> None:
    """One client begins to send six times as much as all others together, for the same operation."""
    add_innocent_pages(traffic)
    traffic.add_group("noisy", 1.5 * traffic.cell.all_workers / 0.15, "items", 0.15, clients=range(1), start=traffic.start)


Scenario = Callable[[Traffic], None]
OVERLOADS: dict[str, Scenario] = {"load": load, "cold": cold, "static": static, "slowdown": slowdown}
HARMLESS: dict[str, Scenario] = {
    "slower": slower,
    "bursts": bursts,
    "polls": lambda traffic: long_lived("poll", traffic),
    "streams": lambda traffic: long_lived("events", traffic),
    "uploads": uploads,
    "search": search,
    "impatient": impatient,
    "report": report,
    "flood": flood,
}
ASYNCHRONOUS: dict[str, Scenario] = {
    "partial-hang": partial_hang,
    "cache-hits": cache_hits,
    "patient-minority": patient_minority,
    "recovery": recovery,
    "cold-cache": cold_cache,
}
BULKHEADS: dict[str, Scenario] = {
    "hanging-operation": hanging_operation,
    "abandoned-export": abandoned_export,
    "noisy-caller": noisy_caller,
}
ALL = OVERLOADS | HARMLESS | ASYNCHRONOUS | BULKHEADS


def applies(cell: Cell) -> bool:
    if cell.topology == "sidecars" and cell.contender not in ("bellwether", "off"):
        return False
    if cell.server == "node" or cell.scenario in ASYNCHRONOUS:
        # The tuned contenders need a number of workers.
        is_possible = cell.topology in ("one", "three") and not cell.contender.endswith("-tuned")
        return cell.server == "node" and cell.scenario in ASYNCHRONOUS and is_possible
    if cell.scenario == "static" or cell.scenario in BULKHEADS:
        return cell.topology in ("one", "three") and not cell.is_grpc
    if cell.scenario in OVERLOADS:
        return True
    # The timeouts between the services of a chain would end long requests.
    if cell.is_chain and cell.scenario in ("polls", "streams", "uploads", "report"):
        return False
    # Random arrivals would often fill a small pool, and then the service would have no spare workers.
    return cell.all_workers >= 32 or cell.scenario == "bursts"


def traffic_of(cell: Cell) -> Traffic:
    traffic = Traffic(cell, random.Random(cell.seed))
    ALL[cell.scenario](traffic)
    traffic.requests.sort(key=lambda request: request.at)
    return traffic
