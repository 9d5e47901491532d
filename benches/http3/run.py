#!/usr/bin/env python3
"""Measures HTTP/3: its cost beside HAProxy and nginx, and what clients notice of reloads, replacements, new ports and lost packets.

    python3 benches/http3/run.py --binary PATH
    python3 benches/http3/run.py --binary PATH --only changes,migration

Exits with 1 if a request to Bellwether fails. See benches/README.md for the method.
"""

import argparse
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "common"), str(HERE.parent / "compare")]

import debian
import load
import namespaces
import parts
import peers
import servers
import tools

PEERS = HERE.parent.parent / os.environ.get("CARGO_TARGET_DIR", "target") / "http3-peers"
PROGRAMS = ("nginx", "openssl", "taskset", "unshare", "setpriv", "ip", "nft")
#: The parts that have no columns for the peers.
ONLY_OURS = {"changes", "migration"}


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=pathlib.Path, help="the Bellwether to measure; without it the peers alone, to check the bench")
    parser.add_argument("--only", type=lambda text: text.split(","), default=list(parts.ALL), help=f"parts, of: {','.join(parts.ALL)}")
    parser.add_argument("--alone", action="store_true", help="without other proxies")
    parser.add_argument("--rounds", type=int, default=9, help="turns of every proxy in the rows on CPU time (9)")
    parser.add_argument("--keep", action="store_true", help="keep configurations and logs, as after a failure")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if unknown := set(arguments.only) - set(parts.ALL):
        parser.error(f"no part {', '.join(sorted(unknown))}; there are {', '.join(parts.ALL)}")
    if arguments.binary and not (arguments.binary.is_file() and os.access(arguments.binary, os.X_OK)):
        parser.error(f"{arguments.binary} is not an executable file")
    if arguments.rounds < 3:
        parser.error("--rounds must be at least 3")
    arguments.alone |= set(arguments.only) <= ONLY_OURS
    if arguments.alone and not arguments.binary:
        parser.error("there is nothing to measure without --binary")
    return arguments


def enter_namespaces(arguments: argparse.Namespace) -> None:
    """Fetches what is missing while there is a network, and starts again without one."""
    tools.ensure(PROGRAMS)
    if not tools.find("gtlsclient"):
        raise tools.Missing("gtlsclient not found; install with: apt-get install ngtcp2-client")
    if not arguments.alone:
        debian.unpacked(PEERS)
    if not (isolation := namespaces.isolation()):
        raise tools.Missing("this machine allows no namespaces; try as root")
    os.execvp(isolation[0], [*isolation, sys.executable, *sys.argv, "--inside"])


def measure(arguments: argparse.Namespace, folder: pathlib.Path) -> bool:
    """Prints the table, and returns whether all of Bellwether's requests succeeded."""
    # With the loopback's own limit, nginx would find out that it can send packets of 64 KiB.
    namespaces.run("ip", "link", "set", "lo", "up", "mtu", "1500")
    load.raise_open_files()
    # A proxy without privileges reads its executable and its key here.
    os.umask(0o022)
    folder.chmod(0o755)
    certificate = peers.certificate("openssl", folder)
    os.chmod(f"{certificate}.key", 0o644)
    kinds: dict[str, tuple[type[servers.Proxy], pathlib.Path]] = {}
    if arguments.binary:
        kinds[parts.OURS] = (servers.Bellwether, pathlib.Path(shutil.copy(arguments.binary, folder / "bellwether")))
    if not arguments.alone:
        binaries = debian.unpacked(PEERS)
        for name, kind in (("HAProxy", servers.HAProxy), ("nginx", servers.Nginx)):
            binary = binaries[name.lower()]
            kinds[f"{name} {tools.version(binary, ['-v'])}"] = (kind, binary)
    cores = [str(core) for core in sorted(os.sched_getaffinity(0))]
    machine, started = tools.machine(), time.monotonic()
    endpoint = servers.Endpoint(tools.find("nginx"), folder / "endpoint", cores[-1])
    bench = parts.Bench(folder, certificate, endpoint, kinds, arguments.rounds, cores[0], cores[-1])
    rows: list[parts.Row] = []
    try:
        for name in arguments.only:
            if arguments.binary or name not in ONLY_OURS:
                tools.note(f"{time.monotonic() - started:3.0f} s: {name}")
                rows += parts.ALL[name](bench)
    finally:
        endpoint.stop()
        print(f"| measured | goal | {' | '.join(kinds)} |\n|---|---|{'---|' * len(kinds)}")
        for row in rows:
            print(f"| {row.title} | {row.goal} | {' | '.join(row.cells.get(name, '') for name in kinds)} |")
    print("\n{processor}, {cpus} CPUs, Linux {kernel}, load {load_at_start} at the start;".format(**machine), end=" ")
    print(f"{time.monotonic() - started:.0f} s.")
    return not any(row.has_failures for row in rows)


def main() -> int:
    arguments = parse()
    os.environ["PATH"] += ":/usr/sbin"
    if not arguments.inside:
        enter_namespaces(arguments)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    folder, has_passed = pathlib.Path(tempfile.mkdtemp(prefix="bellwether-http3-")), False
    try:
        has_passed = measure(arguments, folder)
    finally:
        if has_passed and not arguments.keep:
            shutil.rmtree(folder)
        else:
            tools.note(f"configurations and logs are in {folder}")
    return 0 if has_passed else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("http3: interrupted")
    except (tools.Missing, RuntimeError, OSError, subprocess.SubprocessError) as problem:
        sys.exit(f"http3: {problem}")
