"""Turns the records of the clients and the servers into the figures of one cell."""

import collections
import dataclasses
import statistics
from pathlib import Path

import scenarios
from cell import Json
from clients import Attempt
from scenarios import Traffic

#: A run is distorted if more than 1 % of the attempts began or ended this much later than planned.
LATE = 0.2
#: It is also distorted if, on average, more threads of one server or proxy than this were running or waiting for a CPU, because then the
#: workers may not have been the bottleneck. It is above 1 because threads that wake together wait together, without much delay.
BUSY = 2
#: Traffic is normal when this share of the requests succeeds within one deadline, in every later window.
NORMAL_SHARE = 0.95
NORMAL_WINDOW = 5


@dataclasses.dataclass(frozen=True)
class Job:
    """The time for which an attempt held a worker."""

    attempt: str
    began: float
    ended: float


def read_jobs(record: Path, start: float) -> list[Job]:
    lines = (line.split() for line in record.read_text().splitlines())
    return [Job(attempt, float(began) - start, float(ended) - start) for attempt, began, ended in lines]


def percentile(values: list[float], share: float) -> float | None:
    return round(sorted(values)[int(share * len(values))], 3) if values else None


def period(traffic: Traffic, attempts: list[Attempt], jobs: list[Job], useful: set[str], start: float, end: float) -> Json:
    """Attempts and jobs count in the period in which they end, but `offered` and `served` count requests by their arrival."""
    ended = [attempt for attempt in attempts if start <= attempt.ended < end]
    done = [job for job in jobs if start <= job.ended < end]
    latencies = [attempt.ended - traffic.requests[attempt.request].at for attempt in ended if attempt.outcome == "ok"]
    return {
        "offered": sum(start <= request.at < end and request.operation != scenarios.FILE for request in traffic.requests),
        "served": sum(attempt.outcome == "ok" and start <= traffic.requests[attempt.request].at < end for attempt in attempts),
        "good": len(latencies),
        "failed": dict(collections.Counter(attempt.outcome for attempt in ended if attempt.outcome != "ok")),
        "done": len(done),
        "wasted": sum(job.attempt not in useful for job in done),
        "p50": percentile(latencies, 0.5),
        "p99": percentile(latencies, 0.99),
    }


def seconds_until_normal(traffic: Traffic, attempts: list[Attempt]) -> int | None:
    requests = traffic.requests
    successes = [attempt for attempt in attempts if attempt.outcome == "ok"]
    in_time = {each.request for each in successes if each.ended - requests[each.request].at <= traffic.cell.deadline}
    normal_from = None
    for second in range(int(traffic.end) - NORMAL_WINDOW, int(traffic.slowdown.end) - 1, -1):
        window = [index in in_time for index, request in enumerate(requests) if second <= request.at < second + NORMAL_WINDOW]
        if sum(window) < NORMAL_SHARE * len(window):
            break
        normal_from = second - int(traffic.slowdown.end)
    return normal_from


def groups(traffic: Traffic, attempts: list[Attempt], start: float) -> Json:
    """Counts the requests of each group that arrive from `start` on. Those during and after a fault are counted separately."""
    served = {attempt.request for attempt in attempts if attempt.outcome == "ok"}
    counts: Json = {}
    for index, request in enumerate(traffic.requests):
        if (name := request.group) and request.at >= start:
            if traffic.cell.scenario in scenarios.ASYNCHRONOUS:
                name += " during" if request.at < traffic.slowdown.end else " after"
            count = counts.setdefault(name, {"offered": 0, "served": 0})
            count["offered"] += 1
            count["served"] += index in served
    return dict(sorted(counts.items()))


def score(traffic: Traffic, attempts: list[Attempt], jobs: dict[str, list[Job]], busiest: float) -> Json:
    cell, deepest = traffic.cell, jobs["app"]
    useful = {f"{attempt.request}.{attempt.number}" for attempt in attempts if attempt.outcome == "ok"}
    start = traffic.start if cell.load is None else traffic.start + scenarios.SETTLING
    lateness = [attempt.late for attempt in attempts]
    fell_behind = sum(late > LATE for late in lateness) > len(lateness) / 100
    by_group = groups(traffic, attempts, start)
    # Static files need no worker, so they count only in their group.
    attempts = [attempt for attempt in attempts if traffic.requests[attempt.request].operation != scenarios.FILE]
    if traffic.start and not any(attempt.outcome == "ok" and attempt.began < traffic.start for attempt in attempts):
        raise RuntimeError(f"no request succeeded during the warm-up: {collections.Counter(attempt.outcome for attempt in attempts)}")
    result: Json = period(traffic, attempts, deepest, useful, start, traffic.end) | {
        "cell": vars(cell),
        "start": traffic.start,
        "late_p99": percentile(lateness, 0.99),
        "late_max": round(max(lateness), 3),
        "distorted": fell_behind or busiest > BUSY,
        "busiest": round(busiest, 2),
        "services": {name: {"done": len(done), "wasted": sum(job.attempt not in useful for job in done)} for name, done in jobs.items()},
        "timeline": [period(traffic, attempts, deepest, useful, second, second + 1) for second in range(int(traffic.end))],
    }
    if by_group:
        result["groups"] = by_group
    if cell.scenario in scenarios.ASYNCHRONOUS | scenarios.BULKHEADS:
        return result
    if cell.scenario in scenarios.HARMLESS:
        patient = [attempt for attempt in attempts if traffic.requests[attempt.request].is_patient]
        return result | {"patient": len(patient), "lost": {str(each.request): each.outcome for each in patient if each.outcome != "ok"}}
    # The capacity is what the workers could do if they never paused between jobs. Taking the jobs of the measured period itself keeps
    # the chance of their lengths out of the figure.
    normal = [job for job in deepest if not traffic.slowdown.start <= job.began < traffic.slowdown.end]
    measured = [job for job in normal if start <= job.ended < traffic.end] or normal
    job_seconds = statistics.mean(job.ended - job.began for job in measured) if measured else cell.service
    result["capacity"] = cell.all_workers / job_seconds
    result["goodput"] = result["good"] / (traffic.end - start) / result["capacity"]
    if cell.scenario == "slowdown":
        result["normal_after"] = seconds_until_normal(traffic, attempts)
    return result
