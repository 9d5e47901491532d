#!/usr/bin/env python3
"""Runs every two features through every fault with the real executable, and judges each such cell by the same four rules.

    tests/pairs/try.py target/debug/bellwether                              # all cells
    tests/pairs/try.py target/debug/bellwether --sample                     # what continuous integration runs
    tests/pairs/try.py target/debug/bellwether 'cache+*/frozen,hanging'     # some cells, and those that they are compared with

It exits with 1 if a cell breaks a rule in three runs out of three, and known.toml does not list that fault.
"""

import argparse
import sys
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from itertools import repeat
from pathlib import Path

import known
import lab
import rules
from cells import Cell, every_cell, sample
from faults import FAULTS
from features import FEATURES

RUNS = 3
#: How many cells are shown for each kind of finding, unless the cells were chosen by a pattern.
EXAMPLES = 4
STARTED = time.monotonic()


def say(text):
    print(f"[{time.monotonic() - STARTED:4.0f} s] {text}", flush=True)


def arguments():
    names = f"features: {' '.join(FEATURES)}\nfaults: {' '.join(FAULTS)}"
    parser = argparse.ArgumentParser(description=__doc__, epilog=names, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=lambda path: str(Path(path).resolve()))
    parser.add_argument("patterns", nargs="*", help="the cells to run, such as zones/flaky, fallback+limit/* or cache+*/down,hanging")
    parser.add_argument("--sample", action="store_true", help="run each fault with the pairs of only four features")
    parser.add_argument("--seed", type=int, default=0, help="selects the sample and the order of the visits")
    parser.add_argument("--proxies", type=int, default=6, help=f"how many run at once, each with {lab.BATCH} cells; a sample uses two")
    parser.add_argument("--strict", action="store_true", help="ignore known.toml")
    return parser.parse_intermixed_args()


def accepted(binary, cells):
    """The cells whose configuration `check` accepts."""
    refused = set()
    for names in sorted({cell.feature_names for cell in cells}):
        if why := lab.refusal(binary, Cell(names, "none")):
            if len(names) < 2:
                sys.exit(f"check refuses {Cell(names, 'none')}, which is no pair: {why}")
            say(f"check refuses {'+'.join(names)}: {why}")
            refused.add(names)
    return [cell for cell in cells if cell.feature_names not in refused]


def run(options, cells, seed):
    """The records of the cells. Those for which the machine was too busy are tried again, with fewer at a time."""
    records = {}
    for proxies in (2, 2) if options.sample else (options.proxies, (options.proxies + 1) // 2, min(options.proxies, 2)):
        missing = [cell for cell in cells if cell not in records]
        with ThreadPoolExecutor(proxies) as pool:
            for number, batch in enumerate(pool.map(lab.run, repeat(options.binary), lab.batches(missing), repeat(seed)), 1):
                records |= batch
                if number % 20 == 0:
                    say(f"{len(records)} of {len(cells)} cells have run")
    if len(records) < len(cells):
        say(f"left out: {len(cells) - len(records)} cells, because the machine was too busy to run them on time")
    return records


def confirm(options, suspects, seed):
    """Runs the cells again with other visits, and returns the findings that occur every time. Chance or a busy machine explains the others."""
    for again in range(1, RUNS):
        if not suspects:
            break
        cells = {cell for cell, _ in suspects}
        cells |= {other for cell, finding in suspects for added, other in cell.baselines().items() if finding.rule == f"worse:{added}"}
        say(f"running {len(cells)} cells again to confirm {len(suspects)} findings")
        records = run(options, sorted(cells), f"{seed}.{again}")
        repeated = {(cell, finding.rule) for cell, _ in suspects if cell in records for finding in rules.judge(cell, records)}
        for cell, finding in suspects:
            if (cell, finding.rule) not in repeated:
                say(f"not confirmed: {cell} {finding.rule}: {finding.text}")
        suspects = [(cell, finding) for cell, finding in suspects if (cell, finding.rule) in repeated]
    return suspects


def show(heading, findings, most):
    print(f"\n{heading}")
    simplest_first = sorted(findings, key=lambda found: len(found[0].feature_names))
    for cell, finding in simplest_first[:most]:
        print(f"    {cell} {finding.rule}: {finding.text}")
    if most and len(findings) > most:
        print(f"    and {len(findings) - most} more")


def main():
    options = arguments()
    entries = [] if options.strict else known.load()
    chosen = sample(options.seed) if options.sample else every_cell()
    if options.patterns:
        chosen = [cell for cell in chosen if any(cell.matches(pattern) for pattern in options.patterns)]
    needed = {other for cell in chosen for other in cell.baselines().values()} if options.patterns else set()
    cells = accepted(options.binary, sorted({*chosen, *needed}))
    chosen = sorted(set(chosen) & set(cells))
    if not chosen:
        sys.exit("no cell matches; --help lists the features and the faults")
    say(f"running {len(cells)} cells with seed {options.seed}")
    records = run(options, cells, options.seed)
    judged = [cell for cell in chosen if cell in records]
    findings = [(cell, finding) for cell in judged for finding in rules.judge(cell, records)]
    suspects = [found for found in findings if not any(entry.explains(*found) for entry in entries)]
    confirmed = confirm(options, suspects, options.seed)

    most = None if options.patterns else EXAMPLES
    for entry in entries:
        if explained := [found for found in findings if entry.explains(*found)]:
            show(f"known: {entry.fault}", explained, most)
        elif not options.sample and not options.patterns and judged == chosen:
            print(f"\nno longer occurs, so remove it from known.toml: {entry.fault}")
    by_rule = defaultdict(list)
    for cell, finding in confirmed:
        by_rule[finding.rule].append((cell, finding))
    for rule, found in sorted(by_rule.items()):
        show(f"BROKEN: {rule}", found, None)
    print()
    say(f"{len(judged)} of {len(chosen)} cells judged: {len(findings) - len(suspects)} known findings, {len(confirmed)} new ones")
    # A busy machine must not fail continuous integration, but any other run has to judge all the cells that it was asked for.
    return 1 if confirmed or (judged != chosen and not options.sample) else 0


if __name__ == "__main__":
    sys.exit(main())
