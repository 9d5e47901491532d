"""What a client does and what it is told: requests over kept connections, and the history of them for the judges.

A client that gets no answer must know one thing: whether anybody can have read its request. `NotSent` says that nobody
can; everything else that breaks is `Lost`, and may have been executed.
"""

import asyncio
import dataclasses
import json
import socket
import time

#: Longer than the proxy holds anything.
PATIENCE = 15.0


class NotSent(Exception):
    """There was no connection."""


class Lost(Exception):
    """The request was on its way, and no whole answer came."""


@dataclasses.dataclass
class Answer:
    status: int
    fields: dict
    body: bytes

    @property
    def outcome(self):
        """What the proxy says became of a write that failed."""
        return self.fields.get("x-bellwether-outcome")

    def json(self):
        return json.loads(self.body)


class Client:
    """Requests to one address; connections are kept, the last used first."""

    def __init__(self, address, port):
        self.address, self.port = address, port
        self.idle = []

    async def ask(self, method, path, body=b"", fields=None, patience=PATIENCE):
        reader, writer = await self.connection()
        lines = [f"{method} {path} HTTP/1.1", f"content-length: {len(body)}"]
        lines += [f"{name}: {value}" for name, value in ({"host": "proofs.test"} | (fields or {})).items()]
        try:
            async with asyncio.timeout(patience):
                writer.write("\r\n".join(lines).encode() + b"\r\n\r\n" + body)
                answer = await read(reader)
        except (OSError, EOFError, TimeoutError, ValueError) as problem:
            writer.transport.abort()
            raise Lost(type(problem).__name__) from problem
        except asyncio.CancelledError:
            writer.transport.abort()
            raise
        if answer.fields.get("connection", "").lower() == "close":
            writer.close()
        else:
            self.idle.append((reader, writer))
        return answer

    async def connection(self):
        while self.idle:
            reader, writer = self.idle.pop()
            if not reader.at_eof() and not writer.transport.is_closing():
                return reader, writer
        try:
            async with asyncio.timeout(2):
                reader, writer = await asyncio.open_connection(self.address, self.port)
        except (OSError, TimeoutError) as problem:
            raise NotSent(str(problem)) from problem
        writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return reader, writer

    def close(self):
        for _, writer in self.idle:
            writer.transport.abort()
        self.idle.clear()


async def read(reader):
    """A whole answer."""
    head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")
    fields = {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in head[1:] if line)}
    status = int(head[0].split(" ")[1])
    if fields.get("transfer-encoding", "").lower() == "chunked":
        body = b""
        while size := int((await reader.readuntil(b"\r\n")).split(b";")[0], 16):
            body += (await reader.readexactly(size + 2))[:-2]
        # Trailers, if any, end with an empty line.
        while await reader.readuntil(b"\r\n") != b"\r\n":
            pass
    else:
        body = await reader.readexactly(int(fields.get("content-length", 0)))
    return Answer(status, fields, body)


class History:
    """Operations as the judges read them (`tests/checkers/src/history.rs`), and the figures that a table needs."""

    def __init__(self):
        self.lines = []
        self.counts = {}

    def add(self, session, key, call, kind, outcome, notes=(), ret=None):
        """An operation that has just ended, unless it is said when. `kind` is `read`, `write 7` or `cas 6 7`."""
        words = [str(session), key, f"{call}..{ret or time.monotonic_ns()}", kind, "->", str(outcome), *notes]
        self.lines.append(" ".join(words))
        what = "reads" if kind == "read" else "writes"
        self.count(what)
        if outcome in ("unknown", "not-executed", "refused", "executed-by-stale-leader", "executed-unreplicated"):
            self.count(f"{what} {outcome}")

    def count(self, what):
        self.counts[what] = self.counts.get(what, 0) + 1

    def save(self, path, applied):
        """`applied` is what the servers say that they have done: (position, key, value), in their order."""
        log = [f"applied {position} {key} {value}" for position, key, value in applied]
        path.write_text("\n".join(self.lines + log) + "\n")
        return str(path)


def outcome(answer):
    """What an answer that is no success says about the effect."""
    return answer.outcome or "unknown"
