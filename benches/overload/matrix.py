"""Which cells a run has."""

import argparse
import itertools
from collections.abc import Iterator

import scenarios
from cell import CONTENDERS, Cell

LOADS = [0.5, 1.0, 1.5, 2.0, 3.0]
#: A server, a topology and a pool.
System = tuple[str, str, str]
PLOTTED: System = ("gunicorn", "chain", "1x4")
#: The peers run on these too.
COMPARED: list[System] = [PLOTTED, ("puma", "chain", "1x4"), ("grpc", "chain", "1x4")]
#: Only Bellwether runs on these. Every server has small and large pools.
OVERLOADED: list[System] = [
    ("gunicorn", "one", "2x2"),
    ("gunicorn", "three", "1x4"),
    ("gunicorn", "sidecars", "1x32"),
    ("gunicorn", "tight-chain", "2x2"),
    ("puma", "one", "1x2"),
    ("puma", "three", "2x16"),
    ("puma", "sidecars", "2x2"),
    ("grpc", "one", "1x32"),
    ("grpc", "three", "2x4"),
    ("grpc", "sidecars", "1x4"),
]
HEALTHY: list[System] = [("gunicorn", "one", "1x64"), ("puma", "three", "2x32"), ("grpc", "sidecars", "1x64")]
WITH_FILES: list[System] = [("gunicorn", "one", "1x4"), ("puma", "one", "2x2")]
WITHOUT_QUEUE: list[System] = [("node", "one", "2x0")]
WITH_LIMIT: list[System] = [("gunicorn", "one", "1x8"), ("puma", "one", "2x4")]


def default_systems(scenario: str) -> list[System]:
    if scenario == "static":
        return WITH_FILES
    if scenario in scenarios.ASYNCHRONOUS:
        return WITHOUT_QUEUE
    if scenario in scenarios.BULKHEADS:
        return WITH_LIMIT
    return HEALTHY if scenario in scenarios.HARMLESS else COMPARED + OVERLOADED


def default_loads(scenario: str, system: System) -> list[float]:
    if scenario in ("cold", "static"):
        return [2.0]
    return LOADS if system == PLOTTED else [1.5, 3.0]


def default_contenders(scenario: str, system: System) -> list[str]:
    if scenario in scenarios.ASYNCHRONOUS:
        return ["bellwether", "direct"]
    if scenario in scenarios.BULKHEADS:
        return ["bellwether-tuned", "haproxy-tuned", "bellwether", "direct"]
    if system in COMPARED and scenario in ("load", "slowdown"):
        return [contender for contender in CONTENDERS if contender != "bellwether-tuned"]
    return ["bellwether"]


def systems(scenario: str, options: argparse.Namespace) -> list[System]:
    filters = [options.servers, options.topologies, options.pools]
    if all(filters):
        return list(itertools.product(*filters))
    return [
        system
        for system in default_systems(scenario)
        if all(not wanted or part in wanted for part, wanted in zip(system, filters, strict=True))
    ]


def candidates(options: argparse.Namespace) -> Iterator[Cell]:
    for scenario in options.scenarios:
        for system in systems(scenario, options):
            server, topology, pool = system
            endpoints, workers = map(int, pool.split("x"))
            if server == "node":
                workers = 0
            loads = (options.loads or default_loads(scenario, system)) if scenario in ("load", "cold", "static") else [None]
            for load, contender in itertools.product(loads, options.contenders or default_contenders(scenario, system)):
                yield Cell(
                    scenario=scenario,
                    load=load,
                    server=server,
                    topology=topology,
                    endpoints=endpoints,
                    workers=workers,
                    contender=contender,
                    health_checks=options.health_checks == "on" if options.health_checks else endpoints > 1,
                    # Large pools have slower requests, which keeps the request rate and the CPU time modest.
                    service=options.service or (0.3 if endpoints * workers < 32 else 0.5),
                    deadline=options.deadline,
                    tries=options.tries,
                    seed=options.seed,
                )


def cells(options: argparse.Namespace) -> list[Cell]:
    return [cell for cell in dict.fromkeys(candidates(options)) if scenarios.applies(cell)]
