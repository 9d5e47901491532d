"""The file of recorded metrics, which record.py writes and replay.py reads."""

import itertools
import json
import re
from pathlib import Path

FILE = Path(__file__).with_name("recordings.json")
RULES = Path(__file__).resolve().parents[2] / "deploy" / "prometheus" / "bellwether-alerts.yaml"
#: Seconds between two recorded scrapes, and their number.
STEP, SCRAPES = 5, 42


def metrics_of_pages():
    """The metrics that the rules for pages read. Only those are recorded."""
    group = RULES.read_text().split("\n  - name: ")[1]
    rules = re.sub(r"(?m)^ *(#|description:).*", "", group)
    return sorted({"up", *re.findall(r"bellwether_\w+", rules)})


def pack(values):
    """Writes `3*2 _ 4` for the values 3, 3, none and 4."""
    runs = (("_" if value is None else f"{value:.0f}", len(list(run))) for value, run in itertools.groupby(values))
    return " ".join(word if count == 1 else f"{word}*{count}" for word, count in runs)


def unpack(text):
    runs = (run.partition("*") for run in text.split())
    return [word for word, _, count in runs for _ in range(int(count or 1))]


def save(scenarios):
    FILE.write_text(json.dumps({"metrics": metrics_of_pages(), "scenarios": scenarios}, indent=0) + "\n")


def load():
    recorded = json.loads(FILE.read_text())
    if missing := set(metrics_of_pages()) - set(recorded["metrics"]):
        raise SystemExit(f"the recordings lack {', '.join(sorted(missing))}; run tests/alerts/record.py")
    return recorded["scenarios"]
