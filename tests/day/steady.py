"""The part of rule P that counts what a pool costs the servers in steady state: logins, and statements of the pool's own.

Both come from the servers' logs, so the proxy's account of itself is not trusted. A statement is the pool's own if direct clients who
do the same work never send its text. All stacks share one role, so they are measured one after the other, with nobody else connected.
"""

import asyncio
import collections
import contextlib
import dataclasses
import re
import time
from collections.abc import Iterator

from cell import Cell
from databases.postgresql import Cluster
from events import Day
from stack import User

# It takes a few seconds for each stack, so it follows only a quiet day and a leader change.
EVENTS = ("nothing", "paused-switchover")
# The role, and the ID of the transaction, which reads have too.
LOGGING = {"log_connections": "on", "log_statement": "all", "log_line_prefix": "%m [%p] <%u %v> "}
STATEMENT = re.compile(r"<shop (\S+)> LOG:  (?:statement|execute [^:]+): (.*(?:\n\t.*)*)")
VALUES = re.compile(r"'[^']*'|\w*\d\w*")
# One reset, with the queries that inspect the connection before it.
MOST_PER_TRANSACTION = 16
READS = 6
# Sessions are then old enough for a replica, and the application's own pool is full.
WARM_UP = 1.2
ATTEMPTS = 3


@dataclasses.dataclass
class Logged:
    logins: int = 0
    #: The transaction of each, and its text without values.
    statements: list[tuple[str, str]] = dataclasses.field(default_factory=list)

    def own(self, known: set[str]) -> collections.Counter[str]:
        return collections.Counter(text for _, text in self.statements if text not in known)

    def transactions(self, known: set[str]) -> int:
        """Those of the clients. A reset ends with a commit, which some drivers spell in the same way."""
        return len({transaction for transaction, text in self.statements if text in known and text != "commit"})


@contextlib.contextmanager
def logged(database: Cluster) -> Iterator[Logged]:
    """What the application's role does meanwhile, on all members."""
    starts = {member: database.log(member).stat().st_size for member in database.members}
    found = Logged()
    yield found
    for member, start in starts.items():
        with database.log(member).open("rb") as log:
            log.seek(start)
            lines = log.read().decode(errors="replace")
        found.logins += lines.count("connection authorized: user=shop")
        found.statements += [(f"{member} {number}", " ".join(VALUES.sub("?", text).split())) for number, text in STATEMENT.findall(lines)]


async def write_all(cell: Cell, users: list[User]) -> list[str]:
    return [write.key for write in await asyncio.gather(*map(cell.write, users))]


async def read_all(cell: Cell, users: list[User], keys: list[str], count: int) -> None:
    for _ in range(count):
        await asyncio.gather(*map(cell.read, users, keys))


async def direct_texts(cell: Cell) -> set[str]:
    user = next(user for user in cell.users if user.way.is_direct)
    with logged(cell.stack.database) as direct:
        await cell.round(user)
        # `tenants` chooses its statements by the key.
        for key in range(READS):
            await cell.read(user, str(key))
        # HikariCP tests a connection that was idle for half a second.
        await asyncio.sleep(0.6)
        await cell.round(user)
        await user.close()
    return {text for _, text in direct.statements}


def judge_statements(cell: Cell, work: str, log: Logged, known: set[str], is_plain: bool) -> None:
    own, transactions = log.own(known), log.transactions(known)
    figure = f"{own.total()} statements of the pool in {transactions} transactions of {work}"
    cell.figures.append(figure)
    # Each connection to the primary may still be due its reset after the last write.
    resets = cell.stack.pool * len(cell.proxies) if is_plain else transactions
    if not transactions:
        cell.fault("pay", f"the servers have logged none of the {work}")
    elif own.total() > resets * MOST_PER_TRANSACTION:
        cell.fault("pay", f"{figure}: " + "; ".join(f"{count}× {text[:60]}" for text, count in own.most_common(3)))


async def measure_cell(cell: Cell) -> None:
    stack = cell.stack
    first = len(cell.operations)
    known = await direct_texts(cell)
    instances = [user for user in cell.users if not user.way.is_direct]
    await read_all(cell, instances, ["nothing"] * len(instances), 1)
    users = instances * stack.requests_at_once()
    until = time.monotonic() + WARM_UP
    while time.monotonic() < until:
        await cell.rounds(users, 1, 2)
    for _ in range(ATTEMPTS):
        began = time.monotonic()
        with logged(stack.database) as writes:
            keys = await write_all(cell, users)
            await read_all(cell, users, keys, 1)
        with logged(stack.database) as reads:
            await read_all(cell, users, keys, READS)
        seconds = time.monotonic() - began
        logins = writes.logins + reads.logins
        # Otherwise the pools may still have been growing.
        if not logins:
            break
    await asyncio.gather(*(user.close() for user in instances))
    cell.figures.append(f"{logins} server logins in {seconds:.1f} s")
    if logins:
        cell.fault("pay", f"{cell.figures[-1]} of steady state")
    judge_statements(cell, "writes and reads", writes, known, is_plain=False)
    judge_statements(cell, "reads", reads, known, is_plain=stack.keeps_connections and stack.has_plain_reads)
    if errors := [each.error for each in cell.operations[first:] if each.error]:
        cell.fault("harm", f"{len(errors)} errors in steady state, first: {errors[0]}")


async def measure(day: Day) -> None:
    """Disconnects all users, so it comes after the other rules."""
    await asyncio.gather(*(user.close() for user in {each.user for cell in day.cells for each in cell.operations}))
    for cell in day.cells:
        await measure_cell(cell)
