"""Compares two answers message by message, and collects the differences in groups."""

import collections
import itertools
import re
import struct
import threading
from collections.abc import Sequence

from statements import ALL_SETTINGS
from unavoidable import Unavoidable
from wire import LOST, Connection, Message, columns, fields

REQUESTS = {
    "Q": "Query", "P": "Parse", "B": "Bind", "D": "Describe", "E": "Execute", "C": "Close", "S": "Sync", "H": "Flush",
    "d": "CopyData", "c": "CopyDone", "f": "CopyFail", "X": "Terminate",
}  # fmt: skip
ANSWERS = {
    "1": "ParseComplete", "2": "BindComplete", "3": "CloseComplete", "t": "ParameterDescription", "T": "RowDescription", "n": "NoData",
    "D": "DataRow", "C": "CommandComplete", "I": "EmptyQueryResponse", "s": "PortalSuspended", "E": "Error", "N": "Notice",
    "A": "Notification", "G": "CopyInResponse", "H": "CopyOutResponse", "d": "CopyData", "c": "CopyDone", "K": "BackendKeyData",
    "Z": "ReadyForQuery", LOST: "nothing:",
}  # fmt: skip
NOTHING = Message(LOST, b"end of the answer")


def normalized(connection: Connection, answer: list[Message]) -> list[Message]:
    """Removes what the protocol leaves open: the order and repetition of parameter reports, and where in the source an error arose.

    Each ReadyForQuery gets the parameters that have changed for the client since the last one.
    """
    result = []
    before = connection.parameters
    for message in answer:
        if message.kind == "S":
            name, value, _ = message.body.split(b"\0")
            connection.parameters = {**connection.parameters, name: value}
            continue
        if message.kind == "Z" and before is not connection.parameters:
            changes = sorted(connection.parameters.items() - before.items())
            message = message._replace(body=message.body + b"".join(b" %s=%s" % change for change in changes))
            before = connection.parameters
        elif message.kind in "EN":
            message = message._replace(body=b"\0".join(field for field in message.body.split(b"\0") if field[:1] not in b"FLR"))
        result.append(message)
    return result


def first_difference(
    direct: list[Message], pooled: list[Message], accepted: Sequence[Unavoidable], seen: collections.Counter[str]
) -> tuple[Message, Message] | None:
    """Counts the accepted differences in `seen`. An accepted error ends the comparison, because it replaces the rest of the answer."""
    for ours, theirs in itertools.zip_longest(direct, pooled, fillvalue=NOTHING):
        if ours[:2] == theirs[:2]:
            continue
        if not (rule := next((rule for rule in accepted if rule.explains(ours, theirs)), None)):
            return ours, theirs
        seen[rule.reason] += 1
        if theirs.kind == "E" or rule.shifts_rest:
            return None if pooled[-1].kind == "Z" else (direct[-1], pooled[-1])
    return None


def shortened(text: str) -> str:
    return text if len(text) <= 500 else f"{text[:500]}… ({len(text)} characters)"


def show_request(message: Message) -> str:
    parts = [repr(part.decode(errors="replace").replace(ALL_SETTINGS, "SELECT <all settings>")) for part in message.body.split(b"\0")]
    if message.kind == "B":
        values = message.body.split(b"\0", 2)[2]
        parts[2:] = [str(columns(Message("D", values[2:-4]))), "binary" * values[-1]]
    elif message.kind == "E":
        parts[1:] = [f"limit {limit}" for limit in struct.unpack("!i", message.body[-4:]) if limit]
    else:
        parts = parts[: {"P": 2, "S": 0, "H": 0, "X": 0, "c": 0}.get(message.kind, 1)]
    return shortened(" ".join([REQUESTS[message.kind], *parts]).strip())


def show_answer(message: Message) -> str:
    if message.kind == "D":
        content = str(columns(message))
    elif message.kind == "T":
        content = " ".join(name.decode() + ":" + rest.hex() for name, rest in re.findall(rb"(?s)([^\0]*)\0(.{18})", message.body[2:]))
    elif message.kind in "EN":
        content = " ".join(text for name, text in fields(message).items() if name != "V")
    else:
        content = repr(message.body.rstrip(b"\0"))[2:-1]
    return shortened(f"{ANSWERS.get(message.kind, message.kind)} {content}".strip())


def title(direct: Message, pooled: Message) -> str:
    """Describes a difference without the details in which similar ones vary."""

    def outline(message: Message) -> str:
        if message.kind == "Z":
            return "ReadyForQuery " + message.body[:1].decode() + " with parameters" * (len(message.body) > 1)
        return show_answer(message)[:110] if message.kind in ("E", "N", "C", LOST) else ANSWERS.get(message.kind, message.kind)

    is_about_statement = direct.kind == pooled.kind == "D" and ";" not in direct.sql
    where = " for " + re.sub(r"'[^']*'|\$\d", "…", direct.sql)[:70] if is_about_statement else ""
    return re.sub(r"\b(?!\d{5}\b)\d+\b|(?<=[a-z_])\d+", "N", f"Direct: {outline(direct)}. Pooled: {outline(pooled)}{where}")


class Findings:
    """All clients report here."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.counts: collections.Counter[str] = collections.Counter()
        self.examples: dict[str, str] = {}

    def add(self, heading: str, example: str) -> None:
        with self.lock:
            self.counts[heading] += 1
            self.examples[heading] = min(self.examples.get(heading, example), example, key=len)

    def show(self) -> None:
        for heading, count in self.counts.most_common():
            print(f"\n=== {count} × {heading}\n{self.examples[heading]}")
