"""A Prometheus that scrapes the proxy of a lab and evaluates the shipped rules, with all its durations divided by `speed`."""

import asyncio
import json
import pathlib
import re
import time
import urllib.parse
import urllib.request
from typing import Any

from process import Process, free_ports
from servers import PATIENCE, Place

RULES = pathlib.Path(__file__).resolve().parents[2] / "deploy" / "prometheus" / "bellwether-alerts.yaml"
SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
#: Healthy traffic before the fault. Without it, the rules that look back an hour would fire too easily.
HISTORY = 3600
#: The slowest rule about requests forgets a failure after 30 minutes.
AFTERMATH = 35 * 60


class Prometheus:
    def __init__(self, directory: pathlib.Path, target: int, speed: float) -> None:
        self.speed = speed
        [self.port] = free_ports(1)
        durations = r"(\[|(?<=[smhd]):|for: |interval: |offset )(\d+)([smhd])\b"
        rules = re.sub(durations, lambda found: found[1] + self.scaled(int(found[2]) * SECONDS[found[3]]), RULES.read_text())
        (directory / RULES.name).write_text(rules)
        config = {
            "global": {"scrape_interval": self.scaled(30), "evaluation_interval": self.scaled(60)},
            "rule_files": [RULES.name],
            "scrape_configs": [{"job_name": "bellwether", "static_configs": [{"targets": [f"127.0.0.1:{target}"]}]}],
        }
        path = directory / "prometheus.yaml"
        path.write_text(json.dumps(config))
        files = [f"--config.file={path}", f"--storage.tsdb.path={directory}/samples"]
        options = [f"--web.listen-address=127.0.0.1:{self.port}", f"--query.lookback-delta={self.scaled(300)}"]
        self.process = Process(["prometheus", *files, *options], path.with_suffix(".log"))

    def scaled(self, seconds: float) -> str:
        return f"{round(1000 * seconds / self.speed)}ms"

    def get(self, path: str, **parameters: object) -> Any:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/api/v1/{path}?{urllib.parse.urlencode(parameters)}", timeout=10) as body:
            return json.load(body)["data"]

    def is_scraping(self) -> bool:
        try:
            return bool(self.get("query", query=f"max_over_time(up[{self.scaled(120)}]) == 1")["result"])
        except OSError:
            return False

    async def ready(self) -> None:
        await Place("127.0.0.1", self.port).listening(self.process)
        until = time.monotonic() + PATIENCE + 30 / self.speed
        while not await asyncio.to_thread(self.is_scraping):
            if time.monotonic() > until:
                raise RuntimeError(f"Prometheus does not scrape the proxy: {self.process.said()}")
            await asyncio.sleep(0.5)

    def alerts(self, start: float, began: float) -> dict[str, tuple[float, float | None]]:
        """When each alert fired first and last, in seconds since the fault began. None if it still fires."""
        # Either would end an alert for the wrong reason.
        if not self.is_scraping():
            raise RuntimeError("Prometheus has lost the proxy")
        rules = [rule for group in self.get("rules")["groups"] for rule in group["rules"]]
        if errors := [f"{rule['name']}: {rule.get('lastError')}" for rule in rules if rule["health"] != "ok"]:
            raise RuntimeError(f"Prometheus cannot evaluate {errors[0]}")
        firing = {rule["name"] for rule in rules if rule["state"] == "firing"}
        wall = time.time() - time.monotonic()
        query = 'count by (alertname) (ALERTS{alertstate="firing"})'
        found = {}
        for series in self.get("query_range", query=query, start=wall + start, end=time.time(), step=30 / self.speed)["result"]:
            name = series["metric"]["alertname"]
            moments = [round(moment - wall - began, 2) for moment, _ in series["values"]]
            found[name] = (moments[0], None if name in firing else moments[-1])
        return found
