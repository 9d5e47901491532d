#!/usr/bin/env python3
"""Measures the response times that clients see in front of servers with few workers, beside HAProxy, Envoy and one ideal queue.

    benches/latency/run.py --binary target/release/bellwether
    benches/latency/run.py --binary PATH --rows many-80,mesh --seconds 120 --seed 2
    benches/latency/run.py --binary PATH --rows light --contenders least_loaded,sidecars

See benches/README.md.
"""

import argparse
import collections
import contextlib
import json
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), *(str(HERE.parent / name) for name in ["common", "overload", "chaos", "."])]

from overload.run import names, positive

import namespaces
import tools
from cell import Json
from contenders import Programs
from rows import CONTENDERS, IDEAL, LABELS, PEERS, ROWS, WITH_SIDECARS, ideal_times, schedule

#: Each contender starts this many seconds after the one before, so that the copies of a request do not compete for a CPU.
STAGGER = 0.2
#: A result is distorted if 1 % of its requests were sent later than this many milliseconds.
MOST_LATE = 10


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--binary", type=os.path.abspath, help="the Bellwether to measure; without it a release is built")
    add("--rows", type=names(ROWS), default=list(ROWS), help=", ".join(ROWS))
    add("--contenders", type=names(CONTENDERS), default=list(CONTENDERS), help=", ".join(CONTENDERS))
    add("--seconds", type=positive, default=45, help="how long each row is measured (45)")
    add("--warm-up", type=positive, default=10, help="seconds of the same traffic before that (10)")
    add("--seed", type=int, default=1)
    add("--keep", type=Path, metavar="FOLDER", help="keeps the configurations and logs there")
    add("--json", type=Path, default=Path("latency.json"), help="where the results go (latency.json)")
    return parser.parse_args()


def install(options: argparse.Namespace, folder: Path) -> Programs:
    used = {ROWS[name].server for name in options.rows} | {"haproxy"} & set(options.contenders)
    tools.ensure(["ip", "unshare", "nsenter", "setpriv", "openssl", *used])
    envoy = tools.envoy(tools.CACHE) if "envoy" in options.contenders else ""
    if envoy is None:
        raise tools.Missing("Envoy could not be installed; leave it out with --contenders")
    # Sidecars run as another user, who can read this copy. It also lets you rebuild the original during a run.
    binary = str(shutil.copy(options.binary or tools.build(HERE.parents[1]), folder / "bellwether"))
    return Programs(binary, "haproxy", envoy, has_protection=True, cluster_keys="")


def percentiles(times: list[float], failures: int = 0) -> dict[str, float]:
    """In milliseconds. A failed request counts as infinitely slow, so that failing cannot improve the result."""
    ranked = sorted(times) + [math.inf] * failures
    return {f"p{percent}": 1000 * ranked[len(ranked) * percent // 100] for percent in [50, 90, 99]}


def summarise(result: Json) -> Json:
    late = percentiles(result["late"])["p99"]
    return percentiles(result["times"], len(result["failures"])) | {
        "failures": collections.Counter(result["failures"]),
        "cpu": {side: 1e6 * seconds / len(result["late"]) for side, seconds in result["cpu"].items()},
        "late": late,
        "distorted": late > MOST_LATE,
    }


def tell(lab: subprocess.Popen[str], message: object) -> None:
    print(json.dumps(message), file=lab.stdin, flush=True)


def hear(lab: subprocess.Popen[str]) -> str:
    if not lab.stdout or not (line := lab.stdout.readline()):
        raise subprocess.SubprocessError("a contender failed; its error is printed above")
    return line


def measure(name: str, options: argparse.Namespace, programs: Programs, isolation: list[str], folder: Path) -> Json:
    """Runs all contenders of a row at the same time."""
    row = ROWS[name]
    plan = {"row": vars(row), "programs": vars(programs), "warm_up": options.warm_up, "seconds": options.seconds, "seed": options.seed}
    labs = {}
    with contextlib.ExitStack() as cleanup:
        if options.keep:
            cleanup.callback(shutil.copytree, folder, options.keep / name, dirs_exist_ok=True)
        for contender in dict.fromkeys(options.contenders):
            (folder / contender).mkdir(parents=True)
            command = [*isolation, sys.executable, str(HERE / "lab.py")]
            lab = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, start_new_session=True)
            labs[contender] = cleanup.enter_context(lab)
            cleanup.callback(lab.kill)
            tell(lab, plan | {"contender": contender, "folder": str(folder / contender)})
        for lab in labs.values():
            hear(lab)
        start = time.monotonic() + 1 + options.warm_up
        for number, lab in enumerate(labs.values()):
            tell(lab, start + number * STAGGER)
        results = {contender: summarise(json.loads(hear(lab))) for contender, lab in labs.items()}
    ideal = ideal_times(row, schedule(row, options.warm_up, options.seconds, options.seed))
    return {"row": vars(row), "requests": len(ideal), "results": results | {IDEAL: percentiles(ideal)}}


def table_lines(name: str, measured: Json) -> list[str]:
    results = measured["results"]
    best = min((results[peer]["p90"] for peer in PEERS if peer in results), default=math.inf)
    lines = []
    for contender, result in results.items():
        cells = [name, LABELS[contender], *(f"{result[key]:.{2 if result[key] < 20 else 0}f}" for key in ["p50", "p90", "p99"])]
        cells.append(f"{result['p90'] / best:.2f}" if best < math.inf else "-")
        if contender == IDEAL:
            cells += ["-", "-", "-"]
        else:
            cells.append(", ".join(f"{count} × {outcome}" for outcome, count in result["failures"].items()) or "0")
            cells.append(f"{result['cpu']['caller']:.0f}" + (f" + {result['cpu']['server']:.0f}" if contender in WITH_SIDECARS else ""))
            cells.append(f"{result['late']:.1f}" + (" DISTORTED" if result["distorted"] else ""))
        lines.append(f"| {' | '.join(cells)} |")
    return lines


def main() -> None:
    options = parse_options()
    os.environ["PATH"] += ":/usr/sbin"
    os.umask(0o022)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    report: Json = {"machine": tools.machine(), "seconds": options.seconds, "seed": options.seed, "rows": {}}
    with tempfile.TemporaryDirectory(prefix="bellwether-latency-") as temporary:
        folder = Path(temporary)
        folder.chmod(0o755)
        programs = install(options, folder)
        if not (isolation := namespaces.isolation()):
            raise tools.Missing("this needs root or unprivileged user namespaces")
        if os.geteuid() != 0 and any(ROWS[name].mesh for name in options.rows):
            raise tools.Missing("the row `mesh` needs root; leave it out with --rows")
        print("| row | contender | p50 ms | p90 ms | p99 ms | p90 ÷ best peer | failures | CPU µs, callers + sidecars | late ms |")
        print("|---|---|---:|---:|---:|---:|---:|---:|---:|", flush=True)
        for name in dict.fromkeys(options.rows):
            report["rows"][name] = measure(name, options, programs, isolation, folder / name)
            options.json.write_text(json.dumps(report, indent=1))
            print("\n".join(table_lines(name, report["rows"][name])), flush=True)


if __name__ == "__main__":
    try:
        main()
    except (tools.Missing, OSError, subprocess.SubprocessError) as problem:
        sys.exit(f"latency: {problem}")
    except KeyboardInterrupt:
        sys.exit(130)
