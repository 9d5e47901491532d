"""One session of a client. It sends the same bytes directly and through the pool, and compares the answers."""

import collections
import random
import time
from collections.abc import Sequence
from dataclasses import dataclass, field

import compare
from twins import Twins
from unavoidable import PROCESS_ID, UNLISTED, Unavoidable
from wire import LOST, Connection, Message

# A report shows this many of the session's exchanges.
HISTORY = 12


@dataclass
class Round:
    """What the clients have in common for some hundreds of transactions."""

    seed: int
    number: int
    twins: Twins
    pool_port: int
    role: str
    topics: list[str]
    # The names of the functions in shapes.py that clients use, and the share of simple queries where there is a choice.
    shapes: list[str]
    simple: float
    # Each session takes one of these sets of startup parameters.
    startups: list[dict[str, str]]
    findings: compare.Findings
    # For each session that a difference has stopped, the first turn whose writes cannot be compared.
    stopped: dict[int, int] = field(default_factory=dict)


class Ended(Exception):
    """The session has disconnected, or cannot go on after a difference."""


class Session:
    def __init__(self, plan: Round, client: int, number: int) -> None:
        self.plan, self.client, self.number = plan, client, number
        self.random = random.Random(f"{plan.seed} {number}")
        self.startup = self.random.choice(plan.startups)
        self.direct, self.pooled = Connection(plan.twins.port), Connection(plan.pool_port)
        self.history: collections.deque[tuple[Sequence[Message], list[Message]]] = collections.deque(maxlen=HISTORY)
        self.accepted: collections.Counter[str] = collections.Counter()
        self.turn = self.transactions = 0
        # The transaction status of the last ReadyForQuery.
        self.status = "I"
        # The names under which the script has prepared statements, and their templates.
        self.prepared: dict[str, str] = {}

    def log_in(self) -> None:
        self.plan.twins.align_sequences(self.client, self.number)
        direct, pooled = (
            connection.log_in(user=self.plan.role, database=database, **self.startup)
            for connection, database in zip((self.direct, self.pooled), self.plan.twins.names, strict=True)
        )
        self.check([], direct, pooled, [PROCESS_ID])

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def write(self, data: bytes) -> None:
        """Sometimes the proxy gets the bytes in two parts, split anywhere."""
        split = self.random.randrange(len(data)) if self.chance(0.02) else 0
        if split:
            self.pooled.write(data[:split])
            time.sleep(0.0005)
        self.pooled.write(data[split:])
        self.direct.write(data)

    def send(self, *messages: Message, accept: Sequence[Unavoidable] = ()) -> list[Message]:
        """Returns the direct answer, which alone may influence the script."""
        self.write(b"".join(message.encode() for message in messages))
        direct = self.check(messages, self.direct.answer(messages), self.pooled.answer(messages), accept)
        for message in direct:
            if message.kind == "Z":
                self.status = chr(message.body[0])
                self.transactions += self.status == "I"
        return list(direct)

    def check(self, sent: Sequence[Message], direct: list[Message], pooled: list[Message], accept: Sequence[Unavoidable]) -> list[Message]:
        direct, pooled = compare.normalized(self.direct, direct), compare.normalized(self.pooled, pooled)
        self.history.append((sent, direct))
        if direct and direct[-1].kind == LOST:
            self.stop("The direct connection has failed, so the test or the server is at fault", pooled)
        if direct != pooled and (difference := compare.first_difference(direct, pooled, [*accept, UNLISTED], self.accepted)):
            self.stop(compare.title(*difference), pooled, difference)
        return direct

    def stop(self, title: str, pooled: list[Message], difference: Sequence[Message] = ()) -> None:
        plan = self.plan
        lines = [
            f"Seed {plan.seed}, round {plan.number} ({', '.join(plan.topics)}), database {plan.twins.names[1]}, role {plan.role}",
            f"Client {self.client}, session {self.number}, turn {self.turn}, startup parameters {self.startup}",
        ]
        for sent, answer in self.history:
            outcome = " ".join(compare.show_answer(message)[:60] for message in answer if message.kind in "EZ")
            lines.append(f"  > {' | '.join(map(compare.show_request, sent))}" + f"    [{outcome}]" * bool(outcome) if sent else "  > login")
        for side, answer in (("direct", self.history[-1][1]), ("pooled", pooled)):
            lines.append(f"  {side}: " + " | ".join(compare.show_answer(message)[:150] for message in answer)[:3000])
        if difference:
            lines.append("  first difference: " + "  <>  ".join(map(compare.show_answer, difference)))
        plan.findings.add(title, "\n".join(lines))
        # If only the last ReadyForQuery differs, both sides have acknowledged the same writes in this turn too.
        plan.stopped[self.number] = self.turn + (pooled[:-1] == self.history[-1][1][:-1] and {each.kind for each in difference} == {"Z"})
        self.disconnect()

    def disconnect(self, is_reset: bool = False) -> None:
        self.direct.close(is_reset)
        self.pooled.close(is_reset)
        raise Ended
