"""`serve` answers with its name and that of the caller. `METHOD PATH` makes one request to it, and `repeat` one every second."""

import http.client
import signal
import socket
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Orders(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def answer(self) -> None:
        body = f"{socket.gethostname()} was called by {self.headers.get('x-forwarded-client-cert', 'somebody')}".encode()
        self.send_response_only(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = answer


def call(method: str, path: str) -> None:
    connection = http.client.HTTPConnection("orders", timeout=10)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        print(response.status, response.read().decode().strip(), flush=True)
    except OSError as error:
        print("failed:", error, flush=True)
    connection.close()


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
match sys.argv[1:]:
    case ["serve"]:
        ThreadingHTTPServer(("", 8080), Orders).serve_forever()
    case ["repeat"]:
        while True:
            call("GET", "/")
            time.sleep(1)
    case arguments:
        call(*arguments)
