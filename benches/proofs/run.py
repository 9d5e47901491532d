#!/usr/bin/env python3
"""Proofs on real systems: each claim about leaders is tried with the feature and without it, and judged.

    python3 benches/proofs/run.py                             # builds; everything; 30 minutes
    python3 benches/proofs/run.py --quick                     # etcd and a small register, 3 minutes
    python3 benches/proofs/run.py --claims strong --seconds 600 --seed 7 --keep

Clients write down what they asked and what they were told; the systems say what they have applied; `tests/checkers/` judges
both. A claim is shown when the treatment has no anomaly and the control, which lacks the feature and nothing else, has some.
Exits with 1 if one is not. See benches/README.md for how to read the table.
"""

import argparse
import dataclasses
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parent.parent
sys.path[:0] = [str(HERE), str(HERE.parent / "common")]

import namespaces
import tools


@dataclasses.dataclass
class Claim:
    title: str
    system: str
    #: What is compared with what, in the table.
    control: str
    #: A module of this folder; its `run` gets the lab and these arguments.
    module: str
    treated: tuple
    untreated: tuple
    #: Who judges the history of the treatment, and of the control.
    judges: tuple = ("loss",)
    control_judges: tuple = ()
    #: How long clients work.
    seconds: float = 40.0
    quick: float = 0.0
    programs: tuple = ("etcd", "etcdctl")


def election(registry: str, system: str, mistake: str, control: str, programs: tuple[str, ...], quick: float = 0.0) -> Claim:
    return Claim(
        "at most one elected service acts, epochs grow, and only writes under way fail",
        f"3 services with a proxy each, {system}, RATE writes/s",
        control,
        "elected",
        (registry,),
        (registry, mistake),
        judges=(),
        seconds=120.0,
        quick=quick,
        programs=(*programs, "nft"),
    )


POSTGRES = ("etcd", "etcdctl", "patroni", "patronictl", "psql", "setpriv")
CLAIMS = {
    "strong": Claim(
        "`strong` is linearizable",
        "etcd ×3, 2 proxies, 8 clients",
        "`eventual`",
        "registers",
        ("strong",),
        ("eventual",),
        judges=("linear", "loss"),
        control_judges=("linear",),
        seconds=120.0,
        quick=25.0,
    ),
    "session": Claim(
        "`read_your_writes` keeps its word",
        "etcd ×3, 2 proxies, 8 clients",
        "`eventual`",
        "registers",
        ("read_your_writes",),
        ("eventual",),
        judges=("session", "loss"),
        control_judges=("session",),
        seconds=120.0,
        quick=25.0,
    ),
    "cache": Claim(
        "`read_your_writes` holds for cached responses",
        "HTTP register ×3, 2 proxies, 8 clients",
        "`eventual`",
        "cached",
        ("read_your_writes",),
        ("eventual",),
        judges=("session", "loss"),
        control_judges=("session",),
        seconds=30.0,
        quick=8.0,
        programs=(),
    ),
    "kill": Claim(
        "the death of the leader fails no read, and no write that was not under way",
        "etcd ×3, RATE requests/s",
        "no `leader`",
        "failover",
        ("etcd", "kill", True),
        ("etcd", "kill", False),
        seconds=30.0,
        quick=12.0,
    ),
    "switchover-etcdctl": Claim(
        "a planned switchover fails no `etcdctl put`",
        "etcd ×3, 50 `etcdctl put`/s",
        "`hold: 1ms`",
        "etcdctl",
        (True,),
        (False,),
        seconds=30.0,
    ),
    "switchover-http": Claim(
        "a planned switchover fails no request",
        "HTTP register ×3, RATE requests/s",
        "a health check of `/primary`",
        "failover",
        ("register", "switchover", True),
        ("register", "switchover", False),
        seconds=30.0,
        quick=12.0,
        programs=(),
    ),
    "kill-http": Claim(
        "the death of the leader fails no read, and no write that was not under way",
        "HTTP register ×3, RATE requests/s",
        "a health check of `/primary`",
        "failover",
        ("register", "kill", True),
        ("register", "kill", False),
        seconds=30.0,
        quick=12.0,
        programs=(),
    ),
    "elect": election("etcd", "etcd ×3", "counts from answer", "time counted from the answer", ("etcd",), quick=45.0),
    "elect-redis": election("redis", "Redis", "gives back", "a lease given back early", ("redis-server", "redis-cli")),
    "elect-raft": election("raft", "Raft", "forgets vote", "a vote not written down", ("openssl",)),
    "shared-limit": Claim(
        "a shared limit of 100/s with a burst of 5 lets through at most 105/s",
        "3 proxies, Redis, RATE requests/s",
        "`scope: local`",
        "shared",
        ("fleet",),
        ("local",),
        judges=(),
        seconds=20.0,
        programs=("redis-server",),
    ),
    "redis": Claim(
        "writes follow `REPLICAOF`, and refusals are no successes",
        "Redis ×3 with webdis",
        "no `leader`",
        "webdis",
        (True,),
        (False,),
        seconds=25.0,
        programs=("redis-server", "redis-cli", "webdis"),
    ),
    "tcp": Claim(
        "TCP connections follow the primary",
        "PostgreSQL ×3 with Patroni, libpq",
        "no `leader`",
        "switchover",
        (True,),
        (False,),
        control_judges=("loss",),
        seconds=30.0,
        programs=POSTGRES,
    ),
    "stale": Claim(
        "a primary that was replaced while its agent slept gets no write",
        "PostgreSQL ×3 with Patroni",
        "a health check of `/primary`",
        "stale",
        ("patroni",),
        (None,),
        # It tells itself which losses are whose.
        judges=(),
        programs=POSTGRES,
    ),
    "ack": Claim(
        "`ack: majority` loses no acknowledged write",
        "PostgreSQL ×3 with Patroni, asynchronous",
        "no `ack`",
        "gap",
        ("majority",),
        ("off",),
        control_judges=("loss",),
        programs=POSTGRES,
    ),
}
NOT_PROVEN = [
    "A planned switchover of etcd fails little without us either: its members pass writes on. What is shown is that the proxy adds no failure.",
    "Linearizability is etcd's; what is shown is that the proxy takes nothing from it.",
    "One machine: clocks agree, and disks do not lose what was synced.",
    "Members that lie about their role, epoch or position.",
    "Some minutes and one seed show the presence of mistakes, never their absence.",
]
#: Start, end and patience of a lab, on top of the time in which clients work.
GRACE = 240.0


def main():
    arguments = parse()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("proofs: told to end"))
    directory = pathlib.Path(tempfile.mkdtemp(prefix="bellwether-proofs-"))
    directory.chmod(0o755)
    try:
        results = run(arguments, directory)
    finally:
        if arguments.keep:
            tools.note(f"histories, configurations and logs are in {directory}")
        else:
            shutil.rmtree(directory, ignore_errors=True)
    pathlib.Path(arguments.json).write_text(json.dumps(results, indent=1) + "\n")
    print(table(results))
    return 0 if all(claim["shown"] is not False for claim in results["claims"].values()) else 1


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--bellwether", help="the binary to test; without it the release profile is built")
    parser.add_argument("--judge", help="the judge's binary; without it it is built")
    parser.add_argument("--claims", help=f"only these, of: {' '.join(CLAIMS)}")
    parser.add_argument("--quick", action="store_true", help="what starts at once, for less long")
    parser.add_argument("--seconds", type=float, help="how long clients work (by claim; 120 for etcd's consistency)")
    parser.add_argument("--rate", type=int, default=500, help="requests per second while leaders are moved or killed (500)")
    parser.add_argument("--seed", type=int, default=1, help="of the order of faults (1)")
    parser.add_argument("--source", default="patroni", help="how PostgreSQL's primary is found: patroni, register, etcd_key")
    parser.add_argument("--json", default="proofs.json", help="where all figures go (proofs.json)")
    parser.add_argument("--keep", action="store_true", help="keep histories, configurations and logs")
    arguments = parser.parse_args()
    everything = [name for name in CLAIMS if CLAIMS[name].quick or not arguments.quick]
    names = arguments.claims.split(",") if arguments.claims else everything
    if unknown := [name for name in names if name not in CLAIMS]:
        parser.error(f"no claim {', '.join(unknown)}; there are {' '.join(CLAIMS)}")
    arguments.claims = names
    CLAIMS["stale"].treated = (arguments.source,)
    return arguments


def run(arguments, directory):
    needed = {program for name in arguments.claims for program in CLAIMS[name].programs}
    tools.ensure(sorted({"ip", "unshare", "nsenter"} | needed))
    binary = arguments.bellwether or build("release", "--release", "--bin", "bellwether")
    is_judged = any(CLAIMS[name].judges or CLAIMS[name].control_judges for name in arguments.claims)
    # Optimised in every profile.
    judge = arguments.judge or (build("debug", "-p", "bellwether-checkers", "--bin", "judge") if is_judged else None)
    isolation, notes = namespaces.isolation(), []
    if isolation is None:
        notes.append("no namespaces here (root or unprivileged user namespaces are needed): nobody was cut off from anybody")
    claims = {}
    for name in arguments.claims:
        claim, sides = CLAIMS[name], {}
        both = (("treated", claim.treated, claim.judges), ("untreated", claim.untreated, claim.control_judges))
        for side, module, judges in both:
            home = directory / f"{name}-{side}"
            home.mkdir(mode=0o755)
            unit = {
                "module": claim.module,
                "arguments": module,
                "directory": str(home),
                "binary": str(pathlib.Path(binary).resolve()),
                "isolated": isolation is not None,
                "seconds": arguments.seconds or (claim.quick if arguments.quick and claim.quick else claim.seconds),
                "seed": arguments.seed,
                "rate": arguments.rate,
            }
            sides[side] = execute(isolation, home, unit)
            if "history" in sides[side]:
                sides[side] |= judged(judge, judges, sides[side].pop("history"))
            tools.note(f"{name}, {side}: {cell(sides[side])}")
            if "refused" in sides[side] or "problem" in sides[side]:
                break
        claims[name] = {"shown": shown(sides), **sides}
    return {"machine": tools.machine(), "seed": arguments.seed, "rate": arguments.rate, "notes": notes, "claims": claims}


def build(folder, *what):
    """Builds a program, whose name comes last, and returns its path."""
    tools.note(f"building {what[-1]}")
    subprocess.run(["cargo", "build", "--quiet", *what], cwd=ROOT, check=True)
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    return str(target / folder / what[-1])


def execute(isolation, home, unit):
    """Runs one lab to its end, in namespaces of its own that end with it."""
    (home / "unit.json").write_text(json.dumps(unit))
    lab = [sys.executable, "-B", str(HERE / "lab.py"), str(home / "unit.json")]
    # The shell is the first process there, and buries those whose parents have died: Patroni waits for that.
    command = [*isolation, "sh", "-c", '"$@"; exit $?', "lab", *lab] if isolation else lab
    with open(home / "lab.log", "wb") as log:
        child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
        try:
            child.wait(unit["seconds"] + GRACE)
        except subprocess.TimeoutExpired:
            log.write(b"did not end in time\n")
        finally:
            if child.poll() is None:
                # Without namespaces the lab must end what it has started.
                child.send_signal(signal.SIGKILL if isolation else signal.SIGINT)
                child.wait(30)
    result = home / "unit.result"
    if result.exists():
        return json.loads(result.read_text())
    return {"problem": (home / "lab.log").read_text(errors="replace").strip()[-3000:]}


def judged(judge, names, history):
    """What the judges say: anomalies by judge, and the evidence."""
    if not names:
        return {"judged": {}}
    said = subprocess.run([judge, *names, history], capture_output=True, text=True, check=False).stdout
    found = {}
    for name in names:
        verdict = re.search(rf"^{name}: (?:(\d+) anomalies|undecided)$", said, re.MULTILINE)
        if verdict is None:
            return {"problem": said[-3000:]}
        found[name] = int(verdict[1]) if verdict[1] else None
    return {"judged": found, "evidence": said[:6000]}


def anomalies(side):
    """How many there are, or None where that is not known."""
    counted = [*side.get("anomalies", {}).values(), *side.get("judged", {}).values()]
    return None if None in counted else sum(counted)


def shown(sides):
    """Whether the claim is: None where it could not be tried."""
    if any("refused" in side for side in sides.values()):
        return None
    if len(sides) < 2 or any("problem" in side for side in sides.values()):
        return False
    return anomalies(sides["treated"]) == 0 and bool(anomalies(sides["untreated"]))


def cell(side):
    if "refused" in side:
        return f"not tried: {side['refused'].splitlines()[0]}"
    if "problem" in side:
        return f"failed: {(side['problem'].splitlines() or ['?'])[-1][:200]}"
    found = {**side.get("anomalies", {}), **{LAWS[name]: count for name, count in side.get("judged", {}).items()}}
    said = ", ".join(f"{'?' if count is None else count} {what}" for what, count in found.items() if count != 0)
    return said or "0"


#: What an anomaly is, by judge.
LAWS = {
    "linear": "registers without an order",
    "session": "reads or writes that forget the session's past",
    "loss": "writes lost, invented, or applied though refused",
}


def table(results):
    """In markdown, for docs/benchmarks.md."""
    lines = ["| claim | on | operations | anomalies | without it |", "|---|---|---|---|---|"]
    remarks = []
    for name, sides in results["claims"].items():
        claim, treated, untreated = CLAIMS[name], sides["treated"], sides.get("untreated")
        operations = sum(count for what, count in treated.get("counts", {}).items() if what in ("reads", "writes"))
        system = claim.system.replace("RATE", str(results["rate"]))
        faults = len(treated.get("faults", []))
        asked = f"{operations:,} in {faults} fault{'s' * (faults != 1)}" if operations else "-"
        asked = "; ".join([asked, *treated.get("figures", [])])
        control = f"{cell(untreated)} ({claim.control})" if untreated else "-"
        lines.append(f"| {claim.title} | {system} | {asked} | {cell(treated)} | {control} |")
        remarks += [f"- {claim.system}: {remark}." for remark in treated.get("remarks", [])]
    if remarks:
        lines += ["", "Seen on the way:", "", *remarks]
    lines += ["", "Not proven:", "", *(f"- {line}" for line in [*NOT_PROVEN, *results["notes"]])]
    return "\n".join(lines)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("proofs: interrupted")
    except (tools.Missing, RuntimeError) as problem:
        sys.exit(f"proofs: {problem}")
