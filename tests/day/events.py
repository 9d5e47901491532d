"""What happens during a day. An event is one function; users write and read while it runs, and it leaves the databases in order."""

import asyncio
import collections
import contextlib
import dataclasses
import itertools
import math
import time
import uuid
from collections.abc import Awaitable, Callable, Iterator

from cell import SESSIONS_STAY, Cell, GuideProxy, ProxyWay
from databases import Database, frozen
from driver import Instance
from lab import NOTICE, Answer, Clients
from stack import PATIENCE, Failed, Site, Stack, User

STALL = 8
# Well beyond the default `hold` of 10 s, also for a request that arrives a few seconds late.
LONG = 18
# By then the proxies have found a frozen primary silent, and hold new writes.
NOTICED = 4
WRITES_A_SECOND = 20
# Enough for each of 16 workers to get one.
CROWD = 64


@dataclasses.dataclass
class Day:
    """What an event works with, and what it tells the rules."""

    database: Database
    cells: list[Cell]
    #: The addresses of which `status` must name one if clients suffer.
    culprits: list[str] = dataclasses.field(default_factory=list)
    #: When the event's function has run.
    span: tuple[float, float] = (0.0, 0.0)
    #: When the primary was away, by the event's doing.
    outage: tuple[float, float] | None = None
    #: How many operations of each user may fail because another member takes over. Without a number, the direct clients decide.
    under_way: int | None = None
    #: Asynchronous replication may lose the writes that began before this moment.
    replicated_from: float = -math.inf
    #: No session of a `postgres` listener may end before this moment.
    drained_from: float = -math.inf
    #: The reads by which the share of the replicas is measured once. Without a number, it may take time to return.
    reads: int | None = None
    #: Ends when the cells have been measured.
    resources: contextlib.AsyncExitStack = dataclasses.field(default_factory=contextlib.AsyncExitStack)

    @property
    def proxies(self) -> list[GuideProxy]:
        return [proxy for cell in self.cells for proxy in cell.proxies]

    @property
    def sites(self) -> set[Site]:
        return {cell.stack.site for cell in self.cells if cell.stack.site}

    @contextlib.contextmanager
    def without_primary(self) -> Iterator[None]:
        self.culprits.append(self.database.primary)
        began = time.monotonic()
        yield
        self.outage = (began, time.monotonic())


Act = Callable[[Day], Awaitable[None]]


@dataclasses.dataclass
class Event:
    name: str
    act: Act
    needs: tuple[str, ...]
    suits: Callable[[Stack], object]
    with_patroni: bool

    def applies(self, stack: Stack) -> bool:
        if stack.database.has_patroni and not self.with_patroni:
            return False
        return all(hasattr(stack.database, method) for method in self.needs) and bool(self.suits(stack))


EVENTS: dict[str, Event] = {}


def event(*needs: str, suits: Callable[[Stack], object] = lambda _: True, with_patroni: bool = False) -> Callable[[Act], Act]:
    """`needs` are methods of the database. An event in which Patroni has no part runs only without it."""

    def register(act: Act) -> Act:
        name = act.__name__.replace("_", "-")
        EVENTS[name] = Event(name, act, needs, suits, with_patroni)
        return act

    return register


def has_instances(stack: Stack) -> bool:
    return stack.application is not None


@event(with_patroni=True)
async def nothing(_: Day) -> None:
    await asyncio.sleep(3)


@event(suits=lambda stack: stack.name in ("fastapi", "asyncpg"), with_patroni=True)
async def busy(day: Day) -> None:
    """Others write all the time, also while the share of the replica and the level are measured."""
    (cell,) = day.cells
    writer = await cell.new_user(ProxyWay(cell.proxies, 0))

    async def write(_: int) -> Answer:
        await cell.write(writer)
        return Answer("done")

    await day.resources.enter_async_context(Clients(write, WRITES_A_SECOND).working(0))
    day.reads = 200


@event(suits=lambda stack: stack.name == "asyncpg")
async def crowd(day: Day) -> None:
    """Many sessions read through the proxy with 16 workers, and stay while its own connections are counted."""
    (cell,) = day.cells
    sessions = []
    for _ in range(CROWD):
        sessions.append(await day.database.connect(cell.proxies[-1].address(), "shop"))
        day.resources.callback(sessions[-1].terminate)
    for _ in range(4):
        await asyncio.sleep(0.5)
        await asyncio.gather(*(session.fetch(f"SELECT max(id) FROM {cell.stack.table}") for session in sessions))


async def deploy_users(day: Day) -> None:
    for users in itertools.zip_longest(*(cell.users for cell in day.cells if cell.stack.has_sessions)):
        for user in filter(None, users):
            user.deploy()
        await asyncio.sleep(0.2)


@event(suits=lambda stack: has_instances(stack) or stack.has_sessions)
async def deploy(day: Day) -> None:
    """Each instance is taken out of service, for the proxies and the direct clients alike, and started anew."""

    async def roll(site: Site, member: str) -> None:
        proxies = [proxy for proxy in day.proxies if proxy.stack.site is site]
        for instance in site.before(member):
            instance.is_in_service = False
            for proxy in proxies:
                await proxy.command("endpoint", proxy.cluster, instance.address, "drain")
            await instance.program.end(site.graceful, 60)
            await site.start(instance)
            for proxy in proxies:
                await proxy.command("endpoint", proxy.cluster, instance.address, "undrain")

    await asyncio.gather(*(roll(site, member) for site in day.sites for member in day.database.members))
    await deploy_users(day)


async def freeze_in_write(cell: Cell) -> None:
    """It is no user of the cell, because its own wait is no harm."""
    instance = cell.stack.user(cell.stack, ProxyWay(cell.proxies, 0))
    try:
        await instance.log_in()
        writing = asyncio.create_task(instance.write(uuid.uuid4().hex))
        await asyncio.sleep(cell.stack.linger_ms / 2000)
        with frozen(instance.driver.program.process.pid):
            await asyncio.sleep(STALL)
        await asyncio.wait_for(writing, PATIENCE)
    except (Failed, TimeoutError) as error:
        cell.fault("harm", f"the write of the frozen instance has failed: {error!r}")
    finally:
        await instance.close()


@event(suits=lambda stack: has_instances(stack) or stack.user is Instance)
async def frozen_instance(day: Day) -> None:
    """The one that has had the most writes. Behind a `postgres` listener, one that is in the middle of a write."""
    if not day.sites:
        await asyncio.gather(*map(freeze_in_write, day.cells))
        return
    writes = sum((cell.posts() for cell in day.cells), collections.Counter())
    with contextlib.ExitStack() as freezes:
        for site in day.sites:
            instance = max(site.before(day.database.primary), key=lambda each: writes[each.address])
            day.culprits.append(instance.address)
            freezes.enter_context(frozen(instance.program.process.pid))
        await asyncio.sleep(STALL)


async def follow_links(cell: Cell, link: str) -> None:
    """These users stay while the share of the replica and the level are measured."""
    for user in await cell.newcomers():
        user.link = link
        cell.users.append(user)
        cell.keep_working(user)


@event(suits=lambda stack: has_instances(stack) and stack.application.links)
async def writing_gets(day: Day) -> None:
    """Users follow links that write, for which nobody has configured a route."""
    await asyncio.gather(*(follow_links(cell, link) for cell in day.cells for link in cell.stack.site.links))
    await asyncio.sleep(STALL)


@event(suits=lambda stack: has_instances(stack) and stack.application.callback)
async def login_callback(day: Day) -> None:
    """The same with a handler that cannot run twice."""
    await asyncio.gather(*(follow_links(cell, cell.stack.site.callback) for cell in day.cells))
    await asyncio.sleep(STALL)


@event("migrate")
async def migration(day: Day) -> None:
    await day.database.migrate([cell.stack.table for cell in day.cells], 3)


@event("locked_table", suits=lambda stack: stack.has_sessions)
async def locked_migration(day: Day) -> None:
    """One step locks a table that the applications do not use, while other steps are committed and a proxy starts."""
    async with day.database.locked_table():
        for cell in day.cells:
            await cell.add_proxy(1)
            for _ in range(cell.stack.users_per_proxy):
                cell.users.append(await cell.new_user(ProxyWay(cell.proxies[-1:], 0)))
                cell.keep_working(cell.users[-1])
        for _ in range(STALL):
            await day.database.script(f"CREATE TABLE step_{uuid.uuid4().hex} (id serial)")
            await asyncio.sleep(1)


@event("take_connection")
async def storm(day: Day) -> None:
    """Other clients take every connection of the primary, also those that become free."""
    day.culprits.append(day.database.primary)
    with contextlib.ExitStack() as connections:
        while connection := await day.database.take_connection():
            connections.enter_context(connection)
        for _ in range(24):
            await asyncio.sleep(0.5)
            if connection := await day.database.take_connection():
                connections.enter_context(connection)


@event(with_patroni=True)
async def stall(day: Day) -> None:
    with day.without_primary(), frozen(day.database.pid(day.database.primary)):
        await asyncio.sleep(STALL)


@event()
async def long_stall(day: Day) -> None:
    """The users' writes reach the primary before the proxies notice anything. It is those of the latecomers that are held."""
    latecomers = {cell: await cell.newcomers() for cell in day.cells}
    with day.without_primary(), frozen(day.database.pid(day.database.primary)):
        for cell, users in latecomers.items():
            for user in users:
                cell.keep_working(user, after=NOTICED)
        await asyncio.sleep(LONG)


@event("slow_inserts", suits=lambda stack: stack.name in ("fastapi", "grpc", "wordpress", "libpq", "asyncpg"))
async def slow_write(day: Day) -> None:
    """The first write that each proxy holds in a short stall is an import. Its own wait is no harm, so it is no operation of the cell."""

    async def write(cell: Cell, user: User) -> None:
        key = f"slow{uuid.uuid4().hex}"
        began = time.monotonic()
        try:
            await asyncio.wait_for(user.write(key), PATIENCE)
        except Exception as error:  # noqa: BLE001 -- each client has errors of its own
            cell.fault("harm", f"a slow write has failed{' directly' if user.way.is_direct else ''}: {error!r}")
            return
        if not user.way.is_direct:
            cell.slow_requests.append((began, time.monotonic()))
        if (count := (await day.database.stored(cell.stack.all_keys()))[key]) != 1:
            cell.fault("level", f"a slow write is stored {count} times")

    importers = [(cell, user) for cell in day.cells for user in await cell.newcomers()]
    async with contextlib.AsyncExitStack() as triggers:
        for cell in day.cells:
            await triggers.enter_async_context(day.database.slow_inserts(cell.stack.table, cell.stack.column, "slow", LONG))
        with day.without_primary(), frozen(day.database.pid(day.database.primary)):
            await asyncio.sleep(NOTICED)
            imports = asyncio.gather(*itertools.starmap(write, importers))
            await asyncio.sleep(1)
        await imports


def start_readers(day: Day) -> None:
    for cell in day.cells:
        for user in cell.readers:
            cell.keep_working(user)


@event()
async def frozen_replica(day: Day) -> None:
    """A user who has just written avoids it anyway. The readers' last writes are older, so their reads are sent into the freeze."""
    day.culprits.append(day.database.replica)
    await asyncio.gather(*(cell.add_readers() for cell in day.cells))
    await asyncio.sleep(NOTICE)
    await day.database.caught_up()
    with frozen(day.database.pid(day.database.replica)):
        start_readers(day)
        await asyncio.sleep(LONG)


@event("lagging")
async def replica_lag(day: Day) -> None:
    day.culprits.append(day.database.replica)
    async with day.database.lagging(5):
        await asyncio.sleep(STALL)


@event("stop", "start")
async def replica_restart(day: Day) -> None:
    day.culprits.append(day.database.replica)
    await day.database.stop(day.database.replica)
    await asyncio.sleep(3)
    await day.database.start(day.database.replica)


@event("link_lost")
async def silent_link(day: Day) -> None:
    day.culprits.append(day.database.replica)
    async with day.database.link_lost():
        await asyncio.sleep(STALL)


@event("set_password")
async def app_password(day: Day) -> None:
    """The instances learn it by a deploy."""
    day.database.password = uuid.uuid4().hex
    await day.database.set_password("shop", day.database.password)
    if any(cell.stack.has_sessions for cell in day.cells):
        # Sessions from before must go on until then.
        await asyncio.sleep(3)
    await deploy(day)


@event("set_password", "end_sessions")
async def proxy_password(day: Day) -> None:
    """The kept connections end, as they do some day, before the files have the new password."""
    day.culprits.extend(day.database.members)
    day.database.proxy_password = uuid.uuid4().hex
    await day.database.set_password("bellwether", day.database.proxy_password)
    await day.database.caught_up()
    await day.database.end_sessions("bellwether")
    await asyncio.sleep(STALL)
    await asyncio.gather(*(proxy.reload() for proxy in day.proxies))


@event("shut_down", "start")
async def shutdown(day: Day) -> None:
    with day.without_primary():
        if blocked := await day.database.shut_down():
            for cell in day.cells:
                cell.fault("harm", blocked)
        await asyncio.sleep(2)
        await day.database.start(day.database.primary)


@event("api_hanging", with_patroni=True)
async def api_hangs(day: Day) -> None:
    """For longer than the preset believes an answer."""
    # The host, with the port of the database or of the API.
    day.culprits.append(day.database.primary.partition(":")[0])
    async with day.database.api_hanging():
        await asyncio.sleep(32)


@event("switch_over", with_patroni=True)
async def switchover(day: Day) -> None:
    """Nobody has told the proxies, so to them it is a failover."""
    day.under_way = 1
    with day.without_primary():
        await day.database.switch_over()
    await day.database.follow()


@event("switch_over", with_patroni=True)
async def paused_switchover(day: Day) -> None:
    """The steps of the guide."""

    async def pause(cell: Cell, proxy: GuideProxy) -> None:
        try:
            await proxy.command("leader", proxy.cluster, "pause", "--max", "60s")
        except RuntimeError as error:
            cell.fault("harm", f"the pause has failed: {' '.join(str(error).partition(': ')[2].split())[:200]}")

    day.under_way = 0
    for proxy in day.proxies:
        if proxy.stack.has_sessions and not day.database.has_patroni:
            proxy.leader_settings["hold"] = "60s"
            await proxy.reload()
    with day.without_primary():
        await asyncio.gather(*(pause(cell, proxy) for cell in day.cells for proxy in cell.proxies))
        # The longest write that was sent before the pause is a stream.
        await asyncio.sleep(2)
        await day.database.switch_over()
        await asyncio.gather(*(proxy.command("leader", proxy.cluster, "resume") for proxy in day.proxies))
    await day.database.follow()


@event("demote", suits=lambda stack: stack.writes and stack.uses_replicas)
async def read_only_primary(day: Day) -> None:
    """A switchover by hand, in which the operator takes a while to promote. The readers have no cookie that would name a position."""
    await asyncio.gather(*(cell.add_readers() for cell in day.cells))
    for cell in day.cells:
        for user in cell.readers:
            user.forget_token()
    with day.without_primary():
        await day.database.demote()
        start_readers(day)
        await asyncio.sleep(LONG)
        await day.database.promote()
    await day.database.follow()


async def lose_primary(day: Day) -> None:
    day.under_way = 1
    with day.without_primary():
        await day.database.crash()
        day.replicated_from = time.monotonic()
        await day.database.fail_over()
    await asyncio.sleep(3)


@event("crash", with_patroni=True)
async def crash(day: Day) -> None:
    await lose_primary(day)
    await day.database.rebuild()


@event("crash", "bring_back", with_patroni=True)
async def old_primary(day: Day) -> None:
    """It starts again with its old data, and knows nothing of its successor."""
    await lose_primary(day)
    await day.database.bring_back()
    await asyncio.sleep(STALL)
    await day.database.rebuild()


@event("crash", "bring_back_writable")
async def writable_old_primary(day: Day) -> None:
    """MariaDB and MySQL start without `read_only` by default. The other databases are already writable in `old-primary`."""
    await lose_primary(day)
    await day.database.bring_back_writable()
    await asyncio.sleep(LONG)
    await day.database.rebuild()


@event("lagging")
async def reload(day: Day) -> None:
    """While the replica lags, so that what a proxy forgets shows as a stale read. The next two do the same."""
    async with day.database.lagging(1):
        for proxy in day.proxies:
            proxy.session_keys.append("the second key of all proxies of this test")
            await proxy.reload()
        await asyncio.sleep(3)


@event("lagging")
async def replacement(day: Day) -> None:
    async def witness(cell: Cell, proxy: GuideProxy) -> None:
        """Pools hide that an idle session has ended."""

        def ended(_: object) -> None:
            if (early := day.drained_from - time.monotonic()) > 0:
                cell.fault("harm", f"an idle session has ended {early:.1f} s before the last tenth of `drain.max`")

        session = await day.database.connect(proxy.address(), "shop")
        session.add_termination_listener(ended)
        day.resources.callback(session.terminate)

    await asyncio.gather(*(witness(cell, proxy) for cell in day.cells if cell.stack.has_sessions for proxy in cell.proxies))
    async with day.database.lagging(1):
        day.drained_from = time.monotonic() + SESSIONS_STAY
        await asyncio.gather(*(proxy.replace() for proxy in day.proxies))


@event("lagging")
async def new_proxy(day: Day) -> None:
    async with day.database.lagging(1):
        for cell in day.cells:
            await cell.add_proxy(1)
            cell.users.append(await cell.new_user(ProxyWay(cell.proxies, len(cell.proxies) - 1)))
            cell.keep_working(cell.users[-1])
        await asyncio.sleep(3)
