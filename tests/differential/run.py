#!/usr/bin/env python3
"""Checks that clients get the same answers through the PostgreSQL pool as on a direct connection. See README.md."""

import argparse
import collections
import contextlib
import itertools
import random
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import scenarios
import servers
from compare import Findings
from session import Ended, Round, Session
from shapes import SHAPES
from statements import PINS, STARTUPS, TOPICS
from twins import CACHE, CACHED_SEQUENCE, CLIENTS, LOGIN_TRIGGER, Twins

ALL_TOPICS = [*(topic for topic in TOPICS if topic != "cached"), *PINS, "currval", "seeds", "disconnects"]
# For each client in a round.
TRANSACTIONS = 100
# A round's sessions are numbered from a multiple of this.
SESSIONS = 1000


def rounds(seed: int, databases: dict[str, Twins], port: int, findings: Findings, only: list[str] | None) -> Iterator[Round]:
    """Most rounds have few topics, because a pool that resets its connections all the time would never take its shortcuts."""
    chance = random.Random(seed)
    deck: list[str] = []
    for number in itertools.count(1):
        database, role, count = chance.choice(list(databases)), "shop", chance.randint(2, 5)
        shapes = ["single", *chance.sample(list(SHAPES)[1:], chance.randint(2, len(SHAPES) - 1))]
        simple = chance.choice([0.1, 0.5, 0.9])
        if len(deck) < count:
            deck += chance.sample(ALL_TOPICS, len(ALL_TOPICS))
        if only:
            topics = only
        elif number % 12 == 1:
            # This is the plainest application: it inserts with simple queries, and never fails.
            database, topics, shapes, simple = "plain", ["sequences", "disconnects"], ["single"], 0.9
        elif number % 12 == 2:
            # This role stands for an application that calls neither `currval` nor `DISCARD ALL`.
            database, role = "cached", "loader"
            topics = ["cached", "sequences", *chance.sample(["errors", "settings", "functions", "roles"], 2)]
        elif number % 12 == 3:
            topics, shapes = ALL_TOPICS, list(SHAPES)
        else:
            topics, deck = sorted(set(deck[:count])), deck[count:]
        startups = chance.choice([[{}], [chance.choice(STARTUPS)], [{}, *STARTUPS]])
        yield Round(seed, number, databases[database], port, role, topics, shapes, simple, startups, findings)


def client(plan: Round, number: int, turn: Callable[[Session], None]) -> list[Session]:
    """Runs one client's share of a round, in one session after another."""
    sessions: list[Session] = []
    left = TRANSACTIONS
    while left > 0:
        session = Session(plan, number, plan.number * SESSIONS + len(sessions) * CLIENTS + number)
        sessions.append(session)
        length = min(left, session.random.choice([1, 10, 40, 100])) if "disconnects" in plan.topics else left
        with contextlib.suppress(Ended):
            session.log_in()
            while session.transactions < length:
                turn(session)
            scenarios.leave(session)
        left -= max(session.transactions, 1)
    return sessions


def play(plan: Round, turn: Callable[[Session], None] = scenarios.take_turn) -> list[Session]:
    twins, where = plan.twins, f"Seed {plan.seed}, round {plan.number} ({', '.join(plan.topics)})"
    before = twins.cached_values()
    with ThreadPoolExecutor(CLIENTS) as threads:
        sessions = [session for some in threads.map(lambda number: client(plan, number, turn), range(CLIENTS)) for session in some]
    for leftover in twins.leftovers():
        plan.findings.add(f"All clients have left, but {leftover} remains", where)
    for title, row in twins.wrong_rows(range(plan.number * SESSIONS, (plan.number + 1) * SESSIONS), plan.stopped):
        plan.findings.add(title, f"{where}, {row}")
    direct, pooled = (now - then for now, then in zip(twins.cached_values(), before, strict=True))
    # Which connections happen to need a new batch of values is a matter of chance.
    if pooled > direct + CLIENTS * CACHE:
        plan.findings.add("A cached sequence is used up too fast", f"{where}: {pooled} values, against {direct} on direct connections")
    return sessions


def control(twins: Twins) -> None:
    """Plays two rounds without the proxy, in which the test itself makes the mistakes of a bad pool."""
    faults = {
        "Pooled: DataRow": "SET work_mem = '9MB'",
        "An acknowledged row is not stored": "DELETE FROM shared WHERE session = {}",
    }
    for number, (expected, sql) in enumerate(faults.items(), 1):

        def faulty(session: Session, sql: str = sql) -> None:
            scenarios.take_turn(session)
            if session.turn == 10:
                session.pooled.rows(sql.format(session.number))
                session.transactions = TRANSACTIONS
                scenarios.run(session, "SELECT current_setting('work_mem')")

        findings = Findings()
        play(Round(0, number, twins, twins.port, "shop", ["sequences"], ["single"], 0.5, [{}], findings), faulty)
        if not findings.counts or not all(expected in title for title in findings.counts):
            findings.show()
            sys.exit(f"The control has failed: `{sql}` on one side should cause only the finding `{expected}`.")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("executable", type=Path, help="the proxy")
    parser.add_argument("--transactions", type=int, default=6000, help="run at least this many (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=1, help="determines what each client sends (default: %(default)s)")
    parser.add_argument("--topics", nargs="+", choices=ALL_TOPICS, metavar="TOPIC", help="use these in every round: %(choices)s")
    parser.add_argument("--no-proxy", action="store_true", help="connect both sides directly, to check the test itself")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    began, findings = time.monotonic(), Findings()
    accepted: collections.Counter[str] = collections.Counter()
    transactions = sessions = 0
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="differential-")))
        port = stack.enter_context(servers.postgres(folder))
        control(Twins(port, "control"))
        databases = {"plain": Twins(port, "plain"), "cached": Twins(port, "cached", CACHED_SEQUENCE)}
        ((version,),) = databases["plain"].direct.rows("SELECT current_setting('server_version_num')::int / 10000")
        if int(version) >= 17:
            databases["login_trigger"] = Twins(port, "login_trigger", LOGIN_TRIGGER)
        if not options.no_proxy:
            port = stack.enter_context(servers.proxy(options.executable, folder, port))
        for plan in rounds(options.seed, databases, port, findings, options.topics):
            for session in play(plan):
                transactions, sessions, accepted = transactions + session.transactions, sessions + 1, accepted + session.accepted
            if transactions >= options.transactions:
                break
        changed, total = map(sum, zip(*(twins.reuse() for twins in databases.values()), strict=True))
    findings.show()
    print(
        f"\nPostgreSQL {version}, seed {options.seed}: {transactions} transactions in {sessions} sessions, {time.monotonic() - began:.0f} s"
    )
    print(f"{changed / max(total, 1):.0%} of the transactions that stored rows followed another session's on their connection.")
    for reason, count in accepted.most_common():
        print(f"Accepted {count} times: {reason}")
    print(f"{findings.counts.total()} differences of {len(findings.counts)} kinds")
    return 1 if findings.counts else 0


if __name__ == "__main__":
    sys.exit(main())
