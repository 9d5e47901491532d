"""A bank with an SQLite database of its own: `bank.py PORT FILE`.

PUT /holds/ID reserves a change of an account, POST /holds/ID/commit makes it final, DELETE /holds/ID cancels it. The table `holds`
makes repeated requests harmless, and refuses a PUT that arrives after its DELETE.
"""

import http.server
import json
import sqlite3
import sys
import threading

ACCOUNTS, OPENING_BALANCE = 20, 1000
SCHEMA = """
pragma journal_mode = wal;
create table if not exists accounts (id integer primary key, balance integer not null);
create table if not exists holds (id text primary key, state text not null, transfer text, account integer, change integer);
"""


def apply(db: sqlite3.Connection, method: str, hold: str, body: bytes) -> int:
    """Executes a request, and returns its status. Money leaves an account with the hold, and arrives with the commit."""
    state, account, change = db.execute("select state, account, change from holds where id = ?", (hold,)).fetchone() or (None, 0, 0)
    add = "update accounts set balance = balance + :change where id = :account and balance + :change >= 0"
    match method, state:
        case "PUT", None:
            asked = json.loads(body)
            if db.execute(add, asked | {"change": min(asked["change"], 0)}).rowcount == 0:
                return 402
            db.execute("insert into holds values (:id, 'held', :transfer, :account, :change)", asked | {"id": hold})
        case "POST", "held":
            db.execute(add, {"account": account, "change": max(change, 0)})
            db.execute("update holds set state = 'committed' where id = ?", (hold,))
        case "DELETE", None | "held":
            db.execute(add, {"account": account, "change": -min(change, 0)})
            db.execute("replace into holds (id, state) values (?, 'cancelled')", (hold,))
        case ("PUT", "cancelled") | ("POST", None | "cancelled") | ("DELETE", "committed"):
            return 409
    return 200


def main() -> None:
    db, lock = sqlite3.connect(sys.argv[2], check_same_thread=False), threading.Lock()
    db.executescript(SCHEMA)
    with db:
        db.executemany("insert or ignore into accounts values (?, ?)", [(account, OPENING_BALANCE) for account in range(ACCOUNTS)])

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_PUT(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            with lock, db:
                status = apply(db, self.command, self.path.split("/")[2], body)
            self.wfile.write(b"HTTP/1.1 %d Bank\r\ncontent-length: 0\r\n\r\n" % status)

        do_POST = do_DELETE = do_PUT

    http.server.ThreadingHTTPServer.request_queue_size = 512
    http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()


if __name__ == "__main__":
    main()
