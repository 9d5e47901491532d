#!/usr/bin/env python3
"""A store for registers (docs/replication.md). Usage: register-store.py PORT FILE"""

import sqlite3
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PUT = """insert into registers values (?, ?, ?, ?) on conflict (path) do update
set version = excluded.version, type = excluded.type, value = excluded.value where excluded.version > version"""


class Store(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        with lock:
            row = database.execute("select version, type, value from registers where path = ?", [self.path]).fetchone()
        if row is None:
            self.respond(404, {})
        else:
            self.respond(200, {"x-bellwether-version": row[0], "content-type": row[1]}, row[2])

    def do_PUT(self) -> None:
        value = self.rfile.read(int(self.headers.get("content-length", 0)))
        version, kind = self.headers["x-bellwether-version"], self.headers.get("content-type", "application/octet-stream")
        if version is None or "content-encoding" in self.headers:
            self.respond(400, {}, b"a PUT needs x-bellwether-version, and no content-encoding\n")
            return
        with lock, database:
            changed = database.execute(PUT, [self.path, version, kind, value]).rowcount
        self.respond(200 if changed else 412, {})

    def respond(self, status: int, headers: dict[str, str], body: bytes = b"") -> None:
        self.send_response_only(status)
        for name, text in {**headers, "content-length": str(len(body))}.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(body)


if len(sys.argv) != 3:
    sys.exit(__doc__)
lock = threading.Lock()
database = sqlite3.connect(sys.argv[2], check_same_thread=False)
database.execute("create table if not exists registers (path text primary key, version text, type text, value blob)")
ThreadingHTTPServer.request_queue_size = 128
ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Store).serve_forever()
