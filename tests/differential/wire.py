"""A PostgreSQL client that sends any sequence of protocol messages, and returns every message of the answer."""

import base64
import collections
import contextlib
import functools
import hashlib
import hmac
import secrets
import socket
import struct
from collections.abc import Sequence
from typing import NamedTuple

PASSWORD = "only-for-this-test"
TIMEOUT = 20
# The server's messages that complete the answer to each of the client's.
ENDS = {"P": "1", "B": "2", "C": "3", "D": "Tn", "E": "CIs", "Q": "Z", "S": "Z"}
# Takes the place of a message when the connection closes or times out.
LOST = "!"


class Message(NamedTuple):
    kind: str
    body: bytes = b""
    # The statement that a request is about, or that an answer belongs to. It is not sent.
    sql: str = ""

    def encode(self) -> bytes:
        return self.kind.encode() + struct.pack("!i", len(self.body) + 4) + self.body


SYNC, FLUSH, TERMINATE, COPY_DONE = Message("S"), Message("H"), Message("X"), Message("c")


def strings(*texts: str) -> bytes:
    return b"".join(text.encode() + b"\0" for text in texts)


def query(sql: str) -> Message:
    return Message("Q", strings(sql), sql)


def parse(name: str, sql: str) -> Message:
    return Message("P", strings(name, sql) + b"\0\0", sql)


def bind(portal: str, name: str, values: Sequence[str] = (), is_binary: bool = False) -> Message:
    encoded = b"".join(struct.pack("!i", len(value)) + value for value in map(str.encode, values))
    return Message("B", strings(portal, name) + struct.pack("!hh", 0, len(values)) + encoded + struct.pack("!hh", 1, is_binary))


def describe(target: str, name: str) -> Message:
    return Message("D", strings(target + name))


def execute(portal: str, limit: int = 0, sql: str = "") -> Message:
    return Message("E", strings(portal) + struct.pack("!i", limit), sql)


def close(target: str, name: str) -> Message:
    return Message("C", strings(target + name))


def columns(row: Message) -> list[bytes | None]:
    values: list[bytes | None] = []
    at = 2
    while at < len(row.body):
        (length,) = struct.unpack_from("!i", row.body, at)
        values.append(None if length < 0 else row.body[at + 4 : at + 4 + length])
        at += 4 + max(length, 0)
    return values


def fields(error: Message) -> dict[str, str]:
    return {field[0]: field[1:] for field in error.body.decode(errors="replace").split("\0") if field}


@functools.cache
def client_key(salt: str, rounds: int) -> bytes:
    return hmac.digest(hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), base64.b64decode(salt), rounds), b"Client Key", "sha256")


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), TIMEOUT)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.unanswered: collections.deque[Message] = collections.deque()
        # After an error in the extended protocol, the server skips everything up to the next Sync.
        self.is_skipping = False
        self.parameters: dict[bytes, bytes] = {}

    def log_in(self, **parameters: str) -> list[Message]:
        """Authenticates with SCRAM, and returns the messages that follow."""
        self.write(Message("", b"\0\3\0\0" + strings(*(text for pair in parameters.items() for text in pair), "")).encode())
        if (offer := self.read()).kind != "R":
            return [offer]
        first = f"n=,r={secrets.token_hex(9)}"
        self.write(Message("p", strings("SCRAM-SHA-256") + struct.pack("!i", len(first) + 3) + f"n,,{first}".encode()).encode())
        if (challenge := self.read()).kind != "R":
            return [challenge]
        nonce, salt, rounds = (part[2:] for part in challenge.body[4:].decode().split(","))
        key, last = client_key(salt, int(rounds)), f"c=biws,r={nonce}"
        signature = hmac.digest(hashlib.sha256(key).digest(), f"{first},{challenge.body[4:].decode()},{last}".encode(), "sha256")
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()
        self.write(Message("p", f"{last},p={proof}".encode()).encode())
        return [message for message in self.answer([SYNC]) if message.kind != "R"]

    def write(self, data: bytes) -> None:
        # The next read reports a closed connection.
        with contextlib.suppress(OSError):
            self.socket.sendall(data)

    def read(self, sql: str = "") -> Message:
        try:
            kind, length = struct.unpack("!ci", self.input.read(5))
            return Message(kind.decode("latin-1"), self.input.read(length - 4), sql)
        except TimeoutError:
            return Message(LOST, b"no answer")
        except (OSError, struct.error):
            return Message(LOST, b"connection closed")

    def answer(self, sent: Sequence[Message]) -> list[Message]:
        """Reads until the server has answered these messages, or waits for the data of a COPY."""
        self.unanswered.extend(message for message in sent if message.kind in ENDS)
        answer = []
        while self.unanswered:
            request = self.unanswered[0]
            self.is_skipping &= request.kind != "S"
            while not self.is_skipping:
                answer.append(message := self.read(request.sql))
                if message.kind in (LOST, "G"):
                    # The server ignores a Sync that arrives during a COPY.
                    self.unanswered = collections.deque([request])
                    return answer
                if message.kind in ENDS[request.kind]:
                    break
                self.is_skipping = message.kind == "E" and request.kind not in "QS"
            self.unanswered.popleft()
        return answer

    def rows(self, sql: str) -> list[tuple[str, ...]]:
        """Runs a query of the test itself, which must succeed."""
        self.write(query(sql).encode())
        answer = self.answer([query(sql)])
        if failures := [message for message in answer if message.kind in ("E", LOST)]:
            raise RuntimeError(f"{sql[:200]}: {failures[0].body!r}")
        return [tuple((value or b"").decode() for value in columns(row)) for row in answer if row.kind == "D"]

    def close(self, is_reset: bool = False) -> None:
        if is_reset:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.input.close()
        self.socket.close()
