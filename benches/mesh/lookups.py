#!/usr/bin/env python3
"""Measures what a sidecar with an egress policy adds to a DNS lookup, in time and in queries. Needs root.

    benches/mesh/lookups.py --binary target/release/bellwether
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "common"), str(HERE.parent / "compare")]

import namespaces
import pairs
import tools
from process import Process

NAME, ADDRESS = "api.pay.example", "198.51.100.1"
LOOKUPS = 200
#: Runs in a pod as the application. It prints the microseconds of each lookup, and pauses so that each one finds the sidecar idle.
CLIENT = f"""
import socket, sys, time
for _ in range({LOOKUPS}):
    began = time.perf_counter()
    address = socket.getaddrinfo("{NAME}", {pairs.PORTS["tcp"]}, type=socket.SOCK_STREAM)[0][4]
    print((time.perf_counter() - began) * 1e6)
    if sys.argv[1] == "call":
        with socket.create_connection(address) as connection:
            connection.sendall(b"GET / HTTP/1.0\\r\\nhost: {NAME}\\r\\n\\r\\n")
            assert b" 200 " in connection.recv(100)
    time.sleep(0.006)
"""


class WithPolicy(pairs.Mesh):
    def start(self, bellwether: str, executable: str, core: str) -> None:
        """Only the caller is meshed, so that the other pod can be the outside host."""
        pod, file = self.pods["caller"], self.folder / "caller.yaml"
        namespaces.run(*pod.inside, bellwether, "capture", "install", "--inbound", "15006", "--outbound", "15001", "--except-user", "0")
        command = self.command(executable, "caller", file)
        file.write_text(file.read_text().replace("mode: strict", f"mode: strict, egress: [{{ name: shop, allow: [{NAME}] }}]"))
        self.sidecars.append(Process([*pod.inside, *command], file.with_suffix(".log"), core))
        namespaces.run(*pod.inside, executable, "wait", "--timeout", "30s")


def serve_names(pair: pairs.Direct, log: Path) -> None:
    server = pair.pods["server"]
    namespaces.run(*server.inside, "ip", "address", "add", ADDRESS, "dev", "eth0")
    options = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--local=/#/", "--log-queries"]
    Process([*server.inside, "dnsmasq", *options, f"--host-record={NAME},{ADDRESS}"], log)
    while "started" not in log.read_text():
        time.sleep(0.05)


def turn(pair: pairs.Direct, work: str) -> list[float]:
    command = [*pair.pods["caller"].inside, *pairs.AS_APPLICATION, "/usr/bin/python3", "-c", CLIENT, work]
    return list(map(float, subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=120, check=True).stdout.split()))


def compare(options: argparse.Namespace, folder: Path) -> None:
    machine = tools.machine()
    folder.chmod(0o777)
    pairs.prepare(folder)
    (folder / "resolv.conf").write_text(f"nameserver {pairs.SERVER}\nsearch shop.svc.cluster.local svc.cluster.local cluster.local\noptions ndots:5\n")
    namespaces.run("mount", "--bind", str(folder / "resolv.conf"), "/etc/resolv.conf")
    namespaces.run("mount", "-t", "tmpfs", "tmpfs", "/dev/shm")
    cores = f"0-{(os.cpu_count() or 1) - 1}"
    direct, meshed = pairs.Direct(folder, cores), WithPolicy(folder, cores)
    meshed.start(options.binary, options.binary, cores)
    times: dict[pairs.Direct, list[float]] = {direct: [], meshed: []}
    for pair in times:
        serve_names(pair, folder / f"{pair.name}.dns")
    for _ in range(options.rounds):
        for pair, measured in times.items():
            measured += turn(pair, "resolve")
    print(f"{machine['processor']}, Linux {machine['kernel']}, load {machine['load_at_start']} at the start, {options.rounds} rounds\n")
    print("| pod | median | 90th percentile | queries per lookup |\n|---|---:|---:|---:|")
    for pair, measured in times.items():
        lookups = len(measured) + len(turn(pair, "call"))
        queries = (folder / f"{pair.name}.dns").read_text().count("query[")
        print(f"| {pair.name} | {statistics.median(measured):.0f} µs | {statistics.quantiles(measured, n=10)[8]:.0f} µs | {queries / lookups:.2f} |")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=os.path.abspath, help="the Bellwether to measure; without it a release is built")
    parser.add_argument("--rounds", type=int, default=8, help=f"turns of {LOOKUPS} lookups for each pod (8)")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        with tempfile.TemporaryDirectory(prefix="bellwether-lookups-") as folder:
            compare(options, Path(folder))
        return 0
    os.environ["PATH"] += ":/usr/sbin"
    tools.ensure(["dnsmasq", "nginx", "nghttpd", "openssl", "ip", "unshare", "nsenter", "setpriv", "taskset"])
    if os.geteuid() != 0 or not (isolated := namespaces.isolation()):
        raise tools.Missing("this needs root and network namespaces")
    return subprocess.call([*isolated, sys.executable, __file__, *sys.argv[1:], "--inside", "--binary", options.binary or tools.build(pairs.ROOT)])


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (tools.Missing, RuntimeError, subprocess.SubprocessError) as problem:
        sys.exit(f"lookups: {problem}")
