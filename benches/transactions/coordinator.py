"""A saga of two steps as an application would write it: `coordinator.py PORT SERVICE_PORT DATABASE_URL`.

It has one row in PostgreSQL for each transaction, and as many commits as the proxy needs: one at the start and one after each step.
Each client connection has a thread and a database connection. Open rows are undone at the next start.
"""

import http.client
import http.server
import sys
import uuid

import psycopg2

STEPS = ("first", "second")


class Saga:
    def __init__(self) -> None:
        connection = psycopg2.connect(sys.argv[3])
        connection.autocommit = True
        self.db = connection.cursor()
        self.service = http.client.HTTPConnection("127.0.0.1", int(sys.argv[2]), timeout=5)

    def send(self, method: str, step: str, key: str, body: bytes | None = None) -> bool:
        self.service.request(method, f"/{step}/{key}", body)
        response = self.service.getresponse()
        response.read()
        return response.status == 200

    def store(self, key: str, state: str) -> None:
        self.db.execute("update sagas set state = %s where key = %s", (state, key))

    def undo(self, key: str) -> None:
        if all(self.send("DELETE", step, key) for step in reversed(STEPS)):
            self.store(key, "undone")

    def run(self, body: bytes) -> int:
        key = uuid.uuid4().hex
        self.db.execute("insert into sagas values (%s, 'begun', %s)", (key, body))
        for step in STEPS:
            if not self.send("PUT", step, key, body):
                self.undo(key)
                return 502
            self.store(key, "done" if step == STEPS[-1] else step)
        return 200


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    saga: Saga | None = None

    def do_POST(self) -> None:
        self.saga = self.saga or Saga()
        status = self.saga.run(self.rfile.read(int(self.headers["content-length"])))
        self.wfile.write(b"HTTP/1.1 %d Saga\r\ncontent-length: 0\r\n\r\n" % status)


def main() -> None:
    saga = Saga()
    saga.db.execute("create table if not exists sagas (key text primary key, state text not null, body bytea)")
    saga.db.execute("select key from sagas where state not in ('done', 'undone')")
    for (key,) in saga.db.fetchall():
        saga.undo(key)
    http.server.ThreadingHTTPServer.request_queue_size = 512
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()


if __name__ == "__main__":
    main()
