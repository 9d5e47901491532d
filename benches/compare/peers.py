"""The proxies, each configured as well as it can be for the same duties, and the upstream behind them.

Duties: two endpoints with keep-alive connections to both, a health check, `x-forwarded-for`, one thread, HTTP/1.1 and
TLS on their ports, HTTP/2 without TLS, no access log. Everything beyond that which a proxy does by default stays on:
for bellwether these are the policies of the quickstart (retry, ejection, breaker, metrics, request ids), the
overload guard and the limits of listeners.
"""

import dataclasses
import pathlib
import signal
import socket
import subprocess
import time
from typing import Literal

import load
from process import Process, free_ports

SMALL = 1024
LARGE = 1 << 20


@dataclasses.dataclass
class Ports:
    """Where a proxy listens."""

    http: int
    http2: int
    tls: int
    admin: int

    @classmethod
    def free(cls):
        return cls(*free_ports(4))

    def of(self, traffic: load.Traffic) -> int:
        return self.tls if traffic.tls else self.http2 if traffic.streams else self.http


@dataclasses.dataclass(frozen=True)
class Lines:
    """What a row adds to a configuration, in the proxy's own syntax, by its place. Bellwether takes `routes` and `cluster`."""

    process: str = ""
    listener: str = ""
    #: Options of nginx's port for HTTP/2.
    bind: str = ""
    routes: str = ""
    cluster: str = ""
    endpoint: str = ""
    #: The content of the file `list` beside the configuration.
    list_file: str = ""

    def __add__(self, other: "Lines") -> "Lines":
        pairs = zip(dataclasses.astuple(self), dataclasses.astuple(other), strict=True)
        return Lines(*("\n".join(filter(None, pair)) for pair in pairs))


class Peer:
    """A proxy: how its configuration reads and how it is started."""

    #: The key of its figures.
    name: str
    #: A variant for each column sets these two.
    heading: str
    binary: str
    #: What its processes are asked with to load the configuration anew.
    reload_signal = signal.SIGHUP
    #: Whether it uses HTTP/2 to the endpoints; Envoy is not configured for that.
    to_http2 = False
    #: Whether it writes a line of JSON for each request to `access_log`.
    logs = False
    #: Whether it runs under callgrind, where everything is late.
    slowed = False
    #: Without this, HAProxy and nginx keep their defaults for buffers and for the reuse of connections.
    is_tuned = True
    #: Whether it is recent enough to know the settings that rows tune.
    is_current = True
    #: Whether it checks the health of its endpoints, if it can.
    checks = True
    #: Whether its port for TLS also serves HTTP/3.
    http3 = False
    #: Its part in a pair with mutual TLS.
    sidecar: Literal["inbound", "outbound"] | None = None
    workers = 1
    lines = Lines()
    #: Routes for the hosts `s0.test` and so on, each with a cluster of one endpoint. Envoy is not configured for them.
    further_routes = 0

    @classmethod
    def family(cls) -> type["Peer"]:
        """The class of which this is a variant."""
        return cls.__mro__[cls.__mro__.index(Peer) - 1]

    @classmethod
    def has_http3(cls) -> bool:
        return True

    @classmethod
    def variant(cls, **attributes: object) -> type["Peer"]:
        return type(cls.__name__, (cls,), attributes)

    def __init__(self, directory, certificate, upstreams):
        self.label = self.name
        self.directory = pathlib.Path(directory) / self.label.replace(" ", "-")
        self.directory.mkdir(parents=True)
        self.certificate = certificate
        self.upstreams = upstreams
        self.ports = Ports.free()
        self.process = None

    def start(self, core, prefix=(), reloadable=False, wait=True):
        """Starts it pinned to `core`; `prefix` is a program to run it under."""
        self.write(reloadable)
        self.process = Process([*prefix, *self.command(reloadable)], self.directory / "log", core)
        if wait:
            try:
                load.first_answer(self.ports.http, self.process.started, alive=self.process.alive)
            except OSError as problem:
                said = self.process.said()
                self.stop()
                raise RuntimeError(f"{self.label} does not serve: {problem}\n{said}") from problem
        return self

    def stop(self):
        if self.process:
            self.process.stop()
            self.process = None

    def reload(self):
        self.write(True)
        self.process.signal(self.reload_signal)

    def check_command(self) -> list[str]:
        raise NotImplementedError

    def write(self, reloadable):
        """Writes the configuration; each time a little different, so that a reload has something to do."""
        self.generation = getattr(self, "generation", 0) + 1
        if self.lines.list_file:
            (self.directory / "list").write_text(self.lines.list_file + "\n")
        path = self.directory / self.file
        path.with_suffix(".new").write_text(self.config(reloadable))
        path.with_suffix(".new").rename(path)

    @property
    def path(self):
        return self.directory / self.file

    @property
    def access_log(self) -> pathlib.Path:
        return self.directory / "access.log"


class Bellwether(Peer):
    name = "bellwether"
    file = "bellwether.yaml"
    #: Lines with further clusters.
    clusters = ""
    #: The port of a collector of traces.
    collector: int | None = None
    #: Lines for the route and for the cluster, besides the defaults.
    route = cluster = ""
    health_check: str = "/healthz"

    def config(self, reloadable):
        ports = self.ports
        endpoints = ", ".join(f'"127.0.0.1:{port}"' for port in self.upstreams)
        # The guard would take the delays of callgrind for danger, and change what is counted.
        overload = "observe" if self.slowed else "enforce"
        further = range(self.further_routes)
        routes = "".join(f"  - {{ name: r{n}, match: {{ host: s{n}.test }}, cluster: c{n} }}\n" for n in further)
        clusters = "".join(f"  c{n}: {{ endpoints: [127.0.0.1:{self.upstreams[0]}] }}\n" for n in further)
        pem = f'cert: "{self.certificate}.crt", key: "{self.certificate}.key"'
        access_log = f'{{ format: json, output: "{self.access_log}" }}' if self.logs else "off"
        tracing = f'tracing: {{ otlp: "http://127.0.0.1:{self.collector}", sample: 1% }}' if self.collector else ""
        # Editing a header is no duty of the others: only where a reload must have an effect to see.
        edit = f'    response_headers: {{ set: {{ x-generation: "{self.generation}" }} }}' if reloadable else ""
        check = "{ tcp: true }" if self.to_http2 else self.health_check
        authority = f'ca: "{self.certificate}.crt"'
        return f"""
{"profile: sidecar" if self.sidecar else ""}
listeners:
  web: {{ address: "127.0.0.1:{ports.http}" }}
  web2: {{ address: "127.0.0.1:{ports.http2}" }}
  secure:
    address: "127.0.0.1:{ports.tls}"
    {"protocols: [http1, http2, http3]" if self.http3 else ""}
    {"direction: inbound" if self.sidecar == "inbound" else ""}
    tls:
      certificates: [{{ {pem} }}]
      {f"client_auth: {{ {authority} }}" if self.sidecar == "inbound" else ""}
routes:
  {self.lines.routes}
{routes}  - cluster: app
    {"listeners: [web, web2, secure]" if self.sidecar == "inbound" else ""}
{edit}
{self.route}
clusters:
{clusters}{self.clusters}  app:
    health_check: {check if self.checks else "off"}
    {f"tls: {{ {authority}, {pem} }}" if self.sidecar == "outbound" else ""}
    {self.lines.cluster}
{self.cluster}
    {"protocol: http2" if self.to_http2 else "protocol: http1" if self.sidecar else ""}
    endpoints: [{endpoints}]
telemetry:
  access_log: {access_log}
  {tracing}
admin: {{ address: "127.0.0.1:{ports.admin}" }}
runtime: {{ worker_threads: {self.workers}, overload: {{ mode: {overload} }} }}
"""

    def command(self, reloadable):
        return [self.binary, "run", "-c", str(self.path)]

    def check_command(self) -> list[str]:
        return [self.binary, "check", "-c", str(self.path)]


#: What is on by default or costs something on every request, by the lines that change it: of the route, of the cluster.
POLICIES = {
    "no breaker": (["circuit_breaker: off"], []),
    "no retry": (["retry: off"], []),
    "no retry budget": ([], ["retry_budget: off"]),
    "no outlier detection": ([], ["outlier_detection: off"]),
    "no panic": ([], ["panic: off"]),
    "no timeout, no deadline": (["timeout: off"], []),
    "round robin": ([], ["load_balancing: { policy: round_robin }"]),
    "none of these": (
        ["circuit_breaker: off", "retry: off", "timeout: off"],
        ["retry_budget: off", "outlier_detection: off", "panic: off", "load_balancing: { policy: round_robin }"],
    ),
    "hedging too": (["hedge: { delay: 1s }"], []),
    "rate limit too": (["rate_limit: [{ rate: 1000000/s, key: client_ip }]"], []),
    "limits too": ([], ["limits: { max_in_flight: 10000, max_in_flight_per_endpoint: 10000 }"]),
    "adaptive limit too": ([], ["adaptive_concurrency: { mode: observe }"]),
    # Nobody leads, which reads of this level do not mind.
    "a leader too, eventual reads": (
        ["consistency: eventual"],
        ["leader: { http: { path: /healthz, leader_when: { status: 299 }, epoch: /epoch } }"],
    ),
    "breakers of endpoints instead": (["circuit_breaker: { scope: endpoint }"], []),
}


def with_policy(build: type[Peer], label: str) -> type[Peer]:
    """A build of Bellwether with one policy changed."""
    route, cluster = ("\n".join("    " + line for line in lines) for lines in POLICIES[label])
    return build.variant(name=label, route=route, cluster=cluster)


class HAProxy(Peer):
    name = "HAProxy"
    file = "haproxy.cfg"
    reload_signal = signal.SIGUSR2
    splice = False
    LOG = (
        """log stdout format raw local0\n    log-format '{"time":"%tr","client":"%ci","method":"%HM","path":"%{+E}HP","protocol":"%HV","""
        """"user_agent":"%[capture.req.hdr(0),json(utf8s)]","status":%ST,"listener":"%f","cluster":"%b","endpoint":"%si:%sp","""
        """"bytes_in":%U,"bytes_out":%B,"t_connect":%Tc,"t_ttfb":%Tr,"t_total":%Ta}'\n    capture request header user-agent len 256"""
    )

    @property
    def access_log(self) -> pathlib.Path:
        """HAProxy opens no file for its log, so this is its standard output."""
        return self.directory / "log"

    @classmethod
    def has_http3(cls) -> bool:
        return "+QUIC " in subprocess.check_output([cls.binary, "-vv"], text=True)

    def config(self, reloadable):
        ports = self.ports
        tls = f"ssl crt {self.certificate}.pem"
        verify = f"verify required ca-file {self.certificate}.crt"
        alpn = "h2" if self.to_http2 else "http/1.1"
        protocol = f"{tls} {verify} alpn {alpn}" if self.sidecar == "outbound" else "proto h2" if self.to_http2 else ""
        options = f"{'check inter 5s' if self.checks else ''} {protocol} {self.lines.endpoint}"
        servers = "\n".join(f"    server s{number} 127.0.0.1:{port} {options}" for number, port in enumerate(self.upstreams))
        # HAProxy's HTTP check fails on a response with trailers, so these endpoints get a TCP check.
        check = "" if self.to_http2 else "option httpchk GET /healthz"
        # Old and new workers of a reload hand the listening sockets over through this.
        socket_line = f"    stats socket {self.directory}/admin.sock level admin expose-fd listeners" if reloadable else ""
        return f"""# generation {self.generation}
global
    nbthread {self.workers}
    default-path config
    {self.lines.process}
    maxconn 8000
    {"maxpipes 256" if self.splice else ""}
    ssl-default-bind-options ssl-min-ver TLSv1.2
{socket_line}
defaults
    mode http
    timeout connect 1s
    timeout client 60s
    timeout server 60s
    timeout http-request 10s
    retries 1
    option redispatch
    {"http-reuse always" if self.is_tuned else ""}
    option forwardfor
    {"option splice-response" if self.splice else ""}
frontend web
    bind 127.0.0.1:{ports.http}
    bind 127.0.0.1:{ports.http2} proto h2
    bind 127.0.0.1:{ports.tls} {tls} alpn h2,http/1.1 {verify if self.sidecar == "inbound" else ""}
    {f"bind quic4@127.0.0.1:{ports.tls} {tls} alpn h3" if self.http3 else ""}
    {self.lines.listener}
    {self.lines.routes}
    {self.LOG if self.logs else ""}
    default_backend app
{self.further_sections() if self.further_routes else ""}
backend app
    balance roundrobin
    {check}
    {self.lines.cluster}
    default-server pool-max-conn -1
{servers}
"""

    def command(self, reloadable):
        return [self.binary, "-f", str(self.path), "-W" if reloadable else "-db"]

    def check_command(self) -> list[str]:
        return [self.binary, "-c", "-f", str(self.path)]

    def further_sections(self) -> str:
        """Continues the frontend. A backend is found by its name, which is quicker than any list of rules."""
        backends = "".join(f"backend s{n}.test\n    server s 127.0.0.1:{self.upstreams[0]}\n" for n in range(self.further_routes))
        return f"""    use_backend %[req.hdr(host)]
    http-response set-header x-generation {self.generation}
frontend admin
    bind 127.0.0.1:{self.ports.admin}
    http-request use-service prometheus-exporter if {{ path /metrics }}
    stats uri /stats
{backends}"""


class Nginx(Peer):
    name = "nginx"
    file = "nginx.conf"
    LOG = (
        '{"time":"$time_iso8601","client":"$remote_addr","method":"$request_method","path":"$uri","protocol":"$server_protocol",'
        '"user_agent":"$http_user_agent","status":$status,"listener":"$server_port","cluster":"$proxy_host","endpoint":"$upstream_addr",'
        '"bytes_in":$request_length,"bytes_out":$body_bytes_sent,"t_connect":"$upstream_connect_time",'
        '"t_ttfb":"$upstream_header_time","t_total":$request_time}'
    )
    BUFFERS = "proxy_request_buffering off; proxy_buffers 16 64k; proxy_busy_buffers_size 128k; proxy_max_temp_file_size 0;"
    #: Idle connections to the endpoints.
    keepalive = 256

    @classmethod
    def has_http3(cls) -> bool:
        return "http_v3_module" in subprocess.check_output([cls.binary, "-V"], stderr=subprocess.STDOUT, text=True)

    def mutual_tls(self) -> str:
        crt = f"{self.certificate}.crt"
        if self.sidecar == "inbound":
            return f"ssl_verify_client on; ssl_client_certificate {crt};"
        module = "grpc" if self.to_http2 else "proxy"
        return f"""{module}_ssl_verify on; {module}_ssl_name bench.test; {module}_ssl_trusted_certificate {crt};
  {module}_ssl_certificate {crt}; {module}_ssl_certificate_key {self.certificate}.key;"""

    def config(self, reloadable):
        ports = self.ports
        servers = " ".join(f"server 127.0.0.1:{port} {self.lines.endpoint};" for port in self.upstreams)
        scheme = ("grpc" if self.to_http2 else "http") + ("s" if self.sidecar == "outbound" else "")
        udp_buffers = "rcvbuf=4m sndbuf=4m" if self.is_tuned else ""
        process = "master_process on" if reloadable or self.workers > 1 else "master_process off"
        access_log = f"{self.access_log} json buffer=64k flush=1s" if self.logs else "off"
        return f"""# generation {self.generation}
daemon off;
{process};
worker_processes {self.workers};
{self.lines.process}
pid {self.directory}/pid;
error_log stderr crit;
events {{ worker_connections 8000; multi_accept on; }}
http {{
  log_format json escape=json '{self.LOG}';
  access_log {access_log};
  client_body_temp_path {self.directory}/body;
  proxy_temp_path {self.directory}/proxy;
  fastcgi_temp_path {self.directory}/f;
  uwsgi_temp_path {self.directory}/u;
  scgi_temp_path {self.directory}/s;
  sendfile on;
  tcp_nodelay on;
  keepalive_requests 1000000000;
  client_max_body_size 0;
  ssl_certificate {self.certificate}.crt;
  ssl_certificate_key {self.certificate}.key;
  ssl_protocols TLSv1.2 TLSv1.3;
  {self.mutual_tls() if self.sidecar else ""}
  {self.lines.listener}
  upstream app {{
    {self.lines.cluster}
    {servers}
    {f"keepalive {self.keepalive}; keepalive_requests 1000000000;" if self.is_tuned else ""}
  }}
  server {{
    listen 127.0.0.1:{ports.http} backlog=4096;
    listen 127.0.0.1:{ports.http2} http2 backlog=4096 {self.lines.bind};
    listen 127.0.0.1:{ports.tls} ssl http2 backlog=4096;
    {f"listen 127.0.0.1:{ports.tls} quic {udp_buffers};" if self.http3 else ""}
    grpc_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    proxy_http_version 1.1;
    proxy_set_header Connection "";
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    {self.BUFFERS if self.is_tuned else ""}
    {self.lines.routes}
    location / {{ {"grpc_pass" if self.to_http2 else "proxy_pass"} {scheme}://app; }}
  }}
  {self.further_servers() if self.further_routes else ""}
}}
"""

    def command(self, reloadable):
        return [self.binary, "-p", str(self.directory), "-c", str(self.path)]

    def check_command(self) -> list[str]:
        return [*self.command(False), "-t"]

    def further_servers(self) -> str:
        """One server finds the upstream by its name, as HAProxy finds its backend."""
        upstreams = "".join(f"upstream s{n}.test {{ server 127.0.0.1:{self.upstreams[0]}; }}\n" for n in range(self.further_routes))
        server = f"server {{ listen 127.0.0.1:{self.ports.http}; server_name ~^s[0-9]+.test$; location / {{ proxy_pass http://$host; }} }}"
        return f"add_header x-generation {self.generation};\n{upstreams}{server}"


class Envoy(Peer):
    name = "envoy"
    file = "envoy.yaml"
    #: It has no reload by signal; its dynamic configuration is another product.
    reload_signal = None

    def config(self, reloadable):
        ports = self.ports
        endpoints = "".join(
            f"""
          - endpoint: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: {port} }} }} }}"""
            for port in self.upstreams
        )
        secure = f"""
      transport_socket:
        name: envoy.transport_sockets.tls
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.DownstreamTlsContext
          common_tls_context:
            alpn_protocols: [h2, http/1.1]
            tls_certificates:
            - certificate_chain: {{ filename: {self.certificate}.crt }}
              private_key: {{ filename: {self.certificate}.key }}"""
        access_log = f"""
          access_log:
          - name: envoy.access_loggers.file
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog
              path: {self.access_log}
              log_format:
                json_format: {{
                  time: "%START_TIME%", client: "%DOWNSTREAM_REMOTE_ADDRESS%", method: "%REQ(:METHOD)%", path: "%REQ(:PATH)%",
                  protocol: "%PROTOCOL%", user_agent: "%REQ(USER-AGENT)%", status: "%RESPONSE_CODE%", cluster: "%UPSTREAM_CLUSTER%",
                  listener: "%DOWNSTREAM_LOCAL_PORT%", endpoint: "%UPSTREAM_HOST%", bytes_in: "%BYTES_RECEIVED%",
                  bytes_out: "%BYTES_SENT%", t_ttfb: "%RESPONSE_DURATION%", t_total: "%DURATION%" }}"""
        listeners = "".join(
            f"""
  - name: {name}
    address: {{ socket_address: {{ address: 127.0.0.1, port_value: {port} }} }}
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: {name}
          codec_type: AUTO
          use_remote_address: true{access_log if self.logs else ""}
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes: [{{ match: {{ prefix: / }}, route: {{ cluster: app, retry_policy: {{ retry_on: "connect-failure,refused-stream,reset,gateway-error", num_retries: 1 }} }} }}]
          http_filters:
          - name: envoy.filters.http.router
            typed_config: {{ "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router }}{tls}"""
            for name, port, tls in (("web", ports.http, ""), ("web2", ports.http2, ""), ("secure", ports.tls, secure))
        )
        return f"""# generation {self.generation}
static_resources:
  listeners:{listeners}
  clusters:
  - name: app
    type: STATIC
    connect_timeout: 1s
    lb_policy: LEAST_REQUEST
    outlier_detection: {{ consecutive_5xx: 5 }}
    circuit_breakers: {{ thresholds: [{{ max_connections: 20000, max_pending_requests: 20000, max_requests: 20000 }}] }}
    health_checks: [{{ timeout: 1s, interval: 5s, unhealthy_threshold: 3, healthy_threshold: 2, http_health_check: {{ path: /healthz }} }}]
    load_assignment:
      cluster_name: app
      endpoints:
      - lb_endpoints:{endpoints}
"""

    def command(self, reloadable):
        quiet = ["--log-level", "error", "--concurrency", "1", "--disable-hot-restart"]
        return [self.binary, "-c", str(self.path), *quiet]


class Upstream:
    """nginx with the answers that everybody proxies, on the core that the proxies do not use."""

    #: Further lines for the server block.
    extra = ""

    def __init__(self, binary, directory, core):
        self.directory = pathlib.Path(directory) / "upstream"
        (self.directory / "files").mkdir(parents=True)
        (self.directory / "files" / "large").write_bytes(b"x" * LARGE)
        self.ports = free_ports(3)
        (self.directory / "nginx.conf").write_text(self.config())
        command = [binary, "-p", str(self.directory), "-c", str(self.directory / "nginx.conf")]
        self.process = Process(command, self.directory / "log", core)
        for port in self.endpoints:
            load.first_answer(port, self.process.started, limit=10)

    @property
    def endpoints(self):
        return self.ports[:2]

    def config(self):
        one, two, inner = self.ports
        # An upload is answered when its body has been read whole, as an application would: nginx reads the body only
        # for something that it passes on, here to itself and without the body.
        return f"""
daemon off;
master_process off;
worker_processes 1;
pid {self.directory}/pid;
error_log stderr crit;
events {{ worker_connections 8000; multi_accept on; }}
http {{
  access_log off;
  client_body_temp_path {self.directory}/body;
  proxy_temp_path {self.directory}/proxy;
  fastcgi_temp_path {self.directory}/f;
  uwsgi_temp_path {self.directory}/u;
  scgi_temp_path {self.directory}/s;
  default_type application/octet-stream;
  sendfile on;
  tcp_nodelay on;
  open_file_cache max=16;
  keepalive_requests 1000000000;
  keepalive_timeout 300s;
  client_max_body_size 0;
  client_body_buffer_size {LARGE + 4096};
  upstream inner {{ server 127.0.0.1:{inner}; keepalive 64; }}
  server {{
    listen 127.0.0.1:{one} backlog=4096;
    listen 127.0.0.1:{two} backlog=4096;
    root {self.directory}/files;
    location = / {{ return 200 "{'x' * SMALL}"; }}
    location = /healthz {{ return 200 "ok"; }}
    location = /closing {{ keepalive_timeout 0; return 200 "ok"; }}
    location = /large {{ }}
{self.extra}
    location = /upload {{
      proxy_pass http://inner/;
      proxy_http_version 1.1;
      proxy_set_header Connection "";
      proxy_set_header Content-Length "";
      proxy_pass_request_body off;
      proxy_method GET;
    }}
  }}
  server {{
    listen 127.0.0.1:{inner} backlog=4096;
    location / {{ return 200 "ok"; }}
  }}
}}
"""

    def stop(self):
        self.process.stop()


class Http2Upstream:
    """Two nghttpd without TLS. Unlike nginx, it reads a request's body before it responds, as a gRPC service does."""

    def __init__(
        self, binary: str, directory: pathlib.Path, core: str | None, trailers: tuple[str, ...] = (), options: tuple[str, ...] = ()
    ) -> None:
        directory.mkdir()
        files = {"index.html": b"x" * SMALL, "large": b"x" * LARGE, "healthz": b"ok", "call.grpc": load.grpc_message(100)}
        for name, content in files.items():
            (directory / name).write_bytes(content)
        (directory / "types").write_text("application/grpc grpc\napplication/octet-stream html\n")
        command = [binary, "--no-tls", "--address=127.0.0.1", f"--htdocs={directory}", f"--mime-types-file={directory}/types"]
        if trailers:
            command += ["--no-content-length", *(f"--trailer={trailer}" for trailer in trailers)]
        self.endpoints = free_ports(2)
        self.processes = [Process([*command, *options, str(port)], directory / "log", core) for port in self.endpoints]
        try:
            for port, process in zip(self.endpoints, self.processes, strict=True):
                wait_until_listening(port, process)
        except RuntimeError:
            self.stop()
            raise

    def stop(self) -> None:
        for process in self.processes:
            process.stop()


def wait_until_listening(port: int, process: Process) -> None:
    while not accepts(port):
        if not process.alive() or time.monotonic() - process.started > 30:
            raise RuntimeError(f"nothing listens on port {port}; {process.log} says: {process.said()}")
        time.sleep(0.01)


def accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def certificate(openssl, directory):
    """A self-signed ECDSA P-256 certificate; the path without its ending."""
    path = pathlib.Path(directory) / "server"
    subprocess.run(
        [openssl, "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30"]
        + ["-subj", "/CN=bench.test", "-addext", "subjectAltName=DNS:bench.test,IP:127.0.0.1"]
        + ["-addext", "basicConstraints=critical,CA:FALSE"]
        + ["-keyout", f"{path}.key", "-out", f"{path}.crt"],
        check=True,
        capture_output=True,
    )
    pem = path.with_suffix(".crt").read_text() + path.with_suffix(".key").read_text()
    path.with_suffix(".pem").write_text(pem)
    return str(path)
