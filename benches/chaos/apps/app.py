"""The application of the labs for gunicorn (`wsgi`) and uvicorn (`asgi`). servers.py describes what it does."""

import asyncio
import os
import random
import time
from collections.abc import Callable

NAME = os.environ["CHAOS_NAME"]
STATE = os.environ["CHAOS_STATE"]
SERVICE = float(os.environ["CHAOS_SERVICE"])
RECORD = os.open(os.environ["CHAOS_RECORD"], os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
CHANCE = random.Random(NAME)
PHRASES = {200: "OK", 429: "Too Many Requests", 500: "Internal Server Error", 503: "Service Unavailable"}


class Exchange:
    """One request: `delay` seconds after it has arrived, the server sends what `finish` returns."""

    def __init__(self, path: str, identity: str, is_copy: bool) -> None:
        faults = os.listdir(STATE)
        self.identity, self.is_copy = identity, is_copy
        self.status, self.delay, self.fields, self.is_work = 200, 0.0, [], False
        if path == "/healthz":
            self.note("check")
            self.status = 503 if "unready" in faults else 200
            return
        self.note("copy" if is_copy else "received")
        if path == "/over-quota":
            self.status, self.fields = 429, [("retry-after", "60")]
            return
        self.delay = 3600 if "hang" in faults else 0.8 if "slow" in faults else SERVICE
        if "gray" in faults or ("errors" in faults and CHANCE.random() < 0.3):
            self.status = 500
        elif "gray503" in faults:
            self.status = 503
        elif "maintenance" in faults:
            self.status, self.fields = 503, [("retry-after", "30")]
        self.is_work = self.status == 200 and not is_copy

    def note(self, what: str) -> None:
        os.write(RECORD, f"{time.time():.6f} {what} {self.identity}\n".encode())

    def finish(self) -> tuple[list[tuple[str, str]], bytes]:
        if self.is_work:
            self.note("executed")
        body = b"x" * (1024 if self.is_work else 2)
        return [*self.fields, ("x-upstream", NAME), ("content-length", str(len(body)))], body


def wsgi(environ: dict, start_response: Callable) -> list[bytes]:
    environ["wsgi.input"].read()
    exchange = Exchange(environ["PATH_INFO"], environ.get("HTTP_X_REQUEST", "-"), "HTTP_X_BELLWETHER_COPY" in environ)
    time.sleep(exchange.delay)
    fields, body = exchange.finish()
    start_response(f"{exchange.status} {PHRASES[exchange.status]}", fields)
    return [body]


async def asgi(scope: dict, receive: Callable, send: Callable) -> None:
    while (message := await receive()).get("more_body"):
        pass
    if message["type"] == "http.disconnect":
        return
    asked = dict(scope["headers"])
    exchange = Exchange(scope["path"], asked.get(b"x-request", b"-").decode(), b"x-bellwether-copy" in asked)
    await asyncio.sleep(exchange.delay)
    fields, body = exchange.finish()
    headers = [(name.encode(), value.encode()) for name, value in fields]
    await send({"type": "http.response.start", "status": exchange.status, "headers": headers})
    await send({"type": "http.response.body", "body": body})
