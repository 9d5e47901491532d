"""Applications on a `postgres` listener. Each is a program in `sites/sql`, which is driven by lines.

It reads `NUMBER VERB ARGUMENT`, and prints `NUMBER ok`, `NUMBER error TEXT`, or the answer below:

    open URL     connects later requests to this database
    write KEY    stores it. Where there is a moment between two statements, that lasts for LINGER_MS
    read KEY     `found`, `missing`, or `foreign` if it has seen a row of another tenant
    close -      closes its connections

A program with a pool answers in any order. `- TEXT` reports an error that belongs to no request.
"""

import asyncio
import contextlib
import itertools
import math
import os
import signal
import subprocess
import time
from typing import Any

import programs
from lab import Program
from stack import SITES, Failed, Foreign, Stack, User, Way

PROGRAMS = SITES / "sql"
CLOSING = 10
# With a pool, at least so many sessions share each server connection.
SHARING = 6


class Driver:
    def __init__(self, program: Program) -> None:
        self.program = program
        self.numbers = itertools.count()
        self.waiting: dict[str, asyncio.Future[str]] = {}
        self.complaints: list[tuple[float, str]] = []
        self.listening = asyncio.create_task(self.listen())

    async def listen(self) -> None:
        async for line in self.program.process.stdout:
            number, _, answer = line.decode(errors="replace").strip().partition(" ")
            if number == "-":
                self.complaints.append((time.monotonic(), answer))
            elif (future := self.waiting.pop(number, None)) and not future.done():
                future.set_result(answer)
        last_words = f"the program has ended: {self.program.said()[-120:]}"
        self.complaints.append((time.monotonic(), last_words))
        for future in self.waiting.values():
            if not future.done():
                future.set_result(f"error {last_words}")

    def runs(self) -> bool:
        return not (self.listening.done() or self.program.is_ended)

    async def ask(self, verb: str, argument: str = "-") -> str:
        if not self.runs():
            raise Failed("the program has ended")
        number = str(next(self.numbers))
        future = self.waiting[number] = asyncio.get_running_loop().create_future()
        self.program.process.stdin.write(f"{number} {verb} {argument}\n".encode())
        try:
            answer, _, text = (await future).partition(" ")
        except asyncio.CancelledError:
            # It would still be busy with this request.
            await self.program.kill()
            raise
        if answer == "error":
            raise Failed(text)
        return answer


class SqlUser(User):
    """One instance of the application, which keeps the password that it was deployed with."""

    def __init__(self, stack: Any, way: Way) -> None:
        super().__init__(stack, way)
        self.deploy()

    def deploy(self) -> None:
        self.password = self.stack.database.password


class Instance(SqlUser):
    """A program that has ended is started again, as a supervisor would."""

    driver: Driver | None = None

    def deploy(self) -> None:
        super().deploy()
        self.address = ""

    async def connected(self) -> Driver:
        if not (self.driver and self.driver.runs()):
            self.driver = await self.stack.take_driver()
            self.driver.complaints = self.complaints
            self.address = ""
        # A pool stays with its proxy.
        stays = self.address and self.stack.keeps_connections and not self.way.is_direct
        if not stays and (address := self.way.address()) != self.address:
            self.address = ""
            await self.driver.ask("close")
            await self.driver.ask("open", f"postgresql://shop:{self.password}@{address}/postgres")
            self.address = address
        return self.driver

    async def ask(self, verb: str, key: str) -> str:
        if not self.way.is_direct:
            return await (await self.connected()).ask(verb, key)

        async def ask() -> str:
            return await (await self.connected()).ask(verb, key)

        # Some pools would try the former primary for half a minute, and that would excuse any wait of the others.
        primary = self.way.address()
        asking = asyncio.create_task(ask())
        try:
            while not (await asyncio.wait([asking], timeout=0.5))[0]:
                if self.way.address() != primary:
                    raise Failed("the primary has moved")
            return asking.result()
        finally:
            asking.cancel()

    async def log_in(self) -> None:
        await self.read("nothing")

    async def write(self, key: str) -> None:
        await self.ask("write", key)

    async def read(self, key: str) -> bool:
        if (answer := await self.ask("read", key)) == "foreign":
            raise Foreign("a row of another tenant")
        return answer == "found"

    async def close(self) -> None:
        driver, self.driver = self.driver, None
        if not driver:
            return
        with contextlib.suppress(Failed, TimeoutError):
            await asyncio.wait_for(driver.ask("close"), CLOSING)
            self.stack.spares.append(driver)
            return
        await driver.program.kill()


class SqlStack(Stack):
    user: type[SqlUser] = Instance
    databases = ("postgres-sql", "patroni-sql")
    guide = ("postgres.md",)
    listener = "sql"
    has_sessions = True
    least_share = 0.85
    reads_per_write = 10
    #: False if each request logs in.
    keeps_connections = True
    #: How many requests one program serves at a time.
    clients = 1
    #: How many connections one program has while it serves one request at a time.
    connections = 1
    #: False if nearly all its sessions must be able to share their connections.
    may_be_bound = True
    #: False if a read changes settings or calls functions, or if something else does so in the background.
    has_plain_reads = True
    #: So that events meet open transactions.
    linger_ms = 200
    #: False if the application has tables of its own.
    has_plain_table = True

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.command: list[object] = []
        self.environment: dict[str, str] = {}
        #: Starting a program takes seconds, so the next event gets it again.
        self.spares: list[Driver] = []
        # A session that lives for a moment may stay on the primary.
        self.uses_replicas = self.keeps_connections
        if self.keeps_connections:
            self.limits = {
                ("replacement", "brief harm"): "A session stays with the old process, and ends shortly before `drain.max`.",
                ("read-only-primary", "harm to readers"): "Logins, `BEGIN`, `SET` and preparing a statement need a primary.",
            }

    def use_pool(self, held: int = 0) -> None:
        """`held` transactions stay open through the event, and no pool can lend their connections."""
        self.users_per_proxy = max(2, math.ceil(SHARING / self.connections))
        self.pool = max(held + 1, self.users_per_proxy * self.connections // SHARING)
        # When all users write at once, the last one must wait less than the second after which `status` reports it.
        self.linger_ms = 80

    def requests_at_once(self) -> int:
        """Without several of them, an application's own pool takes the same connection again and again."""
        return min(self.clients, self.connections) if self.keeps_connections else 1

    def config(self) -> dict[str, Any]:
        config = super().config()
        if self.pool:
            config["listeners"][self.listener]["postgres"]["pool"] = self.pool
        return config

    async def install(self) -> None:
        """Sets `command`, and `environment`."""
        raise NotImplementedError

    async def use_node(self, program: str, *packages: str) -> None:
        self.command = [programs.debian("node", "nodejs"), PROGRAMS / program]
        self.environment["NODE_PATH"] = os.pathsep.join([str(await programs.npm(package)) for package in packages])

    async def prepare(self) -> None:
        await self.install()
        await self.database.script(f"""
            SET ROLE shop;
            CREATE TABLE {self.table} (id serial PRIMARY KEY, key text);
            CREATE INDEX {self.table}_key ON {self.table} (key)""")

    async def close(self) -> None:
        await asyncio.gather(*(driver.program.end(signal.SIGKILL) for driver in self.spares))

    def read_statement(self) -> str:
        return f"SELECT%FROM%{self.table}%WHERE%key%"

    async def take_driver(self) -> Driver:
        while self.spares:
            if (driver := self.spares.pop()).runs():
                return driver
        path = self.lab.folder / f"{self.name}-{len(self.lab.programs)}.log"
        environment = {**os.environ, "TABLE": self.table, "LINGER_MS": str(self.linger_ms), **self.environment}
        with path.open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *map(str, self.command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, cwd=self.lab.folder, env=environment
            )
        self.lab.programs.append(Program(self.name, process, path))
        return Driver(self.lab.programs[-1])
