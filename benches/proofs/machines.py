"""The site of the proofs of elections: three machines with a service and a proxy each, and the registry of their lease."""

import json
import pathlib
import sys

from etcd import Etcd
from lab import Lab
from namespaces import run
from process import Process

SERVICE, WEB, ADMIN, RAFT, REDIS = 8080, 8000, 9900, 9700, 6379
#: Numbers in the network. etcd runs on 1 to 3, Redis on 1.
MACHINES = (4, 5, 6)
#: Duration of a lease, in seconds.
ELECT = 4


class Site:
    """Network, registry (`etcd`, `redis` or `raft`) and machines."""

    def __init__(self, lab: Lab, registry: str, mistake: str) -> None:
        self.lab, self.registry, self.mistake = lab, registry, mistake
        self.network = lab.network(6, filtered=True)
        if registry == "etcd":
            self.etcd = lab.keep(Etcd(lab.directory, self.network))
        elif registry == "redis":
            self.start_redis()
        else:
            key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{lab.directory}/fleet.key"]
            names = ["-subj", "/CN=fleet", "-addext", "subjectAltName=DNS:fleet"]
            run("openssl", "req", "-x509", *key, *names, "-out", f"{lab.directory}/fleet.crt")
        self.machines = [lab.keep(Machine(self, number)) for number in MACHINES]

    def host(self, number: int) -> str:
        return self.network.addresses[number - 1]

    def start_redis(self) -> None:
        """Starts Redis without persistence, so that a kill loses the lease and its counter."""
        options = ["--bind", self.host(1), "--protected-mode", "no", "--save", "", "--dir", str(self.lab.directory)]
        self.redis = self.lab.keep(Process([*self.network.inside(1), "redis-server", *options], self.lab.directory / "redis.log"))

    def config(self, machine: "Machine") -> str:
        registry = fleet = ""
        if self.registry == "etcd":
            registry = f"etcd_key: {{ endpoints: {json.dumps([f'http://{at}' for at in self.etcd.addresses])}, key: /app }}"
        elif self.registry == "redis":
            registry = f'redis_lease: {{ address: "{self.host(1)}:{REDIS}", key: app }}'
        else:
            peers = {f"m{number}": f"{self.host(number)}:{RAFT}" for number in MACHINES}
            tls = {"ca": "fleet.crt", "cert": "fleet.crt", "key": "fleet.key", "name": "fleet"}
            own = {"name": machine.name, "address": peers.pop(machine.name), "file": str(machine.disk / "raft")}
            fleet = "fleet: " + json.dumps({"raft": own | {"peers": peers, "tls": tls}})
        return f"""
listeners:
  web: {{ address: "{machine.host}:{WEB}", limits: {{ max_connections_per_ip: off }} }}
routes:
  - {{ cluster: app, consistency: leader, timeout: 30s }}
clusters:
  app:
    endpoints: {json.dumps([f"{self.host(number)}:{SERVICE}" for number in MACHINES])}
    health_check: /healthz
    leader:
      elect: {ELECT}s
      hold: {{ max_wait: 20s, max_requests: 5000, max_failover: off, min_between: 1s }}
      {registry}
admin: {{ address: "{machine.admin}" }}
telemetry: {{ access_log: off }}
runtime: {{ worker_threads: 1, overload: off, state_file: state{machine.number} }}
{fleet}
"""


class Machine:
    """A service with a proxy beside it."""

    def __init__(self, site: Site, number: int) -> None:
        self.site, self.number, self.name = site, number, f"m{number}"
        self.inside, self.host = site.network.inside(number), site.host(number)
        # Without namespaces all machines share their loopback address.
        self.admin = f"{'127.0.0.1' if site.network.can_cut else self.host}:{ADMIN}"
        self.bellwether = [*self.inside, site.lab.unit["binary"]]
        self.disk = self.path("disk")
        self.disk.mkdir()
        if site.registry == "raft" and site.network.can_cut and number == MACHINES[0]:
            # A disk that can be filled, in the lab's own mount namespace. The other voters write to the real one.
            run("mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", str(self.disk))
        self.path("beliefs").touch()
        self.path("yaml").write_text(site.config(self))
        self.start_service()
        self.start_proxy()

    def path(self, suffix: str) -> pathlib.Path:
        return self.site.lab.directory / f"{self.name}.{suffix}"

    def start_proxy(self) -> None:
        self.proxy = Process([*self.bellwether, "run", "-c", str(self.path("yaml"))], self.path("proxy.log"))

    def start_service(self) -> None:
        arguments = [str(self.number), f"{self.host}:{SERVICE}", self.admin, str(self.path("beliefs")), self.site.mistake]
        self.service = Process([*self.inside, sys.executable, "-B", str(Lab.here / "candidate.py"), *arguments], self.path("service.log"))

    def stop(self) -> None:
        self.service.kill()
        self.proxy.kill()

    def beliefs(self) -> list[list[int]]:
        """Times in which the service believed that it leads: number, epoch, start and end in nanoseconds."""
        return [json.loads(line) for line in self.path("beliefs").read_text().split("\n")[:-1]]

    def leads_until(self) -> float:
        return max((until / 1e9 for *_, until in self.beliefs()), default=0.0)
