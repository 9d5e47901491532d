#!/usr/bin/env python3
"""One side of one claim: starts the systems, lets clients and the nemesis at them, and saves what happened.

    lab.py UNIT.json        # written by run.py, which also gives this process its namespaces; the result goes beside it

Whatever was started here ends here, also when something fails; with namespaces the kernel sees to it.
"""

import asyncio
import importlib
import json
import os
import pathlib
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path[:0] = [str(HERE), str(HERE.parent / "common")]

from network import FilteredSwitch, Loopback, Switch
from proxy import Proxy, Refused


class Lab:
    """What a claim's module gets: where to keep files, how long to run, and somebody who cleans up."""

    #: The files of this bench, for processes that run one of them.
    here = HERE

    def __init__(self, unit):
        self.unit = unit
        self.directory = pathlib.Path(unit["directory"])
        self.seconds, self.seed = unit["seconds"], unit["seed"]
        self.kept = []

    def keep(self, thing):
        """Has it stopped at the end."""
        self.kept.append(thing)
        return thing

    def network(self, count: int, filtered: bool = False) -> Switch | Loopback:
        switch = FilteredSwitch if filtered else Switch
        return self.keep(switch(self.directory, count) if self.unit["isolated"] else Loopback(count))

    def proxy(self, name, config, listeners=("web",), runtime=""):
        return self.keep(Proxy(self.unit["binary"], self.directory, name, config, listeners, runtime))

    @staticmethod
    def note(text):
        print(f"-- {text}", flush=True)

    def stop(self):
        for thing in reversed(self.kept):
            thing.stop()


def main(path):
    unit = json.loads(pathlib.Path(path).read_text())
    lab = Lab(unit)
    try:
        result = asyncio.run(importlib.import_module(unit["module"]).run(lab, *unit["arguments"]))
    except Refused as problem:
        result = {"refused": str(problem)}
    finally:
        lab.stop()
    done = pathlib.Path(path).with_suffix(".result")
    done.with_suffix(".new").write_text(json.dumps(result))
    os.rename(done.with_suffix(".new"), done)


if __name__ == "__main__":
    main(sys.argv[1])
