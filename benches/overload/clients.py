"""The open-loop load generator. Requests start on schedule, whatever happened to earlier ones.

It is a program of its own so that it can run inside a caller's pod. It reads its plan as a line of JSON, prints `ready`, reads the start
time, and finally prints one JSON list with all attempts.
"""

import asyncio
import collections
import contextlib
import dataclasses
import gc
import json
import random
import re
import socket
import sys
import time
from collections.abc import AsyncIterator
from typing import Any

import scenarios
from cell import Cell
from scenarios import Request

Address = tuple[str, int]
#: A connection to an address of this network comes from that same address (see lab.py). That gives each client a source address of its
#: own, also with grpcio, which cannot bind its sockets.
CLIENT_NETWORK = "127.0.1"
#: This is below the idle timeout of every server and proxy here, so that a client never reuses a connection that is being closed.
KEEP_ALIVE = 1.5
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
PIECE = b"x" * 1024
PIECE_INTERVAL = 0.25


@dataclasses.dataclass
class Attempt:
    request: int
    number: int
    began: float
    ended: float
    #: `ok`, `timeout`, or the error that the client saw.
    outcome: str
    #: How far the generator was behind its schedule when it started or ended the attempt.
    late: float


def address_for(client: int, target: Address) -> Address:
    host, port = target
    return (f"{CLIENT_NETWORK}.{client + 1}" if host == "127.0.0.1" else host), port


async def pieces(request: Request) -> AsyncIterator[bytes]:
    for _ in range(round(request.upload_seconds / PIECE_INTERVAL)):
        await asyncio.sleep(PIECE_INTERVAL)
        yield PIECE


def is_complete(response: bytes) -> bool:
    head, end_of_head, body = response.partition(b"\r\n\r\n")
    if length := CONTENT_LENGTH.search(head):
        return bool(end_of_head) and len(body) >= int(length[1])
    return body.endswith(b"0\r\n\r\n")


class Http:
    """Keeps connections alive as a browser does, and gives up by closing them."""

    def __init__(self) -> None:
        self.idle: dict[Address, list[tuple[socket.socket, float]]] = collections.defaultdict(list)

    async def send(self, address: Address, request: Request, job: str) -> str:
        try:
            async with asyncio.timeout(request.deadline):
                return await self.exchange(address, request, job)
        except TimeoutError:
            return "timeout"
        except OSError:
            return "reset"

    def reuse(self, address: Address) -> socket.socket | None:
        while self.idle[address]:
            connection, since = self.idle[address].pop()
            if time.monotonic() - since < KEEP_ALIVE:
                return connection
            connection.close()
        return None

    async def exchange(self, address: Address, request: Request, job: str) -> str:
        path = f"/items/{job.split('.')[0]}" if request.operation == "items" else f"/{request.operation}"
        length = round(request.upload_seconds / PIECE_INTERVAL) * len(PIECE)
        head = f"{'POST' if length else 'GET'} {path} HTTP/1.1\r\nhost: shop.test\r\nx-job: {job}\r\n"
        if length:
            head += f"content-length: {length}\r\n"
        loop = asyncio.get_running_loop()
        with contextlib.ExitStack() as closing:
            reused = self.reuse(address)
            connection = closing.enter_context(reused or socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
            if not reused:
                await loop.sock_connect(connection, address)
            await loop.sock_sendall(connection, f"{head}\r\n".encode())
            async for piece in pieces(request):
                await loop.sock_sendall(connection, piece)
            response = b""
            while not is_complete(response):
                if not (more := await loop.sock_recv(connection, 4096)):
                    return "closed"
                response += more
            if b"connection: close" not in response.lower():
                closing.pop_all()
                self.idle[address].append((connection, time.monotonic()))
        status = response[9:12].decode()
        return "ok" if status == "200" and b"done" in response else status


class Grpc:
    """Keeps a channel for each client and target, and gives up through the call's deadline."""

    def __init__(self, addresses: set[Address]) -> None:
        import grpc

        self.error = grpc.aio.AioRpcError
        options = [("grpc.enable_http_proxy", 0), ("grpc.default_authority", "shop.test")]
        self.channels = {(host, port): grpc.aio.insecure_channel(f"ipv4:{host}:{port}", options) for host, port in addresses}

    async def send(self, address: Address, request: Request, job: str) -> str:
        channel, method = self.channels[address], f"/shop.App/{request.operation}"

        async def upload() -> AsyncIterator[bytes]:
            yield job.encode()
            async for piece in pieces(request):
                yield piece

        try:
            if request.operation == "events":
                call = channel.unary_stream(method)(job.encode(), timeout=request.deadline)
                response = b"".join([message async for message in call])
            elif request.operation == "upload":
                response = await channel.stream_unary(method)(upload(), timeout=request.deadline)
            else:
                response = await channel.unary_unary(method)(job.encode(), timeout=request.deadline)
        except self.error as error:
            return "timeout" if error.code().name == "DEADLINE_EXCEEDED" else error.code().name
        return "ok" if b"done" in response else "closed"


async def generate(plan: dict[str, Any]) -> list[Attempt]:
    cell = Cell(**plan["cell"])
    traffic = scenarios.traffic_of(cell)
    targets: list[Address] = [tuple(target) for target in plan["targets"]]
    addresses = {address_for(client, target) for client in range(scenarios.CLIENTS) for target in targets}
    protocol = Grpc(addresses) if cell.is_grpc else Http()
    attempts: list[Attempt] = []
    chance = random.Random(cell.seed)
    # Garbage collections stop the generator, so they should not have to scan the schedule.
    gc.freeze()
    print("ready", flush=True)
    start = float(sys.stdin.readline())
    slowdown = f"{start + traffic.slowdown.start} {start + traffic.slowdown.end}"

    async def perform(index: int, request: Request) -> None:
        due = request.at
        factor = traffic.slowdown.factor if request.factor is None else request.factor
        for number in range(request.tries):
            began = time.monotonic() - start
            address = address_for(request.client, chance.choice(targets))
            outcome = await protocol.send(address, request, f"{index}.{number} {request.seconds:.4f} {slowdown} {factor}")
            ended = time.monotonic() - start
            overdue = ended - began - request.deadline
            if overdue > 0:
                outcome = "timeout"
            attempts.append(Attempt(index, number, began, ended, outcome, max(began - due, overdue)))
            if outcome == "ok":
                return
            pause = 0 if outcome == "timeout" else chance.uniform(0.05, 0.15)
            due = ended + pause
            await asyncio.sleep(pause)

    async with asyncio.TaskGroup() as running:
        for index, request in enumerate(traffic.requests):
            if request.client % plan["generators"] == plan["generator"]:
                if (wait := start + request.at - time.monotonic()) > 0:
                    await asyncio.sleep(wait)
                running.create_task(perform(index, request))
    return attempts


if __name__ == "__main__":
    print(json.dumps([vars(attempt) for attempt in asyncio.run(generate(json.loads(sys.stdin.readline())))]), flush=True)
