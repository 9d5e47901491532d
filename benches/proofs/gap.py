"""The primary of an asynchronous group loses its replicas, goes on acknowledging writes, and dies.

Whatever it acknowledged alone is gone with it. With `ack` on the route the proxy has looked whether a replica has a write
before it says so; then these clients were told `executed-unreplicated` instead. The control has the same leader and no `ack`.
"""

import asyncio

from client import History
from postgres import Postgres
from stale import Writer, config, settled

WRITERS = 8
#: How long it is alone: shorter than its leader key lives, so nobody takes over before it dies.
ALONE = 3.0


async def run(lab, ack):
    network = lab.network(4)
    if not network.can_cut:
        return {"refused": "nobody can be cut off here"}
    postgres = lab.keep(Postgres(lab, network))
    old = await postgres.start()
    proxy = lab.proxy("proxy", config(postgres, "patroni", ack))
    await proxy.steady("db")
    history, until = History(), asyncio.Event()
    writers = [Writer(number, proxy.ports["web"], history, until) for number in range(1, WRITERS + 1)]
    working = asyncio.gather(*(writer.run() for writer in writers))
    await asyncio.sleep(3)
    for other in postgres.numbers:
        if other != old:
            network.cut(old, other)
    await asyncio.sleep(ALONE)
    postgres.kill(old)
    network.mend()
    final = await settled(postgres)
    await proxy.steady("db")
    await asyncio.sleep(3)
    until.set()
    await working
    return {
        "counts": history.counts,
        "history": history.save(lab.directory / "run.history", await asyncio.to_thread(postgres.log, final)),
        "faults": ["cut off, then killed"],
        "figures": [f"{history.counts.get('writes executed-unreplicated', 0)} said to be unreplicated"],
    }
