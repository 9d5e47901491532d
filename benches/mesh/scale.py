#!/usr/bin/env python3
"""Measures one controller with many pods and simulated sidecars, and one real sidecar among them. Needs root.

    benches/mesh/scale.py target/release
    benches/mesh/scale.py target/release --view-cost 60

See benches/README.md.
"""

import argparse
import asyncio
import base64
import collections
import ipaddress
import json
import os
import random
import resource
import ssl
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "common")]

import namespaces
import traffic
from api_server import ApiServer, Json
from process import Process

REPLICAS, FOLLOWED, PORT = 10, 10, 8443
#: Seconds between two queries of the traffic view.
REFRESH = 3


def service_name(number: int) -> tuple[str, str]:
    return f"team-{number // 20}", f"service-{number}"


class Cluster:
    """Services of ten pods. Every tenth has a route, and all sidecars follow the first."""

    def __init__(self, services: int) -> None:
        self.api, self.made = ApiServer(), 0
        self.endpoints: list[list[Json]] = [[] for _ in range(services)]
        for number in range(services):
            namespace, name = service_name(number)
            self.api.put("namespaces", "", namespace, {})
            address = str(ipaddress.ip_address("10.96.0.1") + number)
            spec = {"clusterIP": address, "clusterIPs": [address], "selector": {"app": name},
                    "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}
            self.api.put("services", namespace, name, {"spec": spec})
            if number % 10 == 0:
                rule = {"backendRefs": [{"name": name, "port": 80}], "timeouts": {"request": "5s"}}
                route = {"parentRefs": [{"group": "", "kind": "Service", "name": name}], "rules": [rule]}
                self.api.put("httproutes", namespace, name, {"spec": route})
            self.replace(number, REPLICAS)

    def replace(self, service: int, count: int = 1) -> str:
        """Puts new pods in the place of the oldest endpoints. Returns the last address."""
        namespace, name = service_name(service)
        for _ in range(count):
            self.made += 1
            pod, uid, address = f"{name}-6d4b75cb6d-{self.made:05}", str(uuid.uuid4()), str(ipaddress.ip_address("10.244.1.0") + self.made)
            node = f"ip-10-0-{self.made % 300}-17.compute.internal"
            # About 11 KB, as a real pod with a sidecar has.
            env = [{"name": f"SETTING_{number}", "value": "x" * 70} for number in range(50)]
            labels = {"app": name, "bellwether/mesh": "true", "pod-template-hash": "6d4b75cb6d", "version": "v1"}
            self.api.put("pods", namespace, pod, {
                "metadata": {"uid": uid, "labels": labels, "annotations": {"bellwether/injected": "0.6.0"}},
                "spec": {"serviceAccountName": name, "nodeName": node,
                         "containers": [{"name": "app", "env": env, "ports": [{"name": "http", "containerPort": 8080}]}],
                         "initContainers": [{"name": "bellwether-capture"},
                                            {"name": "bellwether", "env": env, "ports": [{"containerPort": 9901}]}]},
                "status": {"phase": "Running", "podIPs": [{"ip": address}], "conditions": [{"type": "Ready", "status": "True"}]}})
            self.endpoints[service].append({"addresses": [address], "conditions": {"ready": True}, "nodeName": node, "zone": "eu-west-1a",
                                            "targetRef": {"kind": "Pod", "namespace": namespace, "name": pod, "uid": uid}})
        self.api.put("endpointslices", namespace, f"{name}-x7k2p", {
            "metadata": {"labels": {"kubernetes.io/service-name": name}}, "addressType": "IPv4",
            "ports": [{"name": "http", "port": 8080}], "endpoints": self.endpoints[service][-REPLICAS:]})
        return address


class Sidecars:
    """They poll as real ones do, and only look for one endpoint in the answers."""

    def __init__(self, authority: str, request: str) -> None:
        self.tls, self.request = ssl.create_default_context(cadata=authority), request
        self.started = 0
        self.awaited = b"none"
        self.arrivals: dict[str, float] = {}

    async def run(self, token: str, followed: list[str], report: Json | None) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", PORT, ssl=self.tls, server_hostname="bellwether-gateway")
        calls = [{"peer": peer, "port": 8080, "requests": 60} for peer in followed]
        poll: Json = {"request": self.request, "directory": 0, "followed": followed, "wait_seconds": 10, "report": {"calls": calls}}
        poll["report"] |= {"version": "0.6.0", "traffic": report}
        proof = f"Bearer {token}"
        while True:
            text = json.dumps(poll)
            writer.write(f"POST /v1/mesh HTTP/1.1\r\nhost: a\r\nauthorization: {proof}\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode())
            head = await reader.readuntil(b"\r\n\r\n")
            if b" 200 " not in head:
                raise RuntimeError(f"a poll has failed: {head + await reader.read(500)!r}")
            first = await reader.readline()
            answer, left = json.loads(first), int(head.split(b"content-length: ")[1].split()[0]) - len(first)
            while left:
                left -= len(lines := await reader.readexactly(min(left, 1 << 18)))
                if self.awaited in lines:
                    self.arrivals.setdefault(token, time.monotonic())
            poll |= {"directory": answer["directory"], "signer": answer["signer"], "request": None}
            if answer["own"]:
                poll["own"] = answer["own"][0]
            if answer["issued"]:
                proof, poll["report"]["roots"] = f"Ticket {answer['issued']['ticket']}", answer["roots"][0]
                self.started += 1


def mebibytes(process: Process, key: str) -> float:
    fields = dict(line.split(":") for line in Path(f"/proc/{process.pid}/status").read_text().splitlines())
    return int(fields[key].split()[0]) / 1024


def cpu_seconds(process: Process) -> float:
    user, system = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def memory(process: Process) -> str:
    now, most, own = (mebibytes(process, key) for key in ["VmRSS", "VmHWM", "RssAnon"])
    return f"{now:.1f} MiB resident, {own:.1f} of them its own; at most {most:.1f}"


async def output(*command: str) -> bytes:
    process = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    return (await process.communicate())[0]


async def wait_for(url: str, process: Process, inside: list[str], text: str = "") -> None:
    while not (body := await output(*inside, "curl", "-skf", url)) or text.encode() not in body:
        if not process.alive():
            raise RuntimeError(process.said())
        await asyncio.sleep(0.05)


async def real_sidecar(binary: str, folder: Path, authority: str, token: str) -> tuple[Process, list[str]]:
    """It calls ten Services, whose pods refuse the connections."""
    pod = namespaces.Namespace(folder / "pod.log")
    for command in [f"link add node type veth peer eth0 netns {pod.pid}", "address add 10.244.0.1/24 dev node", "link set node up",
                    "route add local 10.244.0.0/16 dev lo table main"]:
        namespaces.run("ip", *command.split())
    for command in ["address add 10.244.0.2/24 dev eth0", "link set eth0 up", "route add default via 10.244.0.1"]:
        namespaces.run(*pod.inside, "ip", *command.split())
    namespaces.run(*pod.inside, binary, "capture", "install", "--inbound", "15006", "--outbound", "15001", "--except-user", "0")
    (folder / "token").write_text(token)
    variables = {"MESH_CONTROLLER": f"10.244.0.1:{PORT}", "MESH_AUTHORITY": authority, "MESH_TOKEN": folder / "token", "PROBES": "",
                 "WORKLOAD": "/".join(service_name(0))}
    environment = ["env", *(f"BELLWETHER_{key}={value}" for key, value in variables.items())]
    sidecar = Process([*pod.inside, *environment, binary, "run", "-c", f"{folder}/sidecar/bellwether.yaml"], folder / "sidecar.log")
    await wait_for("http://127.0.0.1:9901/readyz", sidecar, pod.inside)
    await output(*pod.inside, "setpriv", "--reuid=1000", "curl", "--parallel", "--parallel-immediate", f"http://10.96.0.[1-{FOLLOWED}]/")
    await wait_for("http://127.0.0.1:9901/metrics", sidecar, pod.inside, f"service-{FOLLOWED - 1}.")
    return sidecar, pod.inside


async def steady_cost(controller: Process, options: argparse.Namespace) -> Json:
    """The controller's share of a core and its greatest resident memory. With reports, somebody also watches the whole view."""
    began, used, most, view = time.monotonic(), cpu_seconds(controller), 0.0, b""
    while time.monotonic() < began + options.view_cost:
        if options.rows:
            view = await output("curl", "-skf", "-H", "x-bellwether-token: viewer", f"https://127.0.0.1:{PORT}/v1/mesh/edges?history=")
        most = max(most, mebibytes(controller, "VmRSS"))
        await asyncio.sleep(REFRESH)
    cost = {"cores": (cpu_seconds(controller) - used) / (time.monotonic() - began), "memory": most}
    if options.rows:
        calls = json.loads(view)["traffic"]["calls"]
        if sum(call["requests_per_second"] for call in calls) < 100 * options.rows * options.sidecars:
            raise RuntimeError("the view lacks calls that the sidecars have reported")
        if not json.loads(view)["traffic"]["history"]:
            raise RuntimeError("the view has no history")
        print(f"the view has {len(calls)} rows in {len(view) / 2**20:.1f} MiB of JSON")
    return cost


def compare_view_cost(command: list[str]) -> None:
    """Each run has a new controller, because one that has had reports would keep their memory."""
    costs = []
    for name, more in [("without reports", ["--rows", "0"]), ("with reports and a viewer", [])]:
        with tempfile.NamedTemporaryFile() as result:
            if status := subprocess.call([*command, *more, "--changes", "0", "--result", result.name]):
                sys.exit(status)
            costs.append(cost := json.load(result))
        print(f"{name}: {cost['memory']:.1f} MiB and {cost['cores']:.3f} cores\n", flush=True)
    before, after = costs
    print(f"the view costs {after['memory'] - before['memory']:.1f} MiB and {after['cores'] - before['cores']:.3f} cores more")


async def measure(options: argparse.Namespace, folder: Path) -> None:
    services, rng = options.pods // REPLICAS, random.Random(1)
    cluster = Cluster(services)
    cluster.api.write_kubeconfig(folder / "kubeconfig")
    command = [f"{options.programs}/bellwether-gateway", "control", "--mesh", "--address", "10.244.0.1"]
    controller = Process(["env", f"KUBECONFIG={folder}/kubeconfig", *command], folder / "controller.log")
    began = time.monotonic()
    await wait_for(f"https://127.0.0.1:{PORT}/readyz", controller, [])
    print(f"{options.pods} pods: the controller is ready after {time.monotonic() - began:.1f} s", flush=True)
    authority = base64.b64decode(json.loads(cluster.api.objects["secrets"]["system", "bellwether-gateway"][1])["data"]["ca.crt"]).decode()
    own, *tokens = ["/".join(name) for name in cluster.api.objects["pods"]]
    sidecar, inside = await real_sidecar(f"{options.programs}/bellwether", folder, authority, own)
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{folder}/key"]
    sidecars = Sidecars(authority, (await output("openssl", "req", "-new", *key, "-subj", "/O=any")).decode())

    async def churn() -> None:
        while True:
            cluster.replace(rng.randrange(1, services))
            await asyncio.sleep(0.2)

    delays: dict[str, list[float]] = collections.defaultdict(list)
    async with asyncio.TaskGroup() as group:
        began, tasks = time.monotonic(), [group.create_task(churn())]
        for token in rng.sample(tokens, options.sidecars):
            followed = ["/".join(service_name(number)) for number in [0, *rng.sample(range(1, services), FOLLOWED - 1)]]
            # The pods of a workload call the same Services.
            others = random.Random(token.rpartition("-")[0]).sample(range(1, services), max(options.rows - 1, 0))
            report = traffic.report(["/".join(service_name(number)) for number in [0, *others]]) if options.rows else None
            tasks.append(group.create_task(sidecars.run(token, followed, report)))
        while sidecars.started < options.sidecars:
            await asyncio.sleep(0.1)
        print(f"{options.sidecars} sidecars that start at once have certificate and directory after {time.monotonic() - began:.1f} s")
        if options.result:
            options.result.write_text(json.dumps(await steady_cost(controller, options)))
        for _ in range(options.changes):
            await asyncio.sleep(2)
            began, address = time.monotonic(), cluster.replace(0)
            sidecars.awaited, sidecars.arrivals = f'"addresses":["{address}"]'.encode(), {}
            await wait_for("http://127.0.0.1:9901/metrics", sidecar, inside, f"{address}:")
            delays["the metrics of the real sidecar"].append(time.monotonic() - began)
            while len(sidecars.arrivals) < options.sidecars:
                await asyncio.sleep(0.05)
            delays[f"the last of {options.sidecars} callers"].append(max(sidecars.arrivals.values()) - began)
        for whom, times in delays.items():
            print(f"a new endpoint reaches {whom} in {statistics.median(times):.2f} s; at most {max(times):.2f} s")
        print(f"controller: {memory(controller)}\nsidecar: {memory(sidecar)}\nTokenReviews: {cluster.api.reviews}")
        print(f"files of the sidecar: {sum(file.stat().st_size for file in (folder / 'sidecar').rglob('*')) / 2**20:.1f} MiB")
        for task in tasks:
            task.cancel()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=os.path.abspath, help="folder with bellwether and bellwether-gateway")
    parser.add_argument("--pods", type=int, default=10_000)
    parser.add_argument("--sidecars", type=int, default=1_000)
    parser.add_argument("--changes", type=int, default=20, help="of the Service that all follow")
    parser.add_argument("--rows", type=int, default=FOLLOWED, help="Services in the traffic report of each sidecar; 0 for no reports")
    parser.add_argument("--view-cost", type=int, default=0, metavar="SECONDS", help="compare the controller without and with reports for so long")
    parser.add_argument("--result", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not max(options.sidecars, REPLICAS * FOLLOWED) < options.pods <= 50_000:
        parser.error("--pods must be above 100 and above --sidecars, and at most 50000")
    if not 0 <= options.rows <= min(64, options.pods // REPLICAS):
        parser.error("--rows must be from 0 to 64, and at most a tenth of --pods")
    if not options.inside:
        os.environ["PATH"] += ":/usr/sbin"
        if os.geteuid() != 0 or not (isolated := namespaces.isolation()):
            sys.exit("scale: this needs root and network namespaces")
        command = [*isolated, sys.executable, __file__, *sys.argv[1:], "--inside"]
        if options.view_cost > 0:
            compare_view_cost(command)
            return
        sys.exit(subprocess.call(command))
    namespaces.run("ip", "link", "set", "lo", "up")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with tempfile.TemporaryDirectory(prefix="bellwether-scale-") as folder:
        try:
            asyncio.run(asyncio.wait_for(measure(options, Path(folder)), 60 + options.pods / 50 + 5 * options.changes + options.view_cost))
        except (TimeoutError, ExceptionGroup) as error:
            sys.exit("\n".join([f"scale: {error!r}", *(log.read_text()[-3000:] for log in Path(folder).glob("*.log"))]))


if __name__ == "__main__":
    main()
