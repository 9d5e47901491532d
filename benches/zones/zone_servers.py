"""The servers of three zones, and what goes wrong in the caller's own zone. They sleep instead of working."""

import asyncio
import contextlib
import random
import time
from dataclasses import dataclass, field

ZONES = ["a", "b", "c"]
LOCAL = ZONES[0]
#: Median time of a request, in seconds.
SERVICE_TIME = 0.06
#: Requests per second that a local server accepts in the row `quota`. That is ample for a sixth of the traffic, and too little for half.
QUOTA = 12

ROWS = {
    "healthy": "is healthy",
    "failing": "fails 30 % of its requests",
    "slow": "is 15 times slower",
    "frozen": "is frozen",
    "quota": "has a quota for half of the traffic",
    "small": "has workers for two thirds of the traffic",
    "few": "has the same workers in a single server",
}


def zones_of_servers(row: str) -> list[str]:
    """Envoy ignores zones in clusters of fewer than six endpoints."""
    return [LOCAL, *ZONES[1:] * 3] if row == "few" else ZONES * 2


@dataclass
class Site:
    """What the servers of one contender share."""

    rng: random.Random
    condition: str = "healthy"
    #: The time of each attempt, and whether it arrived in the caller's zone.
    arrivals: list[tuple[float, bool]] = field(default_factory=list)


class Server:
    def __init__(self, site: Site, zone: str, workers: int) -> None:
        self.site = site
        self.zone = zone
        self.workers = asyncio.Semaphore(workers)
        self.tokens = float(QUOTA)
        self.refilled = time.monotonic()

    @property
    def condition(self) -> str:
        return self.site.condition if self.zone == LOCAL else "healthy"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Requests have no bodies. Health checks pass unless the server is frozen."""
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            while True:
                is_check = b" /healthz " in await reader.readuntil(b"\r\n\r\n")
                if not is_check:
                    self.site.arrivals.append((time.monotonic(), self.zone == LOCAL))
                while self.condition == "frozen":
                    await asyncio.sleep(0.1)
                status = 200 if is_check else await self.work()
                writer.write(b"HTTP/1.1 %d X\r\ncontent-length: 0\r\n\r\n" % status)

    async def work(self) -> int:
        needed = SERVICE_TIME * self.site.rng.lognormvariate(0, 0.3)
        match self.condition:
            case "failing" if self.site.rng.random() < 0.3:
                return 500
            case "quota" if not self.take_token():
                return 429
            case "slow":
                await asyncio.sleep(15 * needed)
            case "small" | "few":
                async with self.workers:
                    # The queue is gone when the fault ends.
                    await asyncio.sleep(0 if self.site.condition == "healthy" else needed)
            case _:
                await asyncio.sleep(needed)
        return 200

    def take_token(self) -> bool:
        now = time.monotonic()
        self.tokens = min(QUOTA, self.tokens + QUOTA * (now - self.refilled))
        self.refilled = now
        if self.tokens < 1:
            return False
        self.tokens -= 1
        return True
