"""Bellwether and HAProxy, each with one TCP port that should lead to the primary."""

import asyncio
import contextlib
import functools
import json
import subprocess

import programs
from lab import Proxy, free_ports
from maintenance.systems import System


class Bellwether:
    """Uses the system's preset with its default settings."""

    name = "Bellwether"

    def __init__(self, system: System) -> None:
        self.system = system
        self.endpoints = self.current_endpoints()
        self.proxy = Proxy(system.lab, "bellwether", f"""
listeners: {{ db: {{ address: "127.0.0.1:{{db}}", tcp: {{ cluster: db }} }} }}
clusters: {{ db: {{ endpoints: {self.endpoints}, leader: {json.dumps(system.leader_settings())} }} }}""", ["db"], threads=1)

    def current_endpoints(self) -> str:
        return json.dumps([self.system.address(host) for host in self.system.members])

    async def start(self, resources: contextlib.AsyncExitStack) -> None:
        await resources.enter_async_context(self.proxy)
        self.port = self.proxy.ports["db"]

    async def command(self, *arguments: str) -> tuple[int | None, str]:
        """The exit status and the output. `status` exits with 7 if users are affected."""
        process = await asyncio.create_subprocess_exec(
            self.system.lab.binary, *arguments, "--admin", f"http://127.0.0.1:{self.proxy.admin}",
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output, _ = await process.communicate()
        return process.returncode, output.decode()

    async def status(self) -> str:
        reports = await asyncio.gather(self.command("status"), self.command("leader", "db"))
        return "".join(output for _, output in reports)

    async def restart(self) -> None:
        """A deployment, which keeps the state file."""
        await self.proxy.program.end()
        self.proxy.program = await self.system.lab.start("bellwether-again", self.system.lab.binary, "run", "-c", self.proxy.path)

    async def update_endpoints(self) -> None:
        previous, self.endpoints = self.endpoints, self.current_endpoints()
        self.proxy.path.write_text(self.proxy.path.read_text().replace(previous, self.endpoints))
        code, output = await self.command("reload")
        assert code == 0, output


class HaProxy:
    """Configured to be hard to beat: it checks as often as Bellwether, and stays with the first primary while that passes its check."""

    name = "HAProxy"

    def __init__(self, system: System) -> None:
        self.system = system
        (self.port,) = free_ports(1)
        self.socket = system.lab.folder / "haproxy.socket"

    async def start(self, resources: contextlib.AsyncExitStack) -> None:
        system, lab = self.system, self.system.lab
        servers = ""
        for host in sorted(system.hosts, key=lambda host: host != system.primary):
            check_port = system.check_port() or await self.start_agent(host, resources)
            servers += f"    server {host} {system.address(host)} check port {check_port}{'' if host in system.members else ' disabled'}\n"
        (lab.folder / "haproxy.cfg").write_text(f"""
global
    maxconn 100
    stats socket unix@{self.socket.name} level admin
defaults
    mode tcp
    retries 2
    timeout client 30m
    timeout connect 4s
    timeout server 30m
    timeout check 5s
listen db
    bind 127.0.0.1:{self.port}
    balance first
    {system.check}
    default-server inter 1s fall 2 rise 1 maxconn 100 on-marked-down shutdown-sessions
{servers}""")
        await lab.start("haproxy", programs.debian("haproxy", "haproxy"), "-db", "-f", "haproxy.cfg")
        await lab.until("first checks of HAProxy", self.knows_replicas)

    async def start_agent(self, host: str, resources: contextlib.AsyncExitStack) -> int:
        """Starts the usual small HTTP service beside a database, which responds with 200 while that is writable. Returns its port."""
        agent = await resources.enter_async_context(await asyncio.start_server(functools.partial(self.answer_check, host), host, 0))
        return int(agent.sockets[0].getsockname()[1])

    async def answer_check(self, host: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, EOFError, asyncio.CancelledError), contextlib.closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            is_writable = (await self.system.probe(host)).get("is_writable")
            writer.write(b"HTTP/1.0 200 OK\r\n\r\n" if is_writable else b"HTTP/1.0 503 Service Unavailable\r\n\r\n")

    async def command(self, text: str) -> str:
        reader, writer = await asyncio.open_unix_connection(self.socket)
        with contextlib.closing(writer):
            writer.write(f"{text}\n".encode())
            return (await reader.read()).decode()

    async def knows_replicas(self) -> bool:
        """HAProxy takes every server for a primary until it has checked it."""
        with contextlib.suppress(OSError):
            return (await self.command("show stat")).count(",DOWN,") == len(self.system.replicas)
        return False

    async def update_endpoints(self) -> None:
        for host in self.system.members:
            await self.command(f"enable server db/{host}")
