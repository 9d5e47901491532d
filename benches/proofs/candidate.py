"""A service without an election of its own: answers health checks and writes, and asks the proxy beside it whether it leads.

    candidate.py NUMBER ADDRESS ADMIN LOG MISTAKE

Each time in which it believes that it leads becomes a line of the log. SIGUSR1 pauses it at the worst moment: between a response of
the proxy and its use. With the mistake `counts from answer` it adds the promised time to the arrival of the response instead of
the sending of the request.
"""

import asyncio
import contextlib
import json
import signal
import sys
import time
from typing import TextIO

from client import Client, Lost, NotSent


async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answers every request of a connection with 200."""
    try:
        while head := await reader.readuntil(b"\r\n\r\n"):
            length = [line.split(b":")[1] for line in head.lower().split(b"\r\n") if line.startswith(b"content-length:")]
            await reader.readexactly(int(length[0]) if length else 0)
            writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
    except (OSError, EOFError):
        pass
    writer.close()


async def main(number: str, address: str, admin: str, beliefs: TextIO, mistake: str) -> None:
    server = await asyncio.start_server(serve, *address.split(":"), backlog=4096)
    pause = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, pause.set)
    proxy = Client(*admin.split(":"))
    # A loopback address says nothing about who asks.
    asks = "/v1/leads/app" + f"?endpoint={address}" * address.startswith("127.")
    while server.is_serving():
        asked = time.monotonic_ns()
        said = {"for_ms": 0, "epoch": 0}
        with contextlib.suppress(Lost, NotSent):
            answer = await proxy.ask("GET", asks, fields={"host": "localhost"})
            said = answer.json() if answer.status == 200 else said
        if pause.is_set():
            pause.clear()
            signal.raise_signal(signal.SIGSTOP)
        now = time.monotonic_ns()
        until = (now if mistake == "counts from answer" else asked) + said["for_ms"] * 10**6
        if now < until:
            beliefs.write(json.dumps([int(number), said["epoch"], now, until]) + "\n")
        await asyncio.sleep(0.1)


if __name__ == "__main__":
    with open(sys.argv[4], "a", buffering=1, encoding="ascii") as log:
        asyncio.run(main(*sys.argv[1:4], log, sys.argv[5]))
