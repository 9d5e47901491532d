"""The ways in which a client sends statements. Each function in SHAPES may also run inside a transaction."""

from collections.abc import Sequence

from session import Session
from templates import bound, choose, literal
from unavoidable import LATE_DESCRIBE, Unavoidable
from wire import COPY_DONE, FLUSH, SYNC, Message, bind, close, describe, execute, parse, query, strings

# All clients use the same few names for different statements.
NAMES = ["s1", "s2", "s3", "s4"]
BEGINS = ["BEGIN", "BEGIN", "BEGIN", "START TRANSACTION ISOLATION LEVEL REPEATABLE READ", "BEGIN READ ONLY"]


def extended(session: Session, template: str) -> list[Message]:
    """Runs a template as the unnamed statement, without a Sync."""
    sql, values = bound(session, template) if session.chance(0.8) else (literal(session, template), [])
    described = [describe("P", "")] * session.chance(0.7)
    return [parse("", sql), bind("", "", values, session.chance(0.2)), *described, execute("", sql=sql)]


def request(session: Session, template: str) -> list[Message]:
    return [query(literal(session, template))] if session.chance(session.plan.simple) else [*extended(session, template), SYNC]


def run(session: Session, template: str, *accept: Unavoidable) -> list[Message]:
    return session.send(*request(session, template), accept=accept)


def has_failed(answer: Sequence[Message]) -> bool:
    return any(message.kind == "E" for message in answer)


def is_unsynced(messages: Sequence[Message]) -> bool:
    return bool(messages) and messages[-1].kind not in "QS"


def several(session: Session, is_pipelined: bool = False) -> list[str]:
    """A few templates, sometimes with a transaction that begins or ends among them."""
    templates = [choose(session, is_pipelined) for _ in range(session.random.randint(2, 4))]
    if session.chance(0.3):
        templates.insert(session.random.randrange(len(templates)), "BEGIN")
        templates.insert(session.random.randint(1, len(templates)), session.random.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
    return templates


def single(session: Session) -> None:
    run(session, choose(session))


def multi_statement(session: Session) -> None:
    session.send(query("\n; ".join(literal(session, template) for template in several(session))))


def pipeline(session: Session) -> None:
    """Sends everything before it reads. A simple query only follows a Sync, or PostgreSQL 18 would fail with an internal error."""
    messages: list[Message] = []
    for template in several(session, is_pipelined=True):
        if session.chance(0.35):
            messages += [SYNC] * is_unsynced(messages) + request(session, template)
        else:
            messages += extended(session, template)
    session.send(*messages, *[SYNC] * (is_unsynced(messages) or session.chance(0.1)))


def flushed(session: Session) -> None:
    """Waits for answers before it sends the Sync."""
    for _ in range(session.random.randint(1, 2)):
        messages = extended(session, choose(session, is_pipelined=True))
        split = session.random.randint(1, len(messages))
        session.send(*messages[:split], FLUSH)
        if messages[split:]:
            session.send(*messages[split:], FLUSH)
    session.send(SYNC)


def described_first(session: Session) -> None:
    """The unnamed statement has to outlive a Sync."""
    sql, values = bound(session, choose(session))
    if not has_failed(session.send(parse("", sql), describe("S", ""), SYNC)):
        for _ in range(session.random.randint(1, 2)):
            session.send(bind("", "", values), execute("", sql=sql), SYNC)


def named(session: Session) -> None:
    """Prepares, executes or closes a named statement, which `DISCARD ALL` may have removed."""
    name = session.random.choice(NAMES)
    messages: list[Message] = []
    if name in session.prepared and session.chance(0.15):
        del session.prepared[name]
        session.send(*session.random.choice([[close("S", name), SYNC], [query(f"DEALLOCATE {name}")]]))
        if session.chance(0.2):
            session.send(describe("S", name), SYNC, accept=[LATE_DESCRIBE])
        return
    if name not in session.prepared or session.chance(0.03):
        template = choose(session)
        messages = [parse(name, bound(session, template)[0]), *[describe("S", name)] * session.chance(0.5)]
        if session.chance(0.5):
            if not has_failed(session.send(*messages, SYNC)):
                session.prepared[name] = template
            return
    else:
        template = session.prepared[name]
    sql, values = bound(session, template)
    answer = session.send(*messages, bind("", name, values), describe("P", ""), execute("", sql=sql), SYNC)
    if answer[0].kind == "1":
        session.prepared[name] = template


def portal(session: Session) -> None:
    """Fetches a few rows at a time. A Sync closes the portal unless a transaction is open."""
    name, end = session.random.choice(["", "p1"]), session.random.choice([FLUSH, SYNC])
    sql, values = bound(session, "SELECT n, $session::int, name FROM generate_series(1, 7) n, item ORDER BY 1")
    answer = session.send(parse("", sql), bind(name, "", values), execute(name, 2, sql), end)
    if name and session.chance(0.5):
        answer += session.send(*extended(session, choose(session, is_pipelined=True)), end)
    # Executing a leftover portal in a failed transaction can crash PostgreSQL 15.
    for _ in range(0 if has_failed(answer) else session.random.randint(0, 2)):
        session.send(execute(name, 3, sql), end)
    session.send(*[close("P", name)] * session.chance(0.7), SYNC)


def start_copy(session: Session, table: str) -> list[Message] | None:
    """Sends rows without ending the COPY. Returns what must follow its end, or None if the server has refused it."""
    messages = request(session, f"COPY {table} (session, turn, value) FROM STDIN")
    if session.send(*messages)[-1].kind != "G":
        return None
    data = "".join(f"{session.number}\t{session.turn}\t{value}\n" for value in range(session.random.randint(1, 4))).encode()
    split = session.random.randrange(len(data))
    session.write(Message("d", data[:split]).encode() + Message("d", data[split:]).encode())
    return [SYNC] * (messages[-1] == SYNC)


def copy(session: Session) -> None:
    table = "{own}" if "sequences" in session.plan.topics and session.chance(0.5) else "entry"
    if session.chance(0.4):
        run(session, "COPY (SELECT turn, value FROM entry WHERE session = {session} ORDER BY 1 DESC, 2 LIMIT 5) TO STDOUT")
    elif (sync := start_copy(session, table)) is not None:
        failures = [[Message("f", strings("given up"))], [Message("d", b"not a row\n"), COPY_DONE]]
        fails = "errors" in session.plan.topics and session.chance(0.4)
        session.send(*(session.random.choice(failures) if fails else [COPY_DONE]), *sync)


def end_transaction(session: Session) -> None:
    if session.status != "I":
        run(session, session.random.choice(["COMMIT", "COMMIT", "END", "ROLLBACK"]))


def transaction(session: Session) -> None:
    """Inside another transaction, it is a savepoint."""
    if session.status == "T":
        run(session, "SAVEPOINT a")
        any_shape(session)
        run(session, "ROLLBACK TO a" if session.status == "E" or session.chance(0.5) else "RELEASE a")
        return
    run(session, session.random.choice(BEGINS))
    if session.chance(0.1):
        run(session, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    for _ in range(session.random.randint(0, 4)):
        any_shape(session)
        if session.status != "T" and session.chance(0.7):
            break
        if session.chance(0.03):
            run(session, "COMMIT AND CHAIN")
    end_transaction(session)


WEIGHTS = {single: 8, named: 6, transaction: 5, pipeline: 3, multi_statement: 2, flushed: 2, described_first: 2, portal: 1, copy: 1}
SHAPES = {shape.__name__: shape for shape in WEIGHTS}


def any_shape(session: Session) -> None:
    shapes = [SHAPES[name] for name in session.plan.shapes]
    session.random.choices(shapes, [WEIGHTS[shape] for shape in shapes])[0](session)
