#!/usr/bin/env python3
"""What a change of routes costs under Gateway API, beside Traefik. Runs on the node of tests/kubernetes; see ../README.md."""

import argparse
import collections
import json
import re
import shutil
import socket
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/kubernetes"))

from control_plane import HOST, ROOT, Json, run, start, until
from gateway_lab import CLASS, SYSTEM, Lab, gateway, load, manifest, path_of, process_of, request, route

PORT = 8000
SAMPLES = 30
Figures = dict[str, str]


def mebibytes(process: int | str) -> str:
    [resident] = re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{process}/status").read_text())
    return f"{int(resident) / 1024:.0f}"


def in_parallel(work: Callable[[int], object], count: int) -> None:
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(count)))


class Bench:
    """Both implementations get the same Services, and routes of their own."""

    def __init__(self, lab: Lab, routes: int, secrets: int) -> None:
        self.lab = lab
        self.routes = routes
        port = lab.echo("app")

        def service(number: int) -> None:
            self.create(manifest("Service", f"default/app-{number}", spec={"ports": [{"port": 80}]}))
            lab.endpoints(f"default/app-{number}", {"": port})

        in_parallel(service, routes + SAMPLES)
        in_parallel(lambda number: self.create(manifest("Secret", f"default/other-{number}", stringData={"key": "x" * 4096})), secrets)
        # A second endpoint that refuses connections, as a pod does that has crashed and is still listed.
        run("ip address add 192.0.2.21/24 dev eth0")
        self.create(manifest("Service", "default/failing", spec={"ports": [{"port": 80}]}))
        lab.endpoints("default/failing", {"": port}, {"good": HOST, "crashed": "192.0.2.21"})

    def create(self, item: Json) -> None:
        self.lab.api.call("POST", path_of(item["kind"], "default/"), item)

    def measure(self, name: str, address: str, process: int | str) -> Figures:
        def numbered(number: int, backend: int) -> Json:
            return route(f"default/{name}-{number}", name, f"r{number}.test", f"app-{backend}")

        def status(number: int) -> int:
            return request(address, f"r{number}.test", port=PORT).status

        in_parallel(lambda number: self.create(numbered(number, number)), self.routes)
        until("all routes", lambda: status(self.routes - 1) == 200, 1800)
        until("all status", lambda: all(item.get("status") for item in self.lab.items("HTTPRoute")), 1800)

        times = []
        others: collections.Counter[int] = collections.Counter()
        for number in range(self.routes, self.routes + SAMPLES):
            time.sleep(0.5)
            self.create(numbered(number, number))
            began = time.monotonic()
            while (found := status(number)) != 200:
                others[found] += 1
                if time.monotonic() - began > 120:
                    raise RuntimeError(f"{name}: a new route does not serve: {others}")
                time.sleep(0.002)
            times.append((time.monotonic() - began) * 1000)

        with load(address, "r0.test", PORT) as changing:
            for number in range(SAMPLES):
                self.lab.apply(numbered(0, number))
                time.sleep(0.3)

        self.create(route(f"default/{name}-failing", name, "failing.test", "failing"))
        until("the last route", lambda: request(address, "failing.test", port=PORT).status != 404)
        failed = sum(request(address, "failing.test", port=PORT).status != 200 for _ in range(200))
        return {
            "new route to its first 200, median, ms": f"{statistics.median(times):.0f}",
            "the same, slowest, ms": f"{max(times):.0f}",
            "responses other than 404 and 200 meanwhile": str(others.total() - others[404]),
            "failed requests while a route changes": f"{changing.total() - changing[200]} of {changing.total()}",
            "failed requests with one of two endpoints down": f"{failed} of 200",
            "memory of the proxy, MiB": mebibytes(process),
        }

    def listen(self, name: str, class_name: str) -> None:
        self.lab.apply(gateway(f"default/{name}", {"name": "http", "protocol": "HTTP", "port": PORT}, gatewayClassName=class_name))

    def bellwether(self) -> Figures:
        self.lab.install("--set replicas=1")
        self.listen("bellwether", CLASS)
        self.lab.address("default/bellwether", PORT)
        [pod] = self.lab.pods("default/bellwether")
        figures = self.measure("bellwether", pod["status"]["podIP"], process_of(pod))
        figures["memory of a separate controller, MiB"] = mebibytes(process_of(self.lab.items("Pod", SYSTEM)[0]))
        run(f"helm uninstall bellwether-gateway -n {SYSTEM} --wait")
        self.lab.delete("Gateway", "default/bellwether")
        self.lab.delete("HTTPRoute", "default/")
        return figures

    def traefik(self, program: str) -> Figures:
        """Without its default pause of two seconds between changes."""
        self.lab.apply(manifest("GatewayClass", "traefik", spec={"controllerName": "traefik.io/gateway-controller"}))
        self.listen("traefik", "traefik")
        process = start("traefik", f"""{program} --entrypoints.web.address={HOST}:{PORT} --providers.kubernetesgateway
            --providers.providersthrottleduration=0s --global.checknewversion=false --global.sendanonymoususage=false""")
        until("Traefik", lambda: socket.create_connection((HOST, PORT), 1).close() is None)
        return self.measure("traefik", HOST, process.pid)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--controller", type=Path, default=ROOT / "target/release/bellwether-gateway")
    parser.add_argument("--traefik", type=Path, default=shutil.which("traefik"), help="left out if there is none")
    parser.add_argument("--routes", type=int, default=3000, help="each with a Service of its own")
    parser.add_argument("--secrets", type=int, default=10000, help="that nothing refers to")
    parser.add_argument("--output", type=Path, default=Path("gateway.json"))
    options = parser.parse_args()
    output = options.output.resolve()
    traefik = options.traefik and str(options.traefik.resolve())
    bench = Bench(Lab(options.controller.resolve()), max(options.routes, SAMPLES), options.secrets)
    columns = {"Bellwether": bench.bellwether()}
    if traefik:
        columns["Traefik"] = bench.traefik(traefik)
    output.write_text(json.dumps(columns, indent=1))
    print(f"| {bench.routes} routes | {' | '.join(columns)} |\n|---|{'---:|' * len(columns)}")
    for row in columns["Bellwether"]:
        print(f"| {row} | {' | '.join(figures.get(row, '') for figures in columns.values())} |")


if __name__ == "__main__":
    main()
