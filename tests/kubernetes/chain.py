"""A link in a chain of services: `chain.py [NEXT]` serves HTTP on 8080, and responds with 500 unless its call to NEXT succeeds.

A link waits 30 s for the next one, or 3 s if the path is /hurry.
The last link has one worker that needs 100 ms for a request, so more than ten requests per second overload it. It fails /fail.
"""

import contextlib
import http.client
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

WORKER = threading.Semaphore()


def call(host: str, path: str) -> bool:
    connection = http.client.HTTPConnection(host, timeout=3 if path == "/hurry" else 30)
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
        connection.request("GET", path)
        response = connection.getresponse()
        response.read()
        return response.status == 200
    return False


def work(path: str) -> bool:
    with WORKER:
        time.sleep(0.1)
    return path != "/fail"


class Link(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        succeeded = call(sys.argv[1], self.path) if sys.argv[1:] else work(self.path)
        self.send_response_only(200 if succeeded else 500)
        self.send_header("content-length", "0")
        self.end_headers()


class Server(ThreadingHTTPServer):
    request_queue_size = 512


if __name__ == "__main__":
    Server(("", 8080), Link).serve_forever()
