"""An application for pods, which answers with what it has seen. It knows nothing about the mesh.

    serve [grpc]        HTTP on 8080, where /slow takes 3 s, /status/CODE gets that status, /flaky?KEY gets 500 twice,
                        and /flaky-at/POD gets 500 every third time from that pod;
                        the caller's address on 9090; the pod's name by gRPC on 7070
    grpc TARGET COUNT   prints the answers to that many calls; with `fail` after it, the errors that they ask for
"""

import collections
import json
import socket
import socketserver
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler

CALLS: collections.Counter[str] = collections.Counter()


class Server(socketserver.ThreadingTCPServer):
    address_family = socket.AF_INET6
    request_queue_size = 128


class Http(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def answer(self) -> None:
        if self.path == "/slow":
            time.sleep(3)
        headers = {name.lower(): ",".join(self.headers.get_all(name, [])) for name in self.headers}
        body = json.dumps({"backend": socket.gethostname(), "path": self.path, "headers": headers}).encode()
        CALLS[self.path] += 1
        status = int(self.path.removeprefix("/status/")) if self.path.startswith("/status/") else 200
        if self.path.startswith("/flaky-at/"):
            fails = self.path == f"/flaky-at/{socket.gethostname()}" and CALLS[self.path] % 3 == 0
        else:
            fails = self.path.startswith("/flaky") and CALLS[self.path] <= 2
        self.send_response_only(500 if fails else status)
        self.send_header("x-echo", "1")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = answer


class Source(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(self.client_address[0].removeprefix("::ffff:").encode())


def main() -> None:
    if "grpc" in sys.argv:
        import grpc
    match sys.argv[1:]:
        case ["serve", *with_grpc]:
            if with_grpc:
                handler = grpc.unary_unary_rpc_method_handler(
                    lambda sent, call: call.abort(grpc.StatusCode.INTERNAL, "as asked") if sent == b"fail" else socket.gethostname().encode()
                )
                server = grpc.server(ThreadPoolExecutor(), [grpc.method_handlers_generic_handler("echo.Echo", {"Name": handler})])
                server.add_insecure_port("0.0.0.0:7070")
                server.start()
            threading.Thread(target=Server(("::", 9090), Source).serve_forever).start()
            Server(("::", 8080), Http).serve_forever()
        case ["grpc", target, count]:
            call = grpc.insecure_channel(target).unary_unary("/echo.Echo/Name")
            print(*(call(b"", timeout=30).decode() for _ in range(int(count))))
        case ["grpc", target, count, "fail"]:
            call = grpc.insecure_channel(target).unary_unary("/echo.Echo/Name")
            print(*(call.future(b"fail", timeout=30).code().name for _ in range(int(count))))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
