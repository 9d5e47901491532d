"""The description of one measurement: a scenario, a system under test and a contender."""

import dataclasses
from typing import Any

Json = dict[str, Any]
SERVERS = ("gunicorn", "puma", "grpc", "node")
TOPOLOGIES = ("one", "three", "chain", "tight-chain", "sidecars")
CONTENDERS = {
    "bellwether": "Bellwether, defaults",
    "bellwether-tuned": "Bellwether, with a limit",
    "off": "Bellwether, protection off",
    "direct": "no proxy",
    "haproxy": "HAProxy, untuned",
    "haproxy-tuned": "HAProxy, tuned",
    "envoy": "Envoy, untuned",
    "envoy-tuned": "Envoy, tuned",
}


@dataclasses.dataclass(frozen=True)
class Cell:
    scenario: str
    #: The offered load as a multiple of the capacity, in the scenarios `load`, `cold` and `static`.
    load: float | None
    server: str
    topology: str
    endpoints: int
    #: The workers of each endpoint. In a chain, these describe the deepest service. Node has no limit, which is written as 0.
    workers: int
    contender: str
    health_checks: bool
    #: The mean time of a request and the clients' deadline, in seconds. Only the overload scenarios use them.
    service: float
    deadline: float
    tries: int
    seed: int

    @property
    def all_workers(self) -> int:
        return self.endpoints * self.workers

    @property
    def nominal_capacity(self) -> float:
        return self.all_workers / self.service

    @property
    def pool(self) -> str:
        return f"{self.endpoints}x{self.workers}"

    @property
    def is_grpc(self) -> bool:
        return self.server == "grpc"

    @property
    def is_chain(self) -> bool:
        return self.topology in ("chain", "tight-chain")

    @property
    def is_bellwether(self) -> bool:
        return self.contender in ("bellwether", "bellwether-tuned", "off")

    @property
    def title(self) -> str:
        return self.scenario if self.load is None else f"{self.scenario}-{self.load:g}"

    @property
    def name(self) -> str:
        return f"{self.title}_{self.server}_{self.topology}_{self.pool}_{self.contender}"
