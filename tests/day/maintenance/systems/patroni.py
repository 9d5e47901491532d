"""PostgreSQL under Patroni, with one etcd server."""

import contextlib
import json
import shutil
import signal
from pathlib import Path
from typing import Any

import postgres
import programs
from etcd import Etcd
from lab import Lab, family, send_signal
from maintenance.facts import Facts
from maintenance.systems.postgresql import Postgres

#: The shortest `ttl` that Patroni accepts. It is below the default, so a proxy cannot get by with assuming that.
TTL = 20
#: Shorter than the default, because the operator would otherwise spend most of the day waiting for Patroni.
LOOP_WAIT = 2
FLAGS = ("pause", "cluster_unlocked", "failsafe_mode_is_active")


class Agents(postgres.Patroni):
    def home(self, member: str) -> Path:
        return self.lab.folder / "data" / member

    def settings(self, host: str, member: str, is_synchronous: bool) -> dict[str, object]:
        settings: dict[str, Any] = super().settings(host, member, is_synchronous)
        settings["bootstrap"]["dcs"].update(ttl=TTL, loop_wait=LOOP_WAIT, retry_timeout=5)
        return settings


class Patroni(Postgres):
    name = "patroni"
    check = "option httpchk GET /primary"
    installation: tuple[Path, Path]

    def __init__(self, lab: Lab) -> None:
        super().__init__(lab)
        self.etcd = Etcd(lab, programs.debian("etcd", "etcd-server"), "etcd", count=1, options=(f"--data-dir={self.home}/etcd",))
        self.agents = Agents(lab, *self.installation, "patroni", self.etcd, parameters=self.settings)
        self.port = self.agents.sql

    @classmethod
    async def install(cls, lab: Lab) -> None:
        await super().install(lab)
        programs.debian("etcd", "etcd-server")
        cls.installation = await programs.patroni(lab)

    async def create_cluster(self) -> None:
        await self.etcd.started()
        await self.start_agent(self.primary)
        await self.until_locked(self.primary)
        await self.create_accounts(self.primary)
        await self.create_table()
        for host in self.replicas:
            await self.start_agent(host)

    def leader_settings(self) -> dict[str, object]:
        return super().leader_settings() | {"http": {"port": self.agents.agent}}

    def check_port(self) -> int:
        return self.agents.agent

    def member(self, host: str) -> str:
        return self.agents.members[self.hosts.index(host)]

    def data(self, host: str) -> Path:
        return self.agents.home(self.member(host)) / "data"

    async def api(self, host: str, path: str) -> tuple[int, dict[str, Any]]:
        """The status is 0 if there is no response within two seconds."""
        status, content = await self.lab.ask(f"http://{host}:{self.agents.agent}{path}", patience=2)
        content = content if isinstance(content, dict) else {}
        # Patroni has used the word `primary` since version 4.
        return status, content | {"role": "primary"} if content.get("role") == "master" else content

    async def describe(self, host: str) -> Facts:
        facts = await self.probe(host)
        facts["primary_status"], said = await self.api(host, "/primary")
        facts["leader_status"], _ = await self.api(host, "/leader")
        facts["config_status"], config = await self.api(host, "/config")
        facts["cluster_status"], cluster = await self.api(host, "/cluster")
        return facts | {
            "patroni_role": said.get("role"),
            "flags": [flag for flag in FLAGS if said.get(flag)],
            "ttl": config.get("ttl"),
            "lock": next((each["host"] for each in cluster.get("members", []) if each["role"] == "leader"), None),
        }

    async def ctl(self, command: str, *arguments: str) -> None:
        await self.patronictl(command, postgres.SCOPE, *arguments)

    async def patronictl(self, *arguments: str, answers: str = "") -> None:
        python, packages = self.installation
        command = [python, packages / "bin/patronictl", "-c", self.agents.config(self.member(self.primary)), *arguments]
        await self.lab.run("sh", "-c", 'printf %s "$ANSWERS" | "$@"', "sh", *command, PYTHONPATH=str(packages), ANSWERS=answers)

    async def remove_state(self) -> None:
        await self.patronictl("remove", postgres.SCOPE, answers=f"{postgres.SCOPE}\nYes I am aware\n{self.member(self.primary)}\n")

    async def start_agent(self, host: str) -> None:
        path = self.agents.config(self.member(host))
        settings = json.loads(path.read_text())
        settings["postgresql"]["bin_dir"] = str(self.programs)
        path.write_text(json.dumps(settings))
        await self.agents.start(self.member(host))

    async def stop_agent(self, host: str) -> None:
        """Patroni also stops its PostgreSQL, unless the cluster is paused."""
        await self.agents.agents[self.member(host)].end(patience=60)

    async def holds_lock(self, host: str) -> bool:
        status, said = await self.api(host, "/primary")
        return status == 200 and said.get("role") == "primary" and said.get("state") == "running"

    async def until_locked(self, host: str) -> None:
        await self.lab.until(f"lock on {host}", lambda: self.holds_lock(host), 90)

    async def until_next_loop(self, host: str) -> None:
        """Returns when Patroni has just visited etcd, so that it will not look at its server for almost `loop_wait`."""
        previous = (await self.api(host, "/patroni"))[1].get("dcs_last_seen")

        async def has_run() -> bool:
            return bool((await self.api(host, "/patroni"))[1].get("dcs_last_seen") != previous)

        await self.lab.until("loop of Patroni", has_run)

    async def until_failover(self) -> None:
        async def successor() -> list[str]:
            return [host for host in self.replicas if await self.holds_lock(host)]

        (self.primary,) = await self.lab.until("failover", successor, 90)

    async def switch_over(self) -> None:
        async def is_listed() -> bool:
            """A new replica becomes a candidate once it has published its state."""
            _, cluster = await self.api(self.primary, "/cluster")
            return any(each["host"] == self.replica and each["state"] in ("running", "streaming") for each in cluster.get("members", []))

        await self.lab.until("candidate", is_listed)
        await self.ctl("switchover", "--candidate", self.member(self.replica), "--force")
        await self.until_failover()

    async def empty_etcd(self) -> None:
        await self.etcd.members[0].end()
        shutil.rmtree(self.home / "etcd")
        await self.etcd.started()

    async def kill(self, host: str) -> None:
        """The whole host fails. PostgreSQL is not a child of its Patroni, so it is found by its PID file."""
        if agent := self.agents.agents.get(self.member(host)):
            await agent.kill()
        with contextlib.suppress(OSError, ValueError, IndexError):
            pid_file = self.data(host) / "postmaster.pid"
            send_signal(family(int(pid_file.read_text().split()[0])), signal.SIGKILL)
            pid_file.unlink()

    async def end(self) -> None:
        for host in self.hosts:
            await self.kill(host)
