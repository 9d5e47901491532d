"""Clients that write numbered rows through a proxy for as long as a cell lasts."""

import asyncio
import dataclasses
import time
from collections.abc import Iterator

from maintenance.systems import FAILURES, Connection, System

PAUSE = 0.2
#: A client gives up on a write after this long, and connects again for the next one.
PATIENCE = 5.0


@dataclasses.dataclass
class Write:
    number: int
    began: float
    ended: float
    #: Empty if the write was acknowledged.
    error: str


class Writer:
    """Either keeps its connection until that fails, as a pool does, or connects for each write. A write is never repeated."""

    def __init__(self, system: System, port: int, numbers: Iterator[int], keeps_connection: bool) -> None:
        self.system, self.port, self.numbers, self.keeps_connection = system, port, numbers, keeps_connection
        self.kind = "kept connection" if keeps_connection else "new connections"
        self.connection: Connection | None = None
        self.writes: list[Write] = []

    async def work(self) -> None:
        try:
            while True:
                await self.write(next(self.numbers))
                await asyncio.sleep(PAUSE)
        finally:
            self.disconnect()

    async def write(self, number: int) -> None:
        began, error = time.monotonic(), ""
        try:
            async with asyncio.timeout(PATIENCE):
                self.connection = self.connection or await self.system.connect(self.port)
                await self.connection.write(number)
        except FAILURES as failure:
            error = repr(failure)
        self.writes.append(Write(number, began, time.monotonic(), error))
        if error or not self.keeps_connection:
            self.disconnect()

    def disconnect(self) -> None:
        if self.connection:
            self.connection.close()
        self.connection = None

    def has_written_since(self, moment: float) -> bool:
        return any(write.began > moment and not write.error for write in self.writes)
