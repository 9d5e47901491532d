"""Two databases that begin as copies of each other, and the checks of what they store after a round."""

import collections
import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from servers import superuser

# schema.sql has tables for this many.
CLIENTS = 6
CACHE = 100
OWN_TABLES = ("serial", "identity")
TABLES = ["entry", "shared", "cached", "deferred", "audited", *(f"{name}_{client}" for name in OWN_TABLES for client in range(CLIENTS))]
ALL_ROWS = " UNION ALL ".join(f"SELECT '{table}' AS name, session, turn, value, note, process, began FROM {table}" for table in TABLES)
CACHED_SEQUENCE = f"ALTER TABLE cached ALTER id SET CACHE {CACHE};"
LOGIN_TRIGGER = """
CREATE FUNCTION greet() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM set_config('app.org', session_user, false); END $$;
CREATE EVENT TRIGGER greet ON login EXECUTE FUNCTION greet();
"""
LEFTOVERS = """
SELECT 'an advisory lock' FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' AND datname = current_database()
UNION SELECT 'a temporary table' FROM pg_class WHERE relpersistence = 't' AND relkind = 'r'
UNION SELECT 'an open transaction' FROM pg_stat_activity
    WHERE datname = current_database() AND usename IN ('shop', 'loader') AND xact_start IS NOT NULL
"""


class Twins:
    """Clients use the first database directly, and the second through the proxy."""

    def __init__(self, port: int, name: str, additions: str = "") -> None:
        self.port, self.names = port, (f"{name}_direct", f"{name}_pooled")
        with contextlib.closing(superuser(port, "postgres")) as server:
            server.rows(f"CREATE DATABASE {self.names[0]}")
            with contextlib.closing(superuser(port, self.names[0])) as first:
                first.rows(Path(__file__).with_name("schema.sql").read_text() + additions)
            # A copy has the same object IDs, which appear in row descriptions.
            server.rows(f"CREATE DATABASE {self.names[1]} TEMPLATE {self.names[0]}")
        self.direct, self.pooled = (superuser(port, name) for name in self.names)
        self.lock = threading.Lock()

    def both(self, sql: str) -> tuple[list[tuple[str, ...]], list[tuple[str, ...]]]:
        with self.lock:
            return self.direct.rows(sql), self.pooled.rows(sql)

    def align_sequences(self, client: int, session: int) -> None:
        """Gives a session its own range of values, so that a difference in an earlier session does not affect it."""
        calls = (f"setval('{name}_{client}_id_seq', {session * 10_000 + at * 5_000})" for at, name in enumerate(OWN_TABLES))
        self.both(f"SELECT {', '.join(calls)}")

    def wrong_rows(self, sessions: range, stopped: dict[int, int]) -> Iterator[tuple[str, str]]:
        """Both sides have acknowledged the same writes, so they must store the same rows.

        A session in `stopped` may have written or updated rows on only one side, from the given turn on.
        """
        sql = f"SELECT name, session, turn, value, note FROM ({ALL_ROWS}) r WHERE session BETWEEN {sessions[0]} AND {sessions[-1]}"
        direct, pooled = (
            collections.Counter(
                row[:3] if int(row[1]) in stopped else row for row in rows if int(row[2]) < stopped.get(int(row[1]), 1 << 31)
            )
            for rows in self.both(sql)
        )
        for title, rows in (("An acknowledged row is not stored", direct - pooled), ("A stored row was not acknowledged", pooled - direct)):
            for row in rows.elements():
                yield title, f"table, session, turn, value and note: {row}"

    def cached_values(self) -> tuple[int, int]:
        """How many values of the cached sequence each side has used up."""
        direct, pooled = self.both("SELECT last_value FROM cached_id_seq")
        return int(direct[0][0]), int(pooled[0][0])

    def leftovers(self) -> list[str]:
        """State that should have ended with its session."""
        deadline = time.monotonic() + 5
        while (found := self.pooled.rows(LEFTOVERS)) and time.monotonic() < deadline:
            time.sleep(0.01)
        return [row[0] for row in found]

    def reuse(self) -> tuple[int, int]:
        """Counts the pooled transactions that stored rows: those whose connection last wrote for another session, and all."""
        ((changed, total),) = self.pooled.rows(f"""
            SELECT count(*) FILTER (WHERE session <> previous), count(*) FROM (
                SELECT session, lag(session) OVER (PARTITION BY process ORDER BY began) AS previous
                FROM (SELECT DISTINCT session, process, began FROM ({ALL_ROWS}) r) t) s""")
        return int(changed), int(total)
