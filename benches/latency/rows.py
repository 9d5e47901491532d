"""The systems that are measured, the requests that they receive, and the best result that is possible."""

import dataclasses
import heapq
import random

CONTENDERS = {
    "least_loaded": "Bellwether, least_loaded",
    "sidecars": "Bellwether, default, with sidecars",
    "default": "Bellwether, default",
    "haproxy": "HAProxy, leastconn",
    "envoy": "Envoy, least request",
}
PEERS = ("haproxy", "envoy")
#: These contenders have a Bellwether in front of each server too.
WITH_SIDECARS = ("least_loaded", "sidecars")
IDEAL = "ideal"
LABELS = CONTENDERS | {IDEAL: "one ideal queue"}


@dataclasses.dataclass(frozen=True)
class Row:
    server: str
    #: The number of independent proxies that share the requests.
    callers: int
    servers: int
    #: The workers of each server. Node always has one.
    workers: int
    #: The share of the time for which the workers are busy.
    load: float
    #: Service times are log-normal. This is their mean in seconds, and the standard deviation of their logarithm.
    mean: float = 0.1
    sigma: float = 1.0
    #: The contenders with sidecars run in pods, with captured traffic and mutual TLS.
    mesh: bool = False

    @property
    def rate(self) -> float:
        return self.load * self.servers * self.workers / self.mean


#: Rows with many callers or workers have slower requests, so that all contenders together leave room on two cores.
ROWS = {
    "one-70": Row("node", callers=1, servers=8, workers=1, load=0.7),
    "one-90": Row("gunicorn", callers=1, servers=8, workers=2, load=0.9),
    "many-80": Row("gunicorn", callers=30, servers=8, workers=2, load=0.8, mean=0.2),
    "many-70": Row("node", callers=30, servers=8, workers=1, load=0.7),
    "mesh": Row("gunicorn", callers=30, servers=8, workers=2, load=0.8, mean=0.2, mesh=True),
    # In these rows, requests hardly wait for one another.
    "many-workers": Row("puma", callers=30, servers=8, workers=16, load=0.7, mean=1.2),
    "light": Row("gunicorn", callers=30, servers=8, workers=2, load=0.2),
    "quick": Row("node", callers=30, servers=8, workers=1, load=0.02, mean=0.001),
    # Bellwether was not tuned for these shapes.
    "small": Row("puma", callers=5, servers=3, workers=4, load=0.85),
    "steady": Row("node", callers=12, servers=20, workers=1, load=0.75, mean=0.2, sigma=0.25),
    "wide": Row("puma", callers=10, servers=12, workers=3, load=0.75, mean=0.35, sigma=1.4),
}


@dataclasses.dataclass(frozen=True)
class Call:
    #: Seconds since the measurement began, which are negative during the warm-up.
    at: float
    seconds: float
    caller: int


def schedule(row: Row, warm_up: float, seconds: float, seed: int) -> list[Call]:
    """Poisson arrivals. Their number and their total work are fixed, so that a short run has the load that its row names."""
    chance = random.Random(seed)
    calls = []
    for start, end in [(-warm_up, 0), (0, seconds)]:
        work = [chance.lognormvariate(0, row.sigma) for _ in range(max(1, round(row.rate * (end - start))))]
        scale = row.mean * len(work) / sum(work)
        calls += [Call(chance.uniform(start, end), each * scale, chance.randrange(row.callers)) for each in work]
    return sorted(calls, key=lambda call: call.at)


def ideal_times(row: Row, calls: list[Call]) -> list[float]:
    """The response times after the warm-up if all workers took requests from one queue, in order and without any overhead."""
    free_at = [calls[0].at] * (row.servers * row.workers)
    times = []
    for call in calls:
        end = max(free_at[0], call.at) + call.seconds
        heapq.heapreplace(free_at, end)
        if call.at >= 0:
            times.append(end - call.at)
    return times
