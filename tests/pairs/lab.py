"""Runs a batch of cells at the same time through one proxy, and returns their records.

Each cell has its own route, clusters and servers. What a proxy shares between them is kept out of the way: its own overload protection and
self-health are off, so a busy machine changes no decision, and a reload happens only in a batch in which every cell asks for one.
"""

import asyncio
import contextlib
import ipaddress
import json
import os
import pickle
import random
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "benches" / "common"))

from clients import Clients, Connection
from process import Process, free_ports
from record import DURATION, STATUS_TIMES, WARM_UP, Problem
from servers import take_message
from sites import Site

#: The overview lists at most 50 problems, and a cell can have three.
BATCH = 16
#: The states for which `bellwether status` exits with 7.
RED = ("refusing", "waiting", "recovering")
TIMEOUT = 60
CLOCK = {"name": "clock", "match": {"host": "clock.test"}, "direct_response": {"status": 200}}
#: With longer delays, health checks and queues would time out although nothing is wrong.
MAX_LATENESS = 0.6


class TooBusy(Exception):
    """The machine cannot run this batch on time, so its records would mean nothing."""


def own_address():
    """A loopback address that belongs to this process, so that no other socket can take the port before the proxy has started."""
    return str(ipaddress.IPv4Address("127.64.0.0") + os.getpid()), free_ports(1)[0]


def write_configuration(folder, address, sites, defaults=None):
    configuration = {
        "listeners": {"web": f"{address[0]}:{address[1]}"},
        "admin": {"address": f"unix:{folder}/admin"},
        "runtime": {"worker_threads": 1, "zone": "a", "overload": "off", "self_health": False, "reload": {"watch": False}},
        "telemetry": {"access_log": "off"},
        "defaults": defaults or {},
        "routes": [*(site.route_configuration() for site in sites), CLOCK],
        "clusters": {name: cluster for site in sites for name, cluster in site.cluster_configurations().items()},
    }
    path = Path(folder) / "bellwether.yaml"
    path.write_text(json.dumps(configuration, indent=1))
    return str(path)


def refusal(binary, cell):
    """Why `check` refuses the cell's configuration, or None if it accepts it."""
    site = Site("site", cell.features)
    site.close()
    with tempfile.TemporaryDirectory(prefix="pairs-") as folder:
        command = [binary, "check", "-c", write_configuration(folder, own_address(), [site])]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    said = (done.stdout + done.stderr).strip()
    return next((line for line in said.splitlines() if line.startswith("error")), said) if done.returncode else None


class Proxy:
    def __init__(self, binary, folder, sites):
        self.folder = folder
        self.sites = sites
        self.address = own_address()
        self.process = Process([binary, "run", "-c", write_configuration(folder, self.address, sites)], f"{folder}/log")
        self.once = {}

    async def admin(self, method, path, content=None):
        body = json.dumps(content) if content is not None else ""
        target = f"/api/v1/{path}".rstrip("/")
        head = f"{method} {target} HTTP/1.1\r\nhost: localhost\r\nx-bellwether-admin: 1\r\ncontent-type: application/json"
        async with asyncio.timeout(TIMEOUT):
            reader, writer = await asyncio.open_unix_connection(f"{self.folder}/admin")
            writer.write(f"{head}\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
            buffer = bytearray()
            while not (message := take_message(buffer)):
                if not (data := await reader.read(1 << 20)):
                    raise ConnectionError(f"the proxy did not answer {method} {path}")
                buffer += data
            writer.close()
        first, _, answer = message
        if first[1] != "200":
            raise RuntimeError(f"{method} {path} got {first[1]}: {answer.decode()}")
        return json.loads(answer)

    def shared(self, method, path, content=None):
        """A request that is sent only once, however many cells wait for it."""
        if path not in self.once:
            self.once[path] = asyncio.ensure_future(self.admin(method, path, content))
        return self.once[path]

    async def wait_until_ready(self):
        deadline = time.monotonic() + TIMEOUT
        while self.process.alive() and time.monotonic() < deadline:
            try:
                if (await self.admin("GET", ""))["ready"]:
                    return
            except (FileNotFoundError, ConnectionError):
                pass
            await asyncio.sleep(0.2)
        raise RuntimeError(f"the proxy did not become ready:\n{self.process.said()}")

    async def breakers(self, route):
        return [breaker["id"] for breaker in (await self.shared("GET", "breakers"))["breakers"] if route in breaker["routes"]]

    async def reload(self):
        """Changes every route and cluster in a way that no client notices."""
        if "reload" not in self.once:
            defaults = {"route": {"timeout": "50s"}, "cluster": {"connect_timeout": "5s"}}
            write_configuration(self.folder, self.address, self.sites, defaults)
        answer = await self.shared("POST", "reload", {})
        if answer["outcome"] != "applied":
            raise RuntimeError(f"the reload was not applied: {answer}")

    async def read_status(self, zero):
        for at in STATUS_TIMES:
            await asyncio.sleep(zero + at - time.monotonic())
            overview = await self.admin("GET", "overview")
            listed = list(overview.get("problems", {}).values())
            red = [problem for problem in listed if problem["state"] in RED]
            # The worst problems come first, so all red ones are listed as long as another one is.
            if len(red) == len(listed) < overview["counts"]["problems"]:
                raise RuntimeError("the overview has no room for all problems, so BATCH has to be smaller")
            for site in self.sites:
                site.record.statuses.append(problems_of(site, red))


def problems_of(site, problems):
    clusters = {site.cluster_name(server.cluster): server.cluster for server in site.servers}
    found = []
    for problem in problems:
        if problem.get("route") == site.name or problem.get("cluster") in clusters:
            text = json.dumps(problem)
            title = problem["title"].replace(f"{site.name}-", "").replace(site.name, "the route")
            mentions = frozenset(short for name, short in clusters.items() if name in text)
            found.append(Problem(problem["cause"], title, clusters.get(problem.get("cluster")), mentions))
    return found


async def play(cell, site, proxy, clients):
    async def begin_fault():
        await asyncio.sleep(-clients.now())
        await cell.fault.begin(site, proxy)
        site.record.began = clients.now()

    try:
        await asyncio.gather(begin_fault(), clients.visitors(), *(feature.run(site, clients) for feature in cell.features))
    finally:
        clients.close()


async def keep_time(proxy, zero):
    """Raises `TooBusy` if this process or the proxy falls behind, which shows in a request that involves no server."""
    _, connection = await asyncio.get_running_loop().create_connection(Connection, *proxy.address)
    with contextlib.closing(connection.transport):
        while (before := time.monotonic()) < zero + DURATION:
            await asyncio.sleep(0.2)
            response = await connection.exchange(b"GET / HTTP/1.1\r\nhost: clock.test\r\n\r\n")
            if time.monotonic() - before - 0.2 > MAX_LATENESS:
                raise TooBusy
            if response is None:
                raise RuntimeError("the proxy has closed a connection that was in use")


async def run_batch(binary, cells, seed, folder):
    sites = [Site(f"site{number:02}", cell.features) for number, cell in enumerate(cells)]
    for site in sites:
        for server in site.servers:
            await server.start()
    proxy = Proxy(binary, folder, sites)
    records = {cell: site.record for cell, site in zip(cells, sites)}
    try:
        await proxy.wait_until_ready()
        zero = time.monotonic() + WARM_UP
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(keep_time(proxy, zero))
            tasks.create_task(proxy.read_status(zero))
            for cell, site in zip(cells, sites):
                tasks.create_task(play(cell, site, proxy, Clients(site, proxy.address, zero, f"{seed} {cell}")))
    except* TooBusy:
        records = {}
    except* Exception:
        print(f"the batch of {cells[0]} could not finish, and its proxy has logged this:\n{proxy.process.said()}", file=sys.stderr)
        raise
    finally:
        proxy.process.kill()
        for site in sites:
            site.close()
    return records


def run(binary, cells, seed):
    """The records of the cells, or none if the machine is too busy to run them on time."""
    job = pickle.dumps((binary, cells, seed))
    # Linux shares the cores among sessions first. In a common session, the batches would starve beside their own proxies.
    done = subprocess.run([sys.executable, __file__], input=job, stdout=subprocess.PIPE, start_new_session=True, check=True)
    return pickle.loads(done.stdout)


def batches(cells):
    groups = {}
    for cell in cells:
        groups.setdefault(cell.fault.is_process_wide and cell.fault_name, []).append(cell)
    for group in groups.values():
        # Neighbours share features, some of which are costly. Shuffling gives each proxy a similar load.
        random.Random(0).shuffle(group)
        count = -(-len(group) // BATCH)
        yield from (group[first::count] for first in range(count))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="pairs-") as temporary:
        result = asyncio.run(run_batch(*pickle.load(sys.stdin.buffer), temporary))
    pickle.dump(result, sys.stdout.buffer)
