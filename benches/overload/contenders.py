"""The configuration of each proxy. Only the tuned contenders are told the exact number of workers."""

import dataclasses
import json
import math
from pathlib import Path

import envoy
import scenarios
from cell import Cell
from services import Service

#: The admin port of a Bellwether is this far above its listener.
ADMIN_OFFSET = 1000
PROTECTION_OFF = "overload_protection: off"


@dataclasses.dataclass(frozen=True)
class Programs:
    bellwether: str
    haproxy: str
    envoy: str
    #: A build from before the protection does not know the key that turns it off, and its defaults are the control.
    has_protection: bool
    #: Further keys for `defaults.cluster` of the contender `bellwether`.
    cluster_keys: str

    def defaults(self, cell: Cell) -> str:
        keys = self.cluster_keys
        if cell.contender == "off":
            keys = PROTECTION_OFF if self.has_protection else ""
        return f"defaults: {{ cluster: {{ {keys} }} }}\n" if keys else ""


@dataclasses.dataclass(frozen=True)
class Proxy:
    cell: Cell
    service: Service
    port: int
    #: How many proxies share the service.
    replicas: int

    @property
    def is_tuned(self) -> bool:
        return self.cell.contender.endswith("-tuned")

    @property
    def share_of_workers(self) -> int:
        """Of each endpoint. It is rounded up, because a short queue in the server costs less than an idle worker."""
        return math.ceil(self.service.workers / self.replicas)

    def command(self, programs: Programs, file: Path) -> list[str]:
        if self.cell.is_bellwether:
            file.write_text(self.bellwether() + programs.defaults(self.cell))
            return [programs.bellwether, "run", "-c", str(file)]
        if self.cell.contender.startswith("haproxy"):
            file.write_text(self.haproxy())
            return [programs.haproxy, "-db", "-f", str(file)]
        file.write_text(self.envoy())
        return [programs.envoy, *envoy.ARGUMENTS, str(file)]

    def bellwether(self) -> str:
        cluster: dict[str, object] = {"endpoints": [f"{host}:{port}" for host, port in self.service.addresses]}
        if self.cell.health_checks:
            cluster["health_check"] = {"grpc_service": ""} if self.cell.is_grpc else "/healthz"
        if self.is_tuned:
            cluster["limits"] = {"max_in_flight_per_endpoint": self.share_of_workers}
        return f"""listeners: {{ web: "0.0.0.0:{self.port}" }}
routes: [{{ cluster: {self.service.name} }}]
clusters: {{ {self.service.name}: {json.dumps(cluster)} }}
admin: {{ address: "127.0.0.1:{self.port + ADMIN_OFFSET}" }}
telemetry: {{ access_log: {{ only: errors }} }}
runtime: {{ worker_threads: 1 }}
"""

    def haproxy(self) -> str:
        protocol = " proto h2" if self.cell.is_grpc else ""
        options = protocol
        backend = []
        if self.cell.health_checks:
            options += " check"
            if not self.cell.is_grpc:
                backend.append("option httpchk GET /healthz")
        if self.is_tuned:
            options += f" maxconn {self.share_of_workers}"
            backend += ["balance leastconn", "option abortonclose", f"timeout queue {round(self.cell.deadline * 250)}ms"]
            # After a response, a thread of Puma waits 0.2 s for the next request on the same connection, so that one should be used.
            backend.append("http-reuse always")
            # A check waits for a worker too, so it needs more time while the service is slow.
            backend.append("timeout check 5s")
        backend += [f"server s{port} {host}:{port}{options}" for host, port in self.service.addresses]
        if self.is_tuned and self.cell.scenario in scenarios.BULKHEADS:
            backend += self.haproxy_bulkhead()
        lines = "\n    ".join(backend)
        return f"""global
    nbthread 1
    maxconn 8000
defaults
    mode http
    timeout connect 5s
    timeout client 50s
    timeout server 50s
listen web
    bind 0.0.0.0:{self.port}{protocol}
    {lines}
"""

    def haproxy_bulkhead(self) -> list[str]:
        """Gives half of the workers to each client address, or to the operation that will cause the trouble."""
        half = math.ceil(self.share_of_workers / 2)
        if self.cell.scenario == "noisy-caller":
            return [
                "stick-table type ip size 1k expire 1m store conn_cur",
                "http-request track-sc0 src",
                f"http-request deny deny_status 429 if {{ sc_conn_cur(0) gt {half * len(self.service.addresses)} }}",
            ]
        # Without `abortonclose`, an abandoned request keeps its slot until the server responds.
        servers = [f"server s{port} {host}:{port} maxconn {half}" for host, port in self.service.addresses]
        return ["use_backend slow if { path /pay /export }", "backend slow", "balance leastconn", "timeout queue 750ms", *servers]

    def envoy(self) -> str:
        keys: envoy.Keys = {"http2_protocol_options": {}} if self.cell.is_grpc else {}
        if self.cell.health_checks:
            kind = {"grpc_health_check": {}} if self.cell.is_grpc else {"http_health_check": {"path": "/healthz"}}
            keys["health_checks"] = [{"interval": "2s", "timeout": "2s", "unhealthy_threshold": 3, "healthy_threshold": 2, **kind}]
        if self.is_tuned:
            workers = self.share_of_workers * len(self.service.addresses)
            # Envoy queues requests only while they wait for a connection. With HTTP/2, the short queue has to be in the server.
            limits = {"max_connections": workers, "max_pending_requests": 2 * workers}
            if self.cell.is_grpc:
                limits = {"max_requests": 2 * workers}
            keys |= {"lb_policy": "LEAST_REQUEST", "circuit_breakers": {"thresholds": [limits]}}
        cluster = envoy.cluster("app", [[envoy.endpoint(*address) for address in self.service.addresses]], keys)
        configuration = json.loads(envoy.bootstrap(self.port, [envoy.route("/", "app", {})], [cluster]))
        configuration["static_resources"]["listeners"][0] |= envoy.address("0.0.0.0", self.port)
        return json.dumps(configuration, indent=1)
