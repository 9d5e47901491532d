"""The two applications of the example. Both speak plain HTTP and know nothing about the proxy."""

import signal
import socket
import sys
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Orders(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def do_GET(self) -> None:
        body = f"hello from {socket.gethostname()}".encode()
        self.send_response_only(200)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


def orders() -> None:
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", 8080), Orders).serve_forever()


def shop() -> None:
    while True:
        try:
            with urllib.request.urlopen("http://orders/", timeout=10) as response:
                print(response.read().decode(), flush=True)
        except OSError as error:
            print(error, flush=True)
        time.sleep(1)


signal.signal(signal.SIGTERM, lambda *_: sys.exit())
{"orders": orders, "shop": shop}[sys.argv[1]]()
