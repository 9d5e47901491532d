"""A rate limit of 100/s that three proxies share through Redis: how much passes, and how much latency the sharing adds."""

import asyncio
import collections
import statistics
import time

from client import Client
from lab import Lab
from process import Process, free_ports

LIMIT, BURST = 100, 5
#: Number of requests to each route, for the medians.
SAMPLES = 3000


async def run(lab: Lab, scope: str) -> dict:
    lab.network(0)
    (port,) = free_ports(1)
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", "", "--dir", str(lab.directory)]
    lab.keep(Process(["redis-server", *options], lab.directory / "redis.log"))
    config = f"""
listeners:
  web: {{ address: "{{web}}", limits: {{ max_connections_per_ip: off }} }}
routes:
  - match: {{ path: /limited }}
    direct_response: {{ status: 200 }}
    rate_limit: {{ rate: {LIMIT}/s, burst: {BURST}, key: route, scope: {scope} }}
  - {{ match: {{ path: /shared }}, direct_response: {{ status: 200 }}, rate_limit: {{ rate: 100000/s, key: route, scope: fleet }} }}
  - {{ match: {{ path: /plain }}, direct_response: {{ status: 200 }} }}
fleet: {{ redis: {{ url: "redis://127.0.0.1:{port}/0" }} }}
"""
    proxies = [lab.proxy(f"proxy{number}", config) for number in range(3)]
    async with asyncio.timeout(30):
        while not all(proxy.metric("bellwether_fleet_connections") for proxy in proxies):
            await asyncio.sleep(0.1)
    clients = [Client("127.0.0.1", proxy.ports["web"]) for proxy in proxies]
    count = int(lab.seconds * lab.unit["rate"])
    passed, took = await flood(clients, count, lab.unit["rate"])
    cost = await added_latency(clients[0])
    late = sum(proxy.metric("bellwether_fleet_questions_total", f'result="{word}"') for proxy in proxies for word in ("late", "lost"))
    # A request that spans two seconds may have been admitted in either, so it counts only for the average.
    seconds = collections.Counter(int(sent) for sent, answered in passed if int(sent) == int(answered))
    average = len(passed) / took
    return {
        "counts": {"reads": count},
        "anomalies": {
            f"seconds with more than {LIMIT + BURST}": sum(each > LIMIT + BURST for each in seconds.values()),
            f"average of {average:.0f}/s": int(not 0.8 * LIMIT <= average <= LIMIT + BURST),
        },
        "figures": [
            f"{average:.1f}/s passed, {max(seconds.values())} in the fullest second",
            f"{cost * 1000:.2f} ms more at the median, {late:.0f} decisions without Redis",
        ],
    }


async def flood(clients: list[Client], count: int, rate: int) -> tuple[list[tuple[float, float]], float]:
    """Sends requests at an even rate. Returns start and end of those that passed, and the whole duration."""
    passed, began = [], time.monotonic()

    async def request(client: Client) -> None:
        sent = time.monotonic()
        if (await client.ask("GET", "/limited")).status == 200:
            passed.append((sent, time.monotonic()))

    async with asyncio.TaskGroup() as running:
        for index in range(count):
            await asyncio.sleep(began + index / rate - time.monotonic())
            running.create_task(request(clients[index % len(clients)]))
    return passed, time.monotonic() - began


async def added_latency(client: Client) -> float:
    """Difference between the medians of a route with a shared limit and one without any, asked in turns."""
    times: dict[str, list[float]] = {"/shared": [], "/plain": []}
    for _ in range(SAMPLES):
        for path, taken in times.items():
            sent = time.monotonic()
            if (status := (await client.ask("GET", path)).status) != 200:
                raise RuntimeError(f"{path}: status {status}")
            taken.append(time.monotonic() - sent)
    return statistics.median(times["/shared"]) - statistics.median(times["/plain"])
