"""A shop with a database and a payment provider: `checkout.py ROLE` is one of the three, and /shared/ROLE.fault breaks it.

`checkout` queries the database over a pooled TCP connection, and then calls the provider. It waits two seconds for each.
"""

import contextlib
import http.client
import queue
import signal
import socket
import socketserver
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PROVIDER = "pay.example"
PATIENCE = 2
IDLE: queue.SimpleQueue[socket.socket] = queue.SimpleQueue()


def query() -> bool:
    try:
        connection = IDLE.get_nowait()
    except queue.Empty:
        connection = socket.create_connection(("db", 3306), PATIENCE)
    with contextlib.ExitStack() as on_failure:
        on_failure.enter_context(connection)
        connection.sendall(b"?")
        if not connection.recv(1):
            return False
        on_failure.pop_all()
    IDLE.put(connection)
    return True


def pay() -> bool:
    with contextlib.closing(http.client.HTTPConnection(PROVIDER, 8080, PATIENCE)) as connection:
        connection.request("GET", "/")
        return connection.getresponse().status == 200


def server(role: str, folder: Path, host: str = "") -> socketserver.ThreadingTCPServer | ThreadingHTTPServer:
    fault = folder / f"{role}.fault"

    class Database(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError):
                while self.request.recv(1):
                    time.sleep(10 if fault.exists() else 0)
                    self.request.sendall(b"!")

    class Web(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            succeeded = False
            with contextlib.suppress(OSError, http.client.HTTPException):
                succeeded = not fault.exists() and (role != "checkout" or (query() and pay()))
            self.send_response_only(200 if succeeded else 500)
            self.send_header("content-length", "0")
            self.end_headers()

    return socketserver.ThreadingTCPServer((host, 3306), Database) if role == "db" else ThreadingHTTPServer((host, 8080), Web)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    threading.Thread(target=server(sys.argv[1], Path("/shared")).serve_forever, daemon=True).start()
    signal.pause()
