"""Tenants with row security or their own schemas share a pool, with errors and cancels. PgBouncer is the control, which mixes them up."""

import asyncio
import collections
import contextlib
import random

import asyncpg

from lab import Lab
from pool import Side, ours, peer, running
from pool_use import pool_use
from postgres import FAILURES, Streaming

TENANTS = [f"tenant_{number}" for number in range(50)]
SCHEMA = """
    RESET ROLE;
    CREATE TABLE accounts (tenant text PRIMARY KEY, visits int DEFAULT 0);
    GRANT ALL ON accounts TO PUBLIC;
    ALTER TABLE accounts ENABLE ROW LEVEL SECURITY;
    CREATE POLICY own ON accounts USING (tenant IN (current_user::text, current_setting('app.tenant', true)));
""" + "".join(f"CREATE ROLE {tenant} ROLE shop; INSERT INTO accounts VALUES ('{tenant}');" for tenant in TENANTS)
# Each tenant's own table also names a neighbour, and every other one has these two columns in the opposite order.
SCHEMA += "".join(
    f"""CREATE SCHEMA own_{tenant} AUTHORIZATION shop CREATE TABLE accounts ({columns}, visits int DEFAULT 0);
    INSERT INTO own_{tenant}.accounts (tenant, neighbour) VALUES ('{tenant}', '{TENANTS[number - 1]}');"""
    for number, tenant in enumerate(TENANTS)
    for columns in [("tenant text, neighbour text", "neighbour text, tenant text")[number % 2]]
) + """CREATE FUNCTION owner() RETURNS text STABLE LANGUAGE plpgsql
    AS 'DECLARE account accounts%ROWTYPE; BEGIN SELECT * INTO account FROM accounts; RETURN account.tenant; END';"""
CALL = "SELECT owner() AS tenant"
READ = "SELECT tenant FROM accounts"
# In the control, a session can see the rows of two tenants, and must not deadlock on them.
WRITE = "UPDATE accounts SET visits = visits + 1 WHERE tenant = $1 RETURNING tenant"
LOCAL = "SET LOCAL app.tenant = '{}'"
PATH = "SET search_path = own_{}, public"
# How a session names its tenant. Each tenant has a session of each kind.
NAMINGS = ("SET app.tenant = '{}'", "SELECT set_config('app.tenant', '{}', false)", "SET ROLE {}", LOCAL, PATH)


class Tally:
    def __init__(self) -> None:
        self.transactions = 0
        self.foreign = 0
        self.missing = 0
        self.errors = 0
        self.cancels = 0
        self.unexpected: collections.Counter[str] = collections.Counter()

    def __str__(self) -> str:
        return f"{self.foreign} in {self.transactions} transactions, with {self.errors} errors and {self.cancels} cancels"


class Client:
    def __init__(self, session: asyncpg.Connection, tenant: str, naming: str, tally: Tally) -> None:
        self.session = session
        self.tenant = tenant
        self.naming = naming
        self.tally = tally
        self.random = random.Random(naming + tenant)

    async def look(self, statement: str, *values: str) -> None:
        is_named = self.naming != LOCAL or self.session.is_in_transaction()
        expected = {self.tenant} if is_named else set()
        seen = {row["tenant"] for row in await self.session.fetch(statement, *values)}
        self.tally.foreign += len(seen - expected)
        self.tally.missing += len(expected - seen)

    async def read(self) -> None:
        await self.look(CALL if self.naming == PATH and self.random.random() < 0.1 else READ)

    async def write(self) -> None:
        async with self.session.transaction():
            if self.naming == LOCAL:
                await self.session.execute(LOCAL.format(self.tenant))
            await self.look(READ)
            await self.look(WRITE, self.tenant)

    async def fail(self) -> None:
        with contextlib.suppress(asyncpg.DivisionByZeroError):
            await self.session.fetch("SELECT 1 / $1::int", 0)
        self.tally.errors += 1

    async def roll_back(self) -> None:
        """The rollback must take the other tenant's name back."""
        async with self.session.transaction():
            await self.session.execute(self.naming.format(self.random.choice(TENANTS)))
            await self.fail()

    async def cancel(self, seconds: float = 0.1) -> None:
        """Meets its statement in the queue, at the server, or at its end."""
        # asyncpg closes a connection whose last cancel is not over within the timeout of the next statement.
        await self.session.execute("SELECT 1")
        try:
            await self.session.execute(f"SELECT pg_sleep({seconds})", timeout=self.random.uniform(0.001, 0.2))
        except TimeoutError:
            self.tally.cancels += 1

    async def cancel_at_server(self) -> None:
        async with self.session.transaction():
            await self.cancel(5)

    async def work(self, transactions: int) -> None:
        if self.naming != LOCAL:
            await self.session.execute(self.naming.format(self.tenant))
        weights = {self.read: 80, self.write: 12, self.fail: 3, self.roll_back: 3, self.cancel: 1, self.cancel_at_server: 1}
        for act in self.random.choices(list(weights), list(weights.values()), k=transactions):
            try:
                await act()
            except FAILURES as error:
                self.tally.unexpected[f"{act.__name__}: {error!r}"] += 1
                if self.session.is_closed():
                    raise
            self.tally.transactions += 1


async def run(side: Side, tenants: int, transactions: int) -> Tally:
    tally = Tally()
    kinds = [(tenant, naming) for tenant in TENANTS[:tenants] for naming in NAMINGS]
    async with asyncio.timeout(600), side.sessions(len(kinds)) as sessions:
        clients = [Client(session, *kind, tally) for session, kind in zip(sessions, kinds, strict=True)]
        await asyncio.gather(*(client.work(transactions // len(clients)) for client in clients))
    return tally


def cancelled(servers: Streaming) -> int:
    return sum(server.log.read_text().count("canceling statement due to user request") for server in servers.servers.values())


async def measure(lab: Lab, is_quick: bool) -> None:
    tenants = 10 if is_quick else len(TENANTS)
    transactions = 1000 if is_quick else 100_000
    async with running(lab, SCHEMA) as servers:
        async with ours(servers, "read_your_writes", 4) as (side, proxy):
            tally = await run(side, tenants, transactions)
            lab.check(f"{side.name}: no foreign row", not tally.foreign, str(tally))
            lab.check("no tenant misses its own row", not tally.missing, f"{tally.missing} do")
            said = "; ".join(f"{count}× {text}" for text, count in tally.unexpected.most_common(3))
            lab.check("no other error, such as a cancel of another statement", not tally.unexpected, said)
            lab.check("cancels have reached the servers", cancelled(servers), str(cancelled(servers)))
            loans = (await pool_use(proxy)).loans
            lab.check("connections have changed hands", loans["shared"], str(dict(loans)))
            reads = await proxy.reads("sql")
            lab.check("the replica has answered reads", reads.share(), str(reads))
        async with peer(servers) as side:
            tally = await run(side, tenants, transactions // 5)
            lab.check(f"control, {side.name}: foreign rows", tally.foreign, str(tally))
