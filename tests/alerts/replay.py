#!/usr/bin/env python3
"""Runs the shipped rules in promtool over the recorded metrics. Incidents must page, nothing else may, and every page must end.

Each recording is replayed for each moment at which its scrapes can begin, because a rule that counts scrapes can be right by luck.
Time is simulated, so the result does not depend on the machine.
"""

import json
import re
import subprocess
import sys
import tempfile

import recordings
import scenarios

#: Scrape intervals in seconds: those of the manual's configurations for a host and for Kubernetes.
INTERVALS = (15, 30)
#: The rules trust what three scrapes have seen. An incident that is too short for that may page, but need not.
SCRAPES_NEEDED = 3
FIRING = 'severity="page",alertstate="firing"'
#: The alert about the error budget looks back five minutes, so it outlasts a recording.
STILL_FIRING = f'group by (job) (ALERTS{{{FIRING},alertname!="BellwetherErrorBudgetBurnsFast"}})'
PAGES = f"""
    group by (job, alertname) (max_over_time(ALERTS{{{FIRING}}}[1h]))
    or label_replace({STILL_FIRING}, "alertname", "ENDLESS", "", "")
"""


def scraped(values, interval, first):
    """The values that Prometheus would have stored, in promtool's notation."""
    words = ["_"] * len(values)
    was_present = False
    for index in range(first // recordings.STEP, len(values), interval // recordings.STEP):
        is_present = values[index] != "_"
        words[index] = "stale" if was_present and not is_present else values[index]
        was_present = is_present
    return " ".join(words)


def with_job(series, job):
    name, _, labels = series.partition("{")
    return f'{name}{{job="{job}",instance="proxy",{labels or "}"}'


def pages_by_job(inputs):
    """promtool prints a result only if it is unexpected, so the test expects none."""
    query = {"expr": PAGES, "eval_time": f"{recordings.STEP * recordings.SCRAPES}s", "exp_samples": []}
    test = {"interval": f"{recordings.STEP}s", "input_series": inputs, "promql_expr_test": [query]}
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump({"rule_files": [str(recordings.RULES)], "evaluation_interval": "15s", "tests": [test]}, file)
        file.flush()
        done = subprocess.run(["promtool", "test", "rules", file.name], capture_output=True, text=True, check=False)
    pages = {}
    for alert, job in re.findall(r'alertname="(\w+)", job="([^"]+)"', done.stdout + done.stderr):
        pages.setdefault(job, set()).add(alert)
    if not pages:
        sys.exit(f"promtool found no page at all: {done.stdout}{done.stderr}")
    return pages


def is_right(kind, recording, interval, alerts):
    if kind != "incident":
        return not alerts
    is_due = recording["seconds_of_loss"] >= SCRAPES_NEEDED * interval
    return "ENDLESS" not in alerts and (bool(alerts) or not is_due)


def main():
    recorded = recordings.load()
    if set(recorded) != set(scenarios.ALL):
        sys.exit("the scenarios have changed; run tests/alerts/record.py")
    schedules = [(interval, first) for interval in INTERVALS for first in range(0, interval, recordings.STEP)]
    inputs = [
        {"series": with_job(series, f"{name}/{interval}+{first}"), "values": scraped(recordings.unpack(values), interval, first)}
        for name, recording in recorded.items()
        for series, values in recording["series"].items()
        for interval, first in schedules
    ]
    pages = pages_by_job(inputs)
    failed = 0
    for name, (kind, _) in scenarios.ALL.items():
        found = {(interval, first): pages.get(f"{name}/{interval}+{first}", set()) for interval, first in schedules}
        wrong = [schedule for schedule, alerts in found.items() if not is_right(kind, recorded[name], schedule[0], alerts)]
        failed += bool(wrong)
        print(f"{'WRONG' if wrong else 'ok':5} {kind:8} {name:48}", *sorted(set().union(*found.values())), *wrong)
    print(f"{len(recorded) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
