"""Uses real applications directly and through the proxy, and fails if a user would notice a difference."""

import argparse
import contextlib
import importlib
import shutil
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import proxies
from lab import PATIENCE, ROOT, Lab, Scenario, Way

APPLICATIONS = sorted(path.stem for path in Path(__file__).with_name("apps").glob("*.py"))
QUICK = ["django", "fastapi", "flask", "git", "grpc", "registry", "s3", "socketio", "webdav"]
# Each way through the proxy, and a protocol that its access log must show.
WAYS = {"http": None, "https": "HTTP/2", "two": "HTTP/2", "http3": "HTTP/3"}
RUNS = ROOT / "target/applications/runs"


class Overdue(BaseException):
    """No `Exception`, which clients would catch."""


@contextlib.contextmanager
def deadline() -> Iterator[None]:
    def expire(*_: object) -> None:
        raise Overdue(f"no result within {PATIENCE} s")

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(PATIENCE)
    try:
        yield
    finally:
        signal.alarm(0)


def describe(error: BaseException) -> str:
    ours = [frame for frame in traceback.extract_tb(error.__traceback__) if Path(frame.filename).parent.name == "apps"]
    place = f" at {Path(ours[-1].filename).name}:{ours[-1].lineno}" if ours else ""
    return f"{type(error).__name__}{place}: {error}"


def differences(direct: object, proxied: object) -> list[str]:
    if isinstance(direct, dict) and isinstance(proxied, dict) and direct.keys() == proxied.keys():
        return [f"{key!s:.80}: {line}" for key in direct for line in differences(direct[key], proxied[key])]
    return [] if direct == proxied else [f"directly {direct!r:.400}, but here {proxied!r:.400}"]


class Trial:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.counts: Counter[str] = Counter()

    def report(self, title: str, faults: list[str]) -> None:
        self.counts["failed" if faults else "passed"] += 1
        if faults or self.options.verbose:
            print(f"{'FAILED' if faults else 'ok    '}  {title}", *faults, sep="\n          ", flush=True)

    def chosen(self, module: ModuleType) -> list[Scenario]:
        scenarios = [each for each in vars(module).values() if hasattr(each, "needs_browser")]
        scenarios = [each for each in scenarios if self.options.scenario in each.__name__]
        return [each for each in scenarios if not (self.options.quick and each.needs_browser)]

    def application(self, name: str, module: ModuleType, lab: Lab) -> None:
        with deadline():
            ports = module.start(lab)
        # A scenario must work directly: two equal failures would prove nothing.
        direct = Way(lab, "direct", "http", ports[getattr(module, "DIRECT", 0)])
        expected = {}
        for scenario in self.chosen(module):
            with deadline():
                expected[scenario] = scenario(direct)
            if self.options.verbose:
                print(f"seen    {name}, direct: {scenario.__name__}: {expected[scenario]!r:.2000}", flush=True)
        for way_name, protocol in WAYS.items():
            # Of the clients, only Chromium speaks HTTP/3.
            scenarios = [each for each in expected if each.needs_browser or way_name != "http3"]
            if not scenarios:
                continue
            with deadline():
                way = proxies.start_way(lab, self.options.binary, way_name, module.RECIPE, ports, getattr(module, "PREFIX", ""))
            for scenario in scenarios:
                try:
                    with deadline():
                        faults = differences(expected[scenario], scenario(way))
                        way.check_protocol()
                except (Exception, Overdue) as error:  # noqa: BLE001 - whatever a client raises is a difference
                    faults = [describe(error)]
                self.report(f"{name}, {way_name}: {scenario.__name__}", faults)
            with deadline():
                protocols = proxies.stop_way(way)
            if protocol and protocol not in protocols and not self.options.scenario:
                self.report(f"{name}, {way_name}", [f"no request came over {protocol}, only over {protocols}"])

    def run(self, names: list[str]) -> None:
        for name in APPLICATIONS:
            # Continuous integration at least checks the recipes of the applications that it does not run.
            if name not in names and not self.options.quick:
                continue
            began, failed = time.monotonic(), self.counts["failed"]
            module = importlib.import_module(f"apps.{name}")
            with Lab(RUNS / name) as lab:
                try:
                    proxies.check(lab, self.options.binary, module.RECIPE)
                    if name in names:
                        self.application(name, module, lab)
                except (Exception, Overdue) as error:  # noqa: BLE001 - the other applications can still be tried
                    self.report(f"{name}: the recipe, the start or the direct way", [describe(error)])
            if self.counts["failed"] > failed:
                print(f"{name}: FAILED; the logs are in {lab.folder}", flush=True)
            else:
                shutil.rmtree(lab.folder, ignore_errors=True)
                verdict = "the same as direct" if name in names else "the recipe is valid"
                print(f"{name}: {verdict} ({time.monotonic() - began:.0f} s)", flush=True)


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/applications/run.sh", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="APPLICATION", help=f"of {', '.join(APPLICATIONS)}; default: all")
    parser.add_argument("--binary", type=lambda path: Path(path).resolve(), default=ROOT / "target/debug/bellwether")
    parser.add_argument("--quick", action="store_true", help="the set of continuous integration, without Chromium")
    parser.add_argument("--scenario", default="", metavar="TEXT", help="only scenarios with this text in their name")
    parser.add_argument("--verbose", action="store_true", help="print every scenario, and what it saw directly")
    options = parser.parse_args()
    if unknown := set(options.names) - set(APPLICATIONS):
        parser.error(f"there is no application {unknown.pop()}; choose from {', '.join(APPLICATIONS)}")
    if not options.binary.is_file():
        parser.error(f"{options.binary} is missing: run `cargo build`, or name another executable with --binary")
    if not options.quick and not shutil.which("chromium"):
        parser.error("chromium is missing: install Debian's package, or use --quick")
    # The servers are in sessions of their own, and must be ended on the way out.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    trial = Trial(options)
    trial.run(options.names or (QUICK if options.quick else APPLICATIONS))
    print(f"applications: {trial.counts['passed']} passed, {trial.counts['failed']} failed")
    return 1 if trial.counts["failed"] or not trial.counts["passed"] else 0


if __name__ == "__main__":
    sys.exit(main())
