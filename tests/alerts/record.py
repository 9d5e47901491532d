#!/usr/bin/env python3
"""Plays every scenario with a real proxy, all at once and in real time, and records the metrics for replay.py. It takes four minutes.

    tests/alerts/record.py target/debug/bellwether

A Prometheus server scrapes the proxies meanwhile. The script exits with 1 if that pages wrongly, or if what the clients saw does not fit
the kind of a scenario. The second happens on a busy machine, and the old recordings are then kept.
"""

import asyncio
import contextlib
import json
import sys
import tempfile
import time
import urllib.parse
from pathlib import Path

import recordings
import scenarios
from lab import ADDRESSES, ADMIN, Lab, Process, ask

#: Seconds of healthy traffic before a scenario goes on.
CALM = 35
#: Series whose value of 0 means something to the rules. Others that stay 0 are most of a scrape, and are not recorded.
TELLING_ZEROS = ("up", "bellwether_request_attempts_count", "bellwether_endpoints{")
PAGES = 'group by (job, alertname) (max_over_time(ALERTS{severity="page",alertstate="firing"}[1h]))'


async def play(scenario):
    await asyncio.sleep(CALM)
    await anext(scenario, None)


async def record(lab, scenario):
    traffic = asyncio.create_task(lab.send_traffic())
    playing = asyncio.create_task(play(scenario))
    metrics = recordings.metrics_of_pages()
    start = time.monotonic()
    scrapes = []
    for number in range(recordings.SCRAPES):
        await asyncio.sleep(start + number * recordings.STEP - time.monotonic())
        scrapes.append({series: value for series, value in (await lab.scrape()).items() if series.partition("{")[0] in metrics})
    traffic.cancel()
    await asyncio.wait_for(playing, scenarios.MINUTE)
    values = {series: [scrape.get(series) for scrape in scrapes] for series in sorted(set().union(*scrapes))}
    return {
        "lost": len(lab.lost),
        "seconds_of_loss": round(max(lab.lost) - min(lab.lost)) if lab.lost else 0,
        "series": {series: recordings.pack(each) for series, each in values.items() if any(each) or series.startswith(TELLING_ZEROS)},
    }


def start_prometheus(folder, labs, host):
    jobs = [{"job_name": name, "static_configs": [{"targets": [f"{lab.host}:{ADMIN}"]}]} for name, lab in labs.items()]
    config = folder / "prometheus.yml"
    config.write_text(json.dumps({"global": {"scrape_interval": "15s"}, "rule_files": [str(recordings.RULES)], "scrape_configs": jobs}))
    options = [f"--config.file={config}", f"--storage.tsdb.path={folder}/samples", f"--web.listen-address={host}:{ADMIN}"]
    return Process(["prometheus", *options], folder / "prometheus.log")


def is_as_intended(kind, recorded):
    """The control: clients lose requests for about a minute in an incident or in maintenance, and not in a routine event."""
    seconds = recorded["seconds_of_loss"]
    return seconds <= 2 * scenarios.MOMENT if kind == "routine" else seconds >= 45


async def record_all(binary, folder, stack):
    labs, playing = {}, {}
    for name, (_, scenario) in scenarios.ALL.items():
        (folder / name).mkdir()
        lab = labs[name] = stack.enter_context(contextlib.closing(Lab(binary, folder / name)))
        playing[name] = scenario(lab)
        await anext(playing[name])
        for server in lab.servers:
            await server.start()
        await lab.start_proxy()
    host = next(ADDRESSES)
    stack.callback(start_prometheus(folder, labs, host).kill)
    recorded = dict(zip(labs, await asyncio.gather(*(record(labs[name], playing[name]) for name in labs))))
    _, answer = await ask(host, ADMIN, path=f"/api/v1/query?query={urllib.parse.quote(PAGES)}", patience=60)
    pages = [series["metric"] for series in json.loads(answer)["data"]["result"]]
    unintended = wrong = 0
    for name, (kind, _) in scenarios.ALL.items():
        names = sorted(page["alertname"] for page in pages if page["job"] == name)
        is_intended, is_right = is_as_intended(kind, recorded[name]), bool(names) == (kind == "incident")
        unintended += not is_intended
        wrong += not is_right
        verdict = "NOT AS INTENDED" if not is_intended else "ok" if is_right else "WRONG"
        print(f"{verdict:5} {kind:8} {name:48} lost {recorded[name]['lost']:3} in {recorded[name]['seconds_of_loss']:3} s", *names)
    if not unintended:
        recordings.save(recorded)
    return 1 if unintended or wrong else 0


async def main(binary):
    with tempfile.TemporaryDirectory(prefix="alerts-") as folder, contextlib.ExitStack() as stack:
        return await record_all(binary, Path(folder), stack)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.exit(asyncio.run(main(str(Path(sys.argv[1]).resolve()))))
