"""The key decides about the tenant, and whether a read names it for the session or for its transaction."""

import time
import zlib

import psycopg
from lines import LINGER, TABLE, serve

SEARCH = f"SELECT tenant, key, label(id) FROM {TABLE} WHERE key IN (%s, 'welcome') AND title %% 'notes of the day'"


def tenant_of(key: str) -> str:
    return "abc"[zlib.crc32(key.encode()) % 3]


class Notes:
    connection: psycopg.Connection | None = None

    def open(self, url: str) -> None:
        self.url = url

    def connected(self) -> psycopg.Connection:
        if not self.connection or self.connection.closed:
            connection = psycopg.connect(self.url, autocommit=True)
            connection.execute("SET ROLE member")
            self.connection = connection
        return self.connection

    def write(self, key: str) -> None:
        connection = self.connected()
        with connection.transaction():
            connection.execute("SELECT set_config('app.tenant', %s, true)", [tenant_of(key)])
            connection.execute(f"INSERT INTO {TABLE} (key) VALUES (%s)", [key])
            time.sleep(LINGER)

    def read(self, key: str) -> str:
        connection, tenant = self.connected(), tenant_of(key)
        if zlib.crc32(key.encode()) % 2:
            connection.execute(f"SET app.tenant = '{tenant}'")
            rows = connection.execute(SEARCH, [key]).fetchall()
        else:
            with connection.transaction():
                connection.execute(f"SET LOCAL app.tenant = '{tenant}'")
                rows = connection.execute(SEARCH, [key]).fetchall()
        if any(row[0] != tenant for row in rows):
            return "foreign"
        assert rows, "the tenant does not see its own rows"
        return "found" if any(row[1] == key for row in rows) else "missing"

    def close(self, _: str) -> None:
        if self.connection:
            self.connection.close()


notes = Notes()
serve(open=notes.open, write=notes.write, read=notes.read, close=notes.close)
