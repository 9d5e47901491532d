"""What a file in `stacks` fills in: how to start an application, write a value, and read it back."""

import asyncio
import dataclasses
import importlib
import itertools
import pkgutil
import re
import signal
import sys
from pathlib import Path
from types import ModuleType
from typing import Any, ClassVar

import aiohttp
import yaml

from databases import Database
from lab import ROOT, Lab, Program, free_ports

SITES = Path(__file__).parent / "sites"
INSTANCES = 3
TOKEN_COOKIE = "__bellwether_s_"
# Longer than any event, so that it is the proxy that gives up.
PATIENCE = 90


def guide(page: str, heading: str = "") -> dict[str, Any]:
    """The first block of YAML on a page of the manual, or below one of its headings."""
    text = (ROOT / "docs" / page).read_text()
    if heading:
        text = text.split(f"\n## {heading}\n")[1]
    return yaml.safe_load(re.search(r"^```yaml[^\n]*\n(.*?)^```", text, re.DOTALL | re.MULTILINE)[1])


@dataclasses.dataclass
class Instance:
    member: str
    port: int
    program: Program | None = None
    #: Whether direct clients may use it.
    is_in_service: bool = False

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"


class Site:
    """The instances of an application. Stacks that name the same class share them."""

    #: Lets an instance finish its requests.
    graceful = signal.SIGTERM
    #: Paths at which a GET stores `{key}` in `{table}`.
    links: tuple[str, ...] = ()
    #: A path that does the same, but first redeems the key as a one-time code.
    callback = ""

    def __init__(self, lab: Lab, database: Database) -> None:
        self.lab = lab
        self.database = database
        members = database.members * INSTANCES
        self.instances = [Instance(member, port) for member, port in zip(members, free_ports(len(members)), strict=True)]

    async def prepare(self) -> None:
        """Installs it, and makes its tables."""

    def command(self, port: int) -> list[object]:
        raise NotImplementedError

    def environment(self, member: str) -> dict[str, str]:
        return {"HOME": str(self.lab.folder), **self.database.environment(member)}

    async def is_ready(self, instance: Instance) -> bool:
        return (await self.lab.ask(f"http://{instance.address}/healthz"))[0] == 200

    async def start(self, instance: Instance) -> None:
        name = f"{type(self).__name__.lower()}-{instance.port}"
        instance.program = await self.lab.start(name, *self.command(instance.port), **self.environment(instance.member))

        async def is_ready() -> bool:
            assert instance.program.alive(), instance.program.said()
            return await self.is_ready(instance)

        await self.lab.until(name, is_ready, 180)
        instance.is_in_service = True

    def before(self, member: str) -> list[Instance]:
        return [instance for instance in self.instances if instance.member == member]


class PythonSite(Site):
    def environment(self, member: str) -> dict[str, str]:
        return {**super().environment(member), "PYTHONPATH": f"{SITES}:{ROOT / 'tests/applications/sites'}"}

    @staticmethod
    def python(*arguments: object) -> list[object]:
        return [sys.executable, *arguments]


class Way:
    """Where a user connects to."""

    is_direct: bool
    #: The proxy that the user has chosen last.
    proxy: Any = None

    def address(self) -> str:
        raise NotImplementedError


class DirectWay(Way):
    """Straight to the primary, or by round robin to the instances in front of it."""

    is_direct = True

    def __init__(self, stack: "Stack") -> None:
        self.stack = stack
        self.turns = itertools.count()

    def address(self) -> str:
        primary = self.stack.database.primary
        if not self.stack.site:
            return primary
        instances = [instance for instance in self.stack.site.before(primary) if instance.is_in_service]
        return instances[next(self.turns) % len(instances)].address


class Failed(Exception):
    """A response that is no success."""


class Foreign(Exception):
    """The user has seen what belongs to somebody else."""


class User:
    """Does one thing at a time. Whatever it raises is an error that a user would see."""

    def __init__(self, stack: Any, way: Way) -> None:
        self.stack = stack
        self.way = way
        #: Errors that belong to no operation, and when they came.
        self.complaints: list[tuple[float, str]] = []
        #: If it is set, the user writes by a GET request for this path, which is one of its site's `links` or its `callback`.
        self.link = ""

    def deploy(self) -> None:
        """For a user that is an instance of the application itself: new connections, with the present password."""

    async def log_in(self) -> None:
        pass

    async def write(self, key: str) -> None:
        raise NotImplementedError

    async def follow_link(self, path: str) -> None:
        raise NotImplementedError

    def forget_token(self) -> None:
        """Drops the proxy's session cookie, if it keeps one."""

    async def read(self, key: str) -> bool:
        """Whether what it has written is there."""
        raise NotImplementedError

    async def close(self) -> None:
        pass


class HttpUser(User):
    keeps_cookies = True

    def __init__(self, stack: Any, way: Way) -> None:
        super().__init__(stack, way)
        jar = aiohttp.CookieJar(unsafe=True, quote_cookie=False) if self.keeps_cookies else aiohttp.DummyCookieJar()
        # Servers close idle connections after a few seconds, and meeting that moment would be an error of chance.
        connector = aiohttp.TCPConnector(force_close=way.is_direct)
        self.session = aiohttp.ClientSession(cookie_jar=jar, connector=connector)

    async def request(self, method: str, path: str, *expected: int, **more: Any) -> tuple[int, str]:
        async with self.session.request(method, f"http://{self.way.address()}{path}", allow_redirects=False, **more) as response:
            text = await response.text()
            if response.status not in expected:
                words = response.headers.get("x-bellwether-rejected") or " ".join(re.sub(r"<[^>]*>", " ", text).split())[:60]
                raise Failed(f"{response.status} {words}")
            return response.status, text

    async def follow_link(self, path: str) -> None:
        await self.request("GET", path, 200)

    def forget_token(self) -> None:
        self.session.cookie_jar.clear(lambda cookie: cookie.key.startswith(TOKEN_COOKIE))

    def cookies(self) -> dict[str, str]:
        return {cookie.key: cookie.value for cookie in self.session.cookie_jar}

    async def close(self) -> None:
        await self.session.close()


class Stack:
    name: str
    user: type[User]
    databases = ("postgres", "patroni")
    #: Nothing for clients of the database itself.
    application: type[Site] | None = None
    #: The page and the heading of the proxy's file, and the listener that the users go to.
    guide: tuple[str, ...] = ("primary-replica.md",)
    listener = "web"
    #: The table with what is written, and its column.
    table: str
    column = "key"
    #: False if users only read, at a level that promises them nothing.
    writes = True
    #: False if the listener leads only to the primary.
    uses_replicas = True
    least_share = 0.8
    #: While that share is measured.
    reads_per_write = 3
    #: Seconds between two rounds of a user.
    pause = 0.6
    #: True behind a `postgres` listener.
    has_sessions = False
    #: Why a rule cannot be kept, by event and rule.
    limits: ClassVar[dict[tuple[str, str], str]] = {}

    def __init__(self, lab: Lab, database: Database) -> None:
        self.lab = lab
        self.database = database
        self.site: Site | None = None
        #: The setting `pool` of a `postgres` listener.
        self.pool: int | None = None
        self.users_per_proxy = 1

    async def prepare(self) -> None:
        await self.database.rows(self.database.primary, f"CREATE TABLE {self.table} (key text)")

    async def close(self) -> None:
        pass

    def config(self) -> dict[str, Any]:
        return guide(*self.guide)

    def pause_of(self, user: User) -> float:
        """More than two users at a proxy share the work of two, so that they need no more CPU."""
        return self.pause if user.way.is_direct else self.pause * max(1, self.users_per_proxy / 2)

    def all_keys(self) -> str:
        return f"SELECT key FROM {self.table}"

    def read_statement(self) -> str:
        """A pattern for LIKE that matches one statement of each read, and no other."""
        return f"SELECT count(*) FROM {self.table} WHERE%"


def find_stacks(package: ModuleType) -> dict[str, type[Stack]]:
    """Those that the files of a package define, by name."""
    modules = [importlib.import_module(each.name) for each in pkgutil.walk_packages(package.__path__, f"{package.__name__}.")]
    own = [each for module in modules for each in vars(module).values() if isinstance(each, type) and each.__module__ == module.__name__]
    return {each.name: each for each in own if issubclass(each, Stack)}


async def accepts(instance: Instance) -> bool:
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", instance.port)
    except OSError:
        return False
    writer.close()
    return True
