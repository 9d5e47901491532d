import asyncio
import sys

import asyncpg
from lines import LINGER, TABLE, failure


class Notes:
    pool: asyncpg.Pool | None = None

    async def open(self, url: str) -> None:
        self.pool = await asyncpg.create_pool(url)

    async def write(self, key: str) -> None:
        async with self.pool.acquire() as connection, connection.transaction():
            await connection.execute(f"INSERT INTO {TABLE} (key) VALUES ($1)", key)
            await asyncio.sleep(LINGER)

    async def read(self, key: str) -> str:
        return "found" if await self.pool.fetch(f"SELECT id, key FROM {TABLE} WHERE key = $1", key) else "missing"

    async def close(self, _: str) -> None:
        pool, self.pool = self.pool, None
        if pool:
            await pool.close()

    async def answer(self, number: str, verb: str, argument: str) -> None:
        try:
            answer = await getattr(self, verb)(argument) or "ok"
        except Exception as error:  # noqa: BLE001 -- the harness judges it
            answer = failure(error)
        print(number, answer, flush=True)


async def main() -> None:
    notes = Notes()
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async with asyncio.TaskGroup() as requests:
        async for line in lines:
            requests.create_task(notes.answer(*line.decode().split()))


asyncio.run(main())
