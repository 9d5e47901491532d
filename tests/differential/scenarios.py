"""What a session does in each turn. A turn begins and ends outside a transaction."""

import time

import shapes
from session import Session
from shapes import end_transaction, extended, has_failed, request, run
from statements import ALL_SETTINGS, DRAWS, INSERT, PINS, VALUES
from templates import literal
from unavoidable import CACHED_VALUE, EMPTY_SETTING, LATE_CURRVAL, LATE_RANDOM, NEXT_CURRVAL, PROCESS_ID
from wire import FLUSH, TERMINATE, query


def ordinary(session: Session) -> None:
    shapes.any_shape(session)
    end_transaction(session)


def pause(session: Session) -> None:
    """Sometimes stays idle for long enough that the pool takes the connection away."""
    if session.chance(0.1):
        time.sleep(session.random.choice([0.002, 0.01, 0.03]))


def pinned(session: Session, topic: str) -> None:
    create, use, remove = PINS[topic]
    if session.chance(0.4):
        run(session, "BEGIN")
    run(session, session.random.choice(create))
    for _ in range(session.random.randint(1, 4)):
        run(session, session.random.choice(use))
        end_transaction(session)
        pause(session)
        ordinary(session)
    if topic == "listen":
        run(session, "NOTIFY channel_{session}, '{word}'", PROCESS_ID)
    if "disconnects" in session.plan.topics and session.chance(0.1):
        leave(session)
    run(session, session.random.choice(remove))


def recall(session: Session) -> None:
    """Draws a value, and asks for it in the same transaction, in the next statement, or later."""
    own = literal(session, "{own}")
    draw = session.random.choice([*DRAWS, "SELECT draw('{own}_id_seq')"]).replace("{own}", own)
    calls = ["lastval()", "last_drawn()", f"currval('{own}_id_seq')", f"currval(pg_get_serial_sequence('{own}', 'id'))"]
    ask = f"SELECT {session.random.choice(calls)}"
    if session.chance(0.25):
        draw = f"INSERT INTO shared {VALUES}"
        value = session.random.choice(["lastval()", "currval('shared_id_seq')"])
        ask = f"SELECT {value} = max(id) FROM shared WHERE session = $session"
    when = session.random.choice(["same transaction", "same query", "next statement", "later", "later transaction"])
    if when == "same query":
        session.send(query(literal(session, f"{draw}; {ask}")))
        return
    if when == "same transaction" or session.chance(0.2):
        run(session, "BEGIN")
    if has_failed(run(session, draw)):
        return
    if when == "same transaction":
        run(session, ask)
        return
    if session.status != "I":
        run(session, "COMMIT")
    if when != "next statement":
        pause(session)
        run(session, "SELECT name FROM item")
    if when == "later transaction":
        run(session, "BEGIN")
    run(session, ask, NEXT_CURRVAL if when == "next statement" else LATE_CURRVAL)
    if session.status != "I":
        run(session, "ROLLBACK")


def pry(session: Session) -> None:
    """Asks for values that the session has not drawn, which must fail."""
    asks = ["SELECT currval('{other}_id_seq')"]
    if session.turn == 0:
        asks += ["SELECT lastval()", "SELECT last_drawn()", "SELECT currval('shared_id_seq')", "SELECT currval('{own}_id_seq')"]
    if session.chance(0.4):
        run(session, "BEGIN")
        if session.turn > 0 and session.chance(0.5):
            run(session, session.random.choice(DRAWS))
    run(session, session.random.choice(asks))


def seed(session: Session) -> None:
    if session.chance(0.5):
        run(session, "SELECT count(*) FROM seeded WHERE value = (SELECT random()) AND client <> $client")
        return
    run(session, "BEGIN")
    run(session, session.random.choice(["SELECT setseed($client / 10.0)", "SET seed = 0.{client}", "SET LOCAL seed = 0.{client}"]))
    run(session, "SELECT n FROM generate_series(1, 5) n ORDER BY random()")
    end_transaction(session)
    if session.chance(0.2):
        run(session, "SELECT random()", LATE_RANDOM)


def leave(session: Session) -> None:
    """Disconnects. Nothing uncommitted may be stored. It uses no sequence, because the server may still run what it has sent."""
    ways = ["terminate", "last request", "idle", "transaction", "no sync", "unread", "half a message", "copy"]
    way = session.random.choice(ways if "disconnects" in session.plan.topics else ways[:1])
    if way == "last request":
        session.send(*request(session, INSERT), TERMINATE)
    elif way == "transaction":
        run(session, "BEGIN")
        run(session, INSERT)
        run(session, session.random.choice(["SET app.tenant = 'gone'", "SELECT 1 / 0", "SELECT pg_advisory_lock($session)"]))
    elif way == "no sync":
        session.send(*extended(session, INSERT), FLUSH)
    elif way == "unread":
        session.write(query(literal(session, f"BEGIN; {INSERT}; SET app.tenant = 'gone'; SELECT pg_sleep(0.002)")).encode())
    elif way == "half a message":
        session.write(query(literal(session, INSERT)).encode()[:-3])
    elif way == "copy":
        shapes.start_copy(session, "entry")
    if way == "terminate" or (way in ("transaction", "no sync", "unread") and session.chance(0.5)):
        session.write(TERMINATE.encode())
    session.disconnect(is_reset=way != "terminate" and session.chance(0.5))


def take_turn(session: Session) -> None:
    topic = session.random.choice(session.plan.topics)
    if session.turn == 0 and "currval" in session.plan.topics:
        pry(session)
    elif topic == "currval":
        (pry if session.chance(0.3) else recall)(session)
    elif topic == "seeds" and session.chance(0.5):
        seed(session)
    elif topic in PINS and session.chance(0.1):
        pinned(session, topic)
    elif topic == "cached" and session.chance(0.5):
        run(session, f"INSERT INTO cached {VALUES} RETURNING id", CACHED_VALUE)
    elif session.chance(0.02):
        run(session, "SELECT current_setting('app.tenant', true)", EMPTY_SETTING)
    elif session.chance(0.1):
        run(session, ALL_SETTINGS)
    else:
        ordinary(session)
    end_transaction(session)
    session.turn += 1
