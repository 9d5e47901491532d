#!/usr/bin/env python3
"""Lists the functions of this project that every plain GET executes, and counts them.

    cargo build && python3 benches/compare/path.py target/debug/bellwether

Callgrind records the executed addresses, and the line tables of the binary lead from them to the sources, so inlined functions
count too. The functions of at least `--lines` lines are listed: shorter ones are mostly accessors, which a reader does not open.
"""

import argparse
import collections
import dataclasses
import functools
import pathlib
import re
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "common")]

import load
import measure
import peers
import tools

REQUESTS = 300
FUNCTION = re.compile(r"( *)(?:pub\S* |const |async )*fn (\w+)")


@dataclasses.dataclass(frozen=True, order=True)
class Function:
    file: pathlib.Path
    first: int
    lines: int
    name: str


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=pathlib.Path, help="a build with line tables")
    parser.add_argument("--sources", type=pathlib.Path, default=HERE.parent.parent, help="where it was built")
    parser.add_argument("--lines", type=int, default=20, help="least length of the functions that are listed (20)")
    arguments = parser.parse_args()
    binary, root = arguments.binary.resolve(), arguments.sources.resolve()
    tools.ensure(("nginx", "h2load", "openssl", "taskset", "valgrind"))
    with tempfile.TemporaryDirectory(prefix="bellwether-path-") as directory:
        passed = functions_at(executed(binary, pathlib.Path(directory)), binary, root)
    if not passed:
        sys.exit(f"path: {binary} has no line tables for {root}; use a debug build, or name its --sources")
    for function in sorted(passed):
        if function.lines >= arguments.lines:
            print(f"{function.lines:4} {function.file.relative_to(root)}:{function.first} {function.name}")
    for least in sorted({1, 10, 15, 20, 30, arguments.lines}):
        long = [function for function in passed if function.lines >= least]
        files, lines = {function.file for function in long}, sum(function.lines for function in long)
        print(f"at least {least:2} lines: {len(long)} functions in {len(files)} files, {lines} lines together")


def executed(binary: pathlib.Path, directory: pathlib.Path) -> set[int]:
    """Addresses in the binary that ran at least once for each request."""
    upstream = peers.Upstream(tools.find("nginx"), directory, "0")
    certificate = peers.certificate(tools.find("openssl"), directory)
    peer = peers.Bellwether(str(binary), directory, certificate, upstream.endpoints)
    try:
        peer.start("0", prefix=measure.callgrind(["--dump-instr=yes", "--compress-pos=no"], peer.directory))
        # The first load opens connections and fills caches.
        for _ in range(2):
            load.Generator("0", directory).h2load(peer.ports.http, load.Traffic(connections=1), REQUESTS)
            measure.instructions_since_last(peer.process.pid, peer.directory)
        maps = pathlib.Path(f"/proc/{peer.process.pid}/maps").read_text().splitlines()
        base = next(int(line.split("-")[0], 16) for line in maps if line.endswith(str(binary)))
        counts = counts_in((peer.directory / f"callgrind.{peer.process.pid}.2").read_text(), binary, base)
    finally:
        peer.stop()
        upstream.stop()
    return {address for address, count in counts.items() if count >= REQUESTS}


def counts_in(dump: str, binary: pathlib.Path, base: int) -> collections.Counter[int]:
    """Executions of each address. Callgrind writes absolute addresses for an object that it could not read (`???`)."""
    counts: collections.Counter[int] = collections.Counter()
    objects: dict[str, str] = {}
    offset, previous = None, ""
    for line in dump.splitlines():
        if named := re.match(r"(c?)ob=\((\d+)\) ?(.*)", line):
            name = objects.setdefault(named[2], named[3])
            if not named[1]:
                offset = {str(binary): 0, "???": base}.get(name)
        # The line after `calls=` has the cost of the callee.
        elif line.startswith("0x") and offset is not None and not previous.startswith("calls="):
            words = line.split()
            counts[int(words[0], 16) - offset] += int(words[-1])
        previous = line
    return counts


def functions_at(addresses: set[int], binary: pathlib.Path, root: pathlib.Path) -> set[Function]:
    command = ["addr2line", "--inlines", "--exe", str(binary)]
    places = subprocess.run(command, input="\n".join(map(hex, addresses)), capture_output=True, text=True, check=True)
    return {
        function
        for file, line in set(re.findall(rf"^({re.escape(str(root))}/\S+\.rs):(\d+)", places.stdout, re.MULTILINE))
        for function in functions_in(pathlib.Path(file))
        if function.first <= int(line) < function.first + function.lines
    }


@functools.cache
def functions_in(file: pathlib.Path) -> list[Function]:
    """Functions with a body, as rustfmt writes them."""
    lines, found = file.read_text().splitlines(), []
    for at, line in enumerate(lines):
        if (begin := FUNCTION.match(line)) and not line.endswith(";"):
            end = at if line.endswith("}") else lines.index(begin[1] + "}", at)
            found.append(Function(file, at + 1, end - at + 1, begin[2]))
    return found


if __name__ == "__main__":
    try:
        main()
    except (tools.Missing, RuntimeError) as problem:
        sys.exit(f"path: {problem}")
