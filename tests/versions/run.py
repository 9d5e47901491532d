#!/usr/bin/env python3
"""Runs the database tests against the oldest and the newest version of each database, and prints one line for each.

    tests/versions/run.py                         everything
    tests/versions/run.py redis postgresql-18.6   all versions of one program, and one version of another
    tests/versions/run.py --quick                 the tests of the PostgreSQL pool, as in continuous integration
    tests/versions/run.py --binary PATH           with this build of Bellwether instead of the debug build

The exit code is 0 only if every version was installed, was seen running, and passed its tests.
"""

import argparse
import contextlib
import dataclasses
import os
import re
import resource
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
LOGS = ROOT / "target/versions"
CARGO_TEST = ("cargo", "test", "--locked", "--workspace", "--test", "integration")
PYTHON = "/usr/bin/python3"

# Each of these selects the integration tests whose names contain it.
QUICK = ("postgres_listener::pool::", "postgres_listener::acknowledged::")
POSTGRESQL = (
    "postgres_listener::", "databases::postgres::", "databases::patroni::", "databases::doubts::a_function", "databases::doubts::a_smart",
    "databases::maintenance::a_primary", "databases::promotions::postgresql", "pooled_connection", "drills::faults::postgres",
    "transactions::shared::", "transactions::keys::", "transactions::stored::")
# That server forgets the role of a connection option at DISCARD ALL, which the pool does not imitate, and has no channel binding.
NOT_ON_10 = ("--skip=connection_options_survive_every_reset", "--skip=the_urls_of_managed_services_connect")
REDIS = (
    "redis", "databases::conflicts::", "databases::doubts::", "databases::instances::", "databases::outages::",
    "databases::maintenance::a_server_that_starts_writable", "databases::maintenance::sentinels", "databases::maintenance::a_new_proxy",
    "edge::login_limits::",
    "election_registries::", "elections::", "fleet::")
MYSQL = ("databases::mysql::",)
# The events of the maintenance day. Its `upgrade` goes to a PostgreSQL that Patroni 3.0 does not support.
EVENTS = (
    "rebuild-replica", "add-replica", "restart-replica", "restore-backup", "start-copy", "promote-replica", "promote-while-paused",
    "restart-manager", "redeploy-manager", "stop-manager", "switchover", "crash")


@dataclasses.dataclass(frozen=True)
class Target:
    program: str
    version: str
    #: The package of conda-forge. Without one, Patroni comes from PyPI and MariaDB from Debian.
    package: str | None
    tests: tuple[str, ...]
    #: The systems of the maintenance day. If there are any, `tests` are its events, and none means all.
    systems: tuple[str, ...] = ()

    def __str__(self) -> str:
        return f"{self.program}-{self.version}"


# docs/databases.md has a table of these versions, and says why there are no older ones.
TARGETS = (
    Target("postgresql", "10.6", "postgresql", (*POSTGRESQL, *NOT_ON_10)),
    Target("postgresql", "18.6", "postgresql", POSTGRESQL),
    Target("patroni", "3.0.2", None, EVENTS, ("patroni",)),
    Target("patroni", "4.1.6", None, (*EVENTS, "upgrade"), ("patroni",)),
    # That test needs `cluster-port`, which came with version 7.
    Target("redis", "6.2.5", "redis-server", (*REDIS, "--skip=the_lease_is_where_a_cluster_has_its_slot")),
    Target("redis", "8.8.0", "redis-server", REDIS),
    Target("valkey", "9.0.3", "valkey-server", REDIS),
    Target("valkey", "9.1.0", "valkey-server", REDIS),
    Target("mariadb", "10.11", None, MYSQL),
    Target("mysql", "5.7.20", "mysql", MYSQL),
    Target("mysql", "9.6.0", "mysql-server", MYSQL),
)
# The maintenance day uses commands that PostgreSQL 10 lacks, has no events for MySQL, and cannot upgrade the newest PostgreSQL.
DAY_SYSTEMS = {"redis": ("redis", "sentinel"), "valkey": ("redis", "sentinel"), "mariadb": ("mariadb",)}
DAY = (
    dataclasses.replace(TARGETS[1], tests=(*EVENTS, "drill", "power-cut"), systems=("postgres",)),
    *(each for each in TARGETS if each.systems),
    *(dataclasses.replace(each, tests=(), systems=DAY_SYSTEMS[each.program]) for each in TARGETS if each.program in DAY_SYSTEMS),
)
# The executables that could serve a program's tests. Debian's `redis-server` is a link to `redis-check-rdb`.
SERVERS = {
    "postgresql": ("postgres",),
    **dict.fromkeys(("redis", "valkey"), ("redis-server", "redis-check-rdb", "valkey-server")),
    **dict.fromkeys(("mariadb", "mysql"), ("mariadbd", "mysqld")),
}


def installation(target: Target, prefix: Path) -> list[str]:
    if target.package:
        # The old builds of PostgreSQL need time zones, but do not depend on them.
        packages = [f"{target.package}=={target.version}", "tzdata"]
        return ["micromamba", "create", "--yes", "--prefix", str(prefix), "--override-channels", "--channel", "conda-forge", *packages]
    if target.program == "patroni":
        # The `patronictl` of 3.0 cannot import a newer ydiff.
        packages = [f"patroni[etcd3]=={target.version}", "psycopg2-binary", "setuptools<81", "ydiff<1.3"]
        return [sys.executable, "-m", "pip", "--python", PYTHON, "install", "--quiet", "--target", str(prefix), *packages]
    return ["sh", "-c", "ci/install.sh; /usr/sbin/mariadbd --version"]


def environment(target: Target, prefix: Path) -> dict[str, str]:
    """The variables with which the tests find this version."""
    path = f"{os.environ['PATH']}:/usr/sbin"
    return {**os.environ, "PATH": path} | {
        "postgresql": {"POSTGRES_BIN": f"{prefix}/bin"},
        "patroni": {"PATRONI_PACKAGES": str(prefix)},
        "redis": {"PATH": f"{prefix}/bin:{path}"},
        "valkey": {"PATH": f"{prefix}/bin:{path}"},
        "mariadb": {},
        "mysql": {"MYSQL_BIN": f"{prefix}/bin"},
    }[target.program]


def descendants(pid: int) -> list[int]:
    found = [pid]
    for parent in found:
        with contextlib.suppress(OSError):
            for task in Path(f"/proc/{parent}/task").iterdir():
                with contextlib.suppress(OSError):
                    found.extend(map(int, (task / "children").read_text().split()))
    return found


def note_versions(program: str, pid: int, seen: dict[Path, str]) -> None:
    """Adds the servers that are running below a process, each with the version that it reports."""
    for each in descendants(pid):
        # The process may have ended.
        with contextlib.suppress(OSError):
            if program == "patroni":
                words = Path(f"/proc/{each}/cmdline").read_text(errors="replace").split("\0")
                server = Path(words[1] if len(words) > 1 else "")
                if server.name != "patroni" or server in seen:
                    continue
                said = (server.parents[1] / "patroni/version.py").read_text()
            else:
                server = Path(f"/proc/{each}/exe").readlink()
                if server.name not in SERVERS[program] or server in seen:
                    continue
                said = subprocess.run([server, "--version"], capture_output=True, text=True, check=False).stdout
            version = re.search(r"(?<=[ ='\"])\d+(\.\d+)+", said)
            seen[server] = version[0] if version else "an unknown version"


def running_proxies(pid: int) -> set[Path]:
    """The executables of Bellwether that are running below a process."""
    found = set()
    for each in descendants(pid):
        with contextlib.suppress(OSError):
            found.add(Path(f"/proc/{each}/exe").readlink())
    return {path for path in found if path.name == "bellwether"}


def try_version(target: Target, threads: int, binary: Path) -> tuple[bool, str]:
    """Returns whether it has passed, and the words for its line."""
    path = LOGS / f"{target}.log"
    see = f"see {path.relative_to(ROOT)}"
    # PostgreSQL does not run as root, and its user may have no access to this clone. The installers cache their downloads.
    with tempfile.TemporaryDirectory(prefix="bellwether-versions.") as folder, path.open("w") as log:
        Path(folder).chmod(0o755)
        prefix = Path(folder) / str(target)
        try:
            subprocess.run(installation(target, prefix), stdout=log, stderr=log, check=True, umask=0o022)
        except FileNotFoundError as error:
            return False, f"could not be installed: {error.filename} is missing"
        except subprocess.CalledProcessError:
            return False, f"could not be installed; {see}"
        if target.systems:
            day = ["tests/day/maintenance/run.sh", str(binary)]
            command = [*day, "--together", str(min(threads, 3)), "--systems", *target.systems]
            command += ["--events", *target.tests] if target.tests else []
        else:
            command = [*CARGO_TEST, "--", "--test-threads", str(threads), *target.tests]
        seen: dict[Path, str] = {}
        proxies: set[Path] = set()
        variables = environment(target, prefix) | {"BELLWETHER_BINARY": str(binary)}
        with subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as tests:
            while tests.poll() is None:
                note_versions(target.program, tests.pid, seen)
                proxies |= running_proxies(tests.pid)
                time.sleep(0.25)
    said = path.read_text(errors="replace")
    versions = sorted(set(seen.values()))
    counts = re.search(r"^test result: \w+\. (\d+ passed); (\d+ failed)", said, re.MULTILINE)
    cells = re.findall(r"^ok +\w+, ", said, re.MULTILINE)
    tally = f"{counts[1]}, {counts[2]}" if counts else f"{len(cells)} events passed" if target.systems else "no results"
    facts = f"{tally}; saw {' and '.join(versions) or 'no server'} running"
    if tests.returncode:
        print(said, flush=True)
        return False, f"failed ({facts}); {see}"
    if len(versions) != 1 or not f"{versions[0]}.".startswith(f"{target.version}."):
        return False, f"failed, because the tests did not use this version alone ({facts})"
    if others := proxies - {binary}:
        return False, f"failed, because the tests also ran {' and '.join(sorted(map(str, others)))} ({facts})"
    return True, f"passed ({facts})"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", help=f"programs or versions, of: {' '.join(map(str, TARGETS))}")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--quick", action="store_true", help="only the tests of the PostgreSQL pool")
    instead.add_argument("--day", action="store_true", help="the maintenance day instead of the tests")
    parser.add_argument("--threads", type=int, default=3 * len(os.sched_getaffinity(0)), help="tests that run at once (three per core)")
    parser.add_argument("--binary", type=Path, help="the Bellwether to test (the debug build)")
    options = parser.parse_args()
    if options.binary and not (options.binary.is_file() and os.access(options.binary, os.X_OK)):
        parser.error(f"{options.binary} is not an executable file")
    binary = (options.binary or ROOT / "target/debug/bellwether").resolve()
    targets = [dataclasses.replace(each, tests=QUICK) for each in TARGETS if each.program == "postgresql"] if options.quick else list(TARGETS)
    if options.day:
        targets = list(DAY)
    if unknown := set(options.names) - {name for each in targets for name in (each.program, str(each))}:
        parser.error(f"nothing is called {' '.join(sorted(unknown))}; there are {' '.join(map(str, targets))}")
    if options.threads < 1:
        parser.error("--threads must be at least 1")
    targets = [each for each in targets if not options.names or {each.program, str(each)} & set(options.names)]

    os.chdir(ROOT)
    LOGS.mkdir(parents=True, exist_ok=True)
    os.environ.pop("MYSQL_BIN", None)
    # All tests share one process and its limit of open files.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    if subprocess.run([*CARGO_TEST, "--no-run"], check=False).returncode:
        return 1
    lines, failures = [], 0
    for target in targets:
        began = time.monotonic()
        has_passed, words = try_version(target, options.threads, binary)
        failures += not has_passed
        lines.append(f"{target!s:<16} {time.monotonic() - began:4.0f} s  {words}")
        print(lines[-1], flush=True)
    if failures and len(lines) > 1:
        print("", *lines, sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
