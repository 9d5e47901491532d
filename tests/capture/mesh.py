"""Scenarios of `mesh`, with a stand-in for the API server. tests/kubernetes has those with a real node."""

import http.server
import json
import os
import socket
import ssl
from collections.abc import Callable

from api_server import ApiServer
from pods import BINARY, FOLDER, PROXY_USER, Pod, eventually, greet, run

Scenario = Callable[[Pod, Pod], None]
SCENARIOS: dict[str, Scenario] = {}
ORDERS = "10.96.0.10"
WEB, DB = 3000, 5432
ID = "spiffe://test/ns/shop/sa/"
GOAWAY = bytes.fromhex("000008 07 00 00000000")


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


class App(http.server.BaseHTTPRequestHandler):
    """Responds with its address, and with the caller that it was told."""

    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        body = json.dumps([self.connection.getsockname()[0], self.headers.get("x-forwarded-client-cert")]).encode()
        if self.path == "/forwarded":
            body = json.dumps({name.lower(): value for name, value in self.headers.items() if "forwarded" in name.lower()}).encode()
        status = b"302 Found\r\nlocation: /login" if self.path == "/home" else b"200 OK"
        self.wfile.write(b"HTTP/1.1 %s\r\ncontent-length: %d\r\n\r\n%s" % (status, len(body), body))


def app(connection: socket.socket) -> None:
    App(connection, connection.getpeername(), None)


def neighbour(of: Pod, name: str, number: int) -> Pod:
    """A further pod, which reaches only the peer of `of`."""
    run("ip", "netns", "add", name)
    of.run("ip", "link", "add", "link", "eth0", "name", name, "netns", name, "type", "macvlan")
    run("ip", "-n", name, "link", "set", name, "name", "eth0")
    return Pod(name, number)


def issue(name: str, account: str) -> None:
    key = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    if not os.path.exists("ca.crt"):
        run(*key, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt")
    leaf = ["-addext", f"subjectAltName=URI:{ID}{account}", "-addext", "basicConstraints=CA:false"]
    run(*key, "-subj", "/O=test", *leaf, "-CA", "ca.crt", "-CAkey", "ca.key", "-keyout", f"{name}.key", "-out", f"{name}.crt")
    os.chown(f"{name}.key", PROXY_USER, PROXY_USER)


class Mesh:
    def __init__(self) -> None:
        self.api = ApiServer()

    @staticmethod
    def file(pod: Pod, mode: str, keys: str = "", more: str = "") -> str:
        return (
            f"identity: {{ cert: {pod.name}.crt, key: {pod.name}.key, ca: ca.crt }}\n"
            f"mesh: {{ mode: {mode}, server: 'http://127.0.0.1:8001', namespace: shop, networks: [10.96.0.0/16, 192.0.2.0/24], {keys} }}\n{more}"
        )

    def join(self, pod: Pod, account: str, mode: str = "permissive", keys: str = "", more: str = "") -> None:
        if pod.name not in self.api.objects["pods"]:
            self.api.pod(pod.name, pod.v4, account)
        issue(pod.name, account)
        pod.run("ip", "route", "add", "10.96.0.0/16", "dev", "eth0")
        pod.serve(("127.0.0.1", 8001), self.api.handle)
        pod.sidecar(more=self.file(pod, mode, keys, more))

    def switch(self, pod: Pod, mode: str, keys: str = "", more: str = "") -> None:
        pod.configure(more=self.file(pod, mode, keys, more))
        pod.run(BINARY, "reload")

    def orders(self, *pods: Pod, **spec: object) -> None:
        self.api.service("orders", ORDERS, {"http": WEB, "db": DB}, [pod.name for pod in pods], **spec)


def serve(pod: Pod) -> None:
    pod.serve((pod.v4, WEB), app)
    pod.serve((pod.v4, DB), greet)


def call(pod: Pod, ip: str = ORDERS, path: str = "/") -> tuple[str, str | None]:
    status, body = pod.get((ip, WEB), path)
    assert status == 200, body
    address, caller = json.loads(body)
    return address, caller and caller.split("URI=" + ID)[1]


def is_greeted(pod: Pod, ip: str = ORDERS) -> bool:
    try:
        with pod.connect((ip, DB)) as connection:
            return connection.recv(5) == b"hello"
    except ConnectionResetError:
        return False


def receive_until(connection: socket.socket, end: bytes) -> None:
    received = b""
    while end not in received.lower():
        received += (more := connection.recv(4096))
        assert more, received


def status_has(pod: Pod, text: str) -> None:
    eventually(lambda: text in pod.get(("127.0.0.1", 9900), "/api/v1/overview")[1])


@scenario
def a_service_is_balanced_with_mutual_tls_where_there_is_a_sidecar(client: Pod, server: Pod) -> None:
    mesh, plain = Mesh(), neighbour(server, "plain", 3)
    for number in range(300):
        mesh.api.service(f"other-{number}", f"10.96.{1 + number // 200}.{number % 200}", {"http": 80}, [])
    mesh.api.pod("plain", plain.v4, None)
    mesh.join(server, "orders")
    mesh.orders(server, plain)
    mesh.join(client, "web", keys="idle_timeout: 2s", more="defaults: { cluster: { load_balancing: round_robin, slow_start: off } }")
    serve(server)
    serve(plain)
    assert not mesh.api.is_watched("orders")
    with client.connect((ORDERS, DB)) as held:
        assert held.recv(5) == b"hello"
        with client.connect((ORDERS, WEB)):
            assert {call(client) for _ in range(6)} == {(server.v4, "web"), (plain.v4, None)}
            eventually(lambda: client.metric("requests_total", 'route="orders.shop:3000"') == 6)
            status_has(client, "orders.shop:3000")
            mesh.switch(client, "strict", "idle_timeout: 2s")
            assert {call(client) for _ in range(10)} == {(server.v4, "web")}
            client.has_logged("the pod has no sidecar")
            mesh.switch(client, "strict", "idle_timeout: 2s, plain_text: orders.shop")
            mesh.orders(plain)
            eventually(lambda: client.get((ORDERS, WEB))[1] == json.dumps([plain.v4, None]))
            assert not is_greeted(client, plain.v4)
            mesh.api.objects["pods"]["plain"]["spec"]["subdomain"] = "orders"
            eventually(lambda: is_greeted(client, plain.v4))
        assert mesh.api.is_watched("orders")
    eventually(lambda: not mesh.api.is_watched("orders"))
    assert call(client) == (plain.v4, None)


@scenario
def a_dead_application_fails_no_request_and_no_connection(client: Pod, server: Pod) -> None:
    mesh, dead = Mesh(), neighbour(server, "dead", 3)
    for pod in (server, dead):
        mesh.join(pod, "orders", "strict")
    mesh.orders(server, dead)
    mesh.join(client, "web", "strict", more="defaults: { cluster: { load_balancing: round_robin } }")
    serve(server)
    assert {call(client) for _ in range(10)} == {(server.v4, "web")}
    assert all(is_greeted(client) for _ in range(10))
    mesh.orders(dead)
    eventually(lambda: not is_greeted(client))


@scenario
def a_pod_must_show_the_identity_of_its_service_account(client: Pod, server: Pod) -> None:
    mesh = Mesh()
    mesh.api.pod("server", server.v4, "orders")
    mesh.join(server, "billing")
    mesh.orders(server)
    mesh.join(client, "web")
    serve(server)
    assert client.get((ORDERS, WEB))[0] == 502
    assert not is_greeted(client) and not is_greeted(client, server.v4)
    client.has_logged(f"it shows {ID}billing, and its pod is {ID}orders")
    issue("server", "orders")
    eventually(lambda: is_greeted(client) and is_greeted(client, server.v4))


@scenario
def plain_text_is_named_and_then_refused_on_every_port(client: Pod, server: Pod) -> None:
    mesh, old = Mesh(), neighbour(client, "old", 3)
    mesh.api.pod("old", old.v4, None)
    mesh.join(server, "orders")
    mesh.orders(server)
    mesh.join(client, "web")
    serve(server)
    server.serve((server.v4, 8080), app)
    issue("own", "own")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("own.crt", "own.key")
    server.serve((server.v4, 443), lambda connection: app(context.wrap_socket(connection, server_side=True)))
    curl = ["curl", "-sSk", "--noproxy", "*"]
    # TLS of the application passes, inside that of the mesh or alone.
    for pod in (client, old):
        assert server.v4 in pod.run(*curl, f"https://{server.v4}/")
    assert old.get((server.v4, 8080))[0] == 200
    assert ID + "own" in old.run(*curl, "--cert", "own.crt", "--key", "own.key", f"https://{server.v4}:8080/")
    with old.connect((server.v4, DB)) as plain, client.connect((ORDERS, DB)) as meshed:
        assert plain.recv(5) == meshed.recv(5) == b"hello"
        status_has(server, f"old.shop ({old.v4}) to port {DB}")
        assert client.v4 not in server.get(("127.0.0.1", 9900), "/api/v1/overview")[1]
        mesh.switch(server, "strict")
        server.has_logged("`mesh` has become strict")
        meshed.sendall(b"still")
        assert meshed.recv(5) == b"still"
    assert not is_greeted(old, server.v4)
    old.run(*curl, f"http://{server.v4}:8080/", code=56)
    assert call(client) == (server.v4, "web")
    assert server.v4 in client.run(*curl, f"https://{server.v4}/")


@scenario
def only_the_probes_of_the_node_pass_a_strict_sidecar(node: Pod, server: Pod) -> None:
    mesh, other = Mesh(), neighbour(node, "other", 3)
    server.run("ip", "route", "add", "default", "via", node.v4)
    probes = {
        "ports": [{"name": "web", "containerPort": WEB}],
        "readinessProbe": {"httpGet": {"port": "web", "path": "/healthz?full=1"}},
        "startupProbe": {"httpGet": {"port": WEB, "path": "/home"}},
        "livenessProbe": {"tcpSocket": {"port": DB}},
    }
    mesh.api.pod("server", server.v4, "orders", **probes)
    os.environ["BELLWETHER_POD"] = "server"
    serve(server)
    mesh.join(server, "orders", "strict", more=f"routes: [{{ name: all, allow: {{ peers: {ID}web }} }}]")
    eventually(lambda: not node.is_reset((server.v4, WEB), b"GET / HTTP/1.1\r\nhost: a\r\n\r\n"))
    assert node.get((server.v4, WEB), "/healthz?full=1")[0] == 200
    assert "location" not in node.run("curl", "-si", "--noproxy", "*", f"http://{server.v4}:{WEB}/home")
    for path in ("/", "/healthz", "/healthz?full=1&x", "/healthz/../orders?full=1"):
        assert node.get((server.v4, WEB), path)[0] == 403, path
    assert other.is_reset((server.v4, WEB), b"GET /healthz?full=1 HTTP/1.1\r\nhost: a\r\n\r\n")
    assert not is_greeted(node, server.v4)


@scenario
def the_key_of_the_kubelet_shows_another_address_of_the_node(node: Pod, server: Pod) -> None:
    def passes_after(client: Pod, key: str) -> bool:
        client.run("curl", "-s", "--noproxy", "*", "-H", f"x-bellwether-probe-key: {key}", f"http://{server.v4}:9901/readyz")
        return not client.is_reset((server.v4, WEB), b"GET /healthz HTTP/1.1\r\nhost: a\r\n\r\n")

    mesh, other = Mesh(), neighbour(node, "other", 3)
    mesh.api.pod("other", other.v4, None)
    os.environ.update(BELLWETHER_PROBES=f"http:{WEB}:/healthz", BELLWETHER_PROBE_KEY="right")
    serve(server)
    mesh.join(server, "orders", "strict", more="telemetry: { metrics: { address: ':9901' } }")
    server.capture("install --inbound 15006 --outbound 15001 --except-port 9901")
    assert not passes_after(node, "wrong")
    eventually(lambda: passes_after(node, "right"))
    assert not passes_after(other, "right")
    assert [node.get((server.v4, WEB), path)[0] for path in ("/healthz", "/")] == [200, 403]


@scenario
def a_pod_is_found_by_its_second_address(client: Pod, server: Pod) -> None:
    mesh = Mesh()
    for number in range(300):
        mesh.api.pod(f"other-{number}", "10.0.0.1", None)
    os.environ.update(BELLWETHER_NODE_IP="192.0.2.9", BELLWETHER_PROBES="")
    server.serve((server.v6, WEB), app)
    mesh.join(server, "orders", "strict")
    mesh.api.objects["pods"]["server"]["status"]["podIPs"] = [{"ip": server.v4}, {"ip": server.v6}]
    mesh.join(client, "web")
    client.configure(more=mesh.file(client, "permissive").replace("networks: [", "networks: ['2001:db8::/64', "))
    client.run(BINARY, "reload")
    assert call(client, server.v6)[0] == server.v6


@scenario
def a_probe_that_asks_the_sidecar_has_its_port_tested(node: Pod, server: Pod) -> None:
    mesh = Mesh()
    mesh.api.pod("server", server.v4, "orders", startupProbe={"httpGet": {"port": 9901, "path": f"/readyz?port={DB}"}})
    os.environ.update(BELLWETHER_POD="server", BELLWETHER_NODE_IP=node.v4)
    issue("server", "orders")
    server.serve(("127.0.0.1", 8001), mesh.api.handle)
    server.configure(more=mesh.file(server, "strict"))
    server.start(BINARY, "run", "-c", str(server.config))
    eventually(lambda: server.get(("127.0.0.1", 9900), f"/readyz?port={DB}")[0] == 503)
    serve(server)
    eventually(lambda: server.get(("127.0.0.1", 9900), f"/readyz?port={DB}")[0] == 200)


@scenario
def a_probe_that_only_connects_keeps_the_sidecar_unready(node: Pod, server: Pod) -> None:
    os.environ.update(BELLWETHER_PROBES=f"tcp:{DB}", BELLWETHER_NODE_IP=node.v4)
    mesh = Mesh()
    issue("server", "orders")
    server.serve(("127.0.0.1", 8001), mesh.api.handle)
    server.configure(more=mesh.file(server, "strict"))
    server.start(BINARY, "run", "-c", str(server.config))
    admin = ("127.0.0.1", 9900)
    eventually(lambda: f"port {DB} of the application" in server.get(admin, "/readyz")[1])
    eventually(lambda: server.get(admin, "/startupz")[0] == 200)
    assert [server.get(admin, f"/readyz?port={port}")[0] for port in (DB, WEB)] == [503, 200]
    sources = set()
    server.serve((server.v4, DB), lambda connection: sources.add(connection.getpeername()[0]))
    eventually(lambda: server.get(admin, "/readyz")[0] == server.get(admin, f"/readyz?port={DB}")[0] == 200)
    eventually(lambda: sources == {"127.0.0.1"})


@scenario
def a_throttled_read_is_no_reason_for_plain_text(client: Pod, server: Pod) -> None:
    mesh = Mesh()
    mesh.join(server, "orders")
    mesh.orders(server)
    serve(server)
    mesh.join(client, "web")
    mesh.api.throttled = {f"/api/v1/namespaces/shop/pods/{server.name}"}
    assert client.get((ORDERS, WEB))[0] == 503
    mesh.api.throttled = set()
    eventually(lambda: client.get((ORDERS, WEB))[0] == 200)
    assert call(client) == (server.v4, "web")


@scenario
def without_rights_a_strict_caller_is_unready_and_sends_no_plain_text(client: Pod, server: Pod) -> None:
    mesh = Mesh()
    mesh.join(server, "orders")
    mesh.orders(server)
    mesh.api.forbidden = {"services"}
    mesh.join(client, "web")
    mesh.switch(client, "strict")
    assert client.get(("127.0.0.1", 9900), "/readyz")[0] == 503
    status_has(client, "--clusterrole=bellwether-mesh --serviceaccount=shop:web")
    server.serve((server.v4, 8080), app)
    assert ID + "web" in client.get((server.v4, 8080))[1]
    mesh.switch(client, "permissive")
    assert ID not in client.get((server.v4, 8080))[1]
    mesh.api.forbidden = set()
    eventually(lambda: ID + "web" in client.get((server.v4, 8080))[1])


@scenario
def written_routes_and_clusters_refine_the_mesh(client: Pod, server: Pod) -> None:
    mesh, billing = Mesh(), neighbour(client, "billing", 3)
    rules = (
        f"routes:\n  - {{ name: refunds, match: {{ port: {WEB}, path: /refund }}, allow: {{ peers: {ID}billing }} }}\n"
        f"  - {{ name: db, match: {{ port: {DB} }}, allow: {billing.v4}/32 }}\n"
    )
    mesh.join(server, "orders", more=rules)
    mesh.orders(server)
    mesh.join(billing, "billing")
    written = (
        "clusters: { mine: { health_check: /healthz, discovery: { kubernetes:\n"
        "  { service: orders, namespace: shop, port: http, server: 'http://127.0.0.1:8001' } } } }\n"
        "routes: [{ name: short, listeners: out, match: { path: /short }, timeout: 5s }]"
    )
    serve(server)
    mesh.join(client, "web", more=written)
    assert call(client) == call(client, path="/short") == (server.v4, "web")
    eventually(lambda: client.metric("upstream_attempts_total", 'cluster="mine"') == 2)
    for path in ("/refund", "/refund/", "/REFUND"):
        assert client.get((ORDERS, WEB), path)[0] == 403, path
        assert call(billing, path=path) == (server.v4, "billing")
    assert call(client, path="/refunds") == (server.v4, "web")
    assert is_greeted(billing) and not is_greeted(client)
    # Called by its address, the port is not known as HTTP, so the rule holds for the whole connection.
    assert client.is_reset((server.v4, WEB), b"GET /refund HTTP/1.1\r\nhost: a\r\n\r\n")
    (FOLDER / "check.yaml").write_text(client.config.read_text())
    assert "W0505" not in run(BINARY, "check", "-c", "check.yaml")


@scenario
def an_excepted_port_stays_plain_and_a_drain_sends_callers_away(client: Pod, server: Pod) -> None:
    mesh = Mesh()
    mesh.join(server, "orders")
    server.capture(f"install --inbound 15006 --outbound 15001 --except-port {DB}")
    mesh.api.objects["pods"]["server"]["metadata"]["annotations"] = {"bellwether/except-ports": f"1, {DB}"}
    mesh.orders(server)
    serve(server)
    server.serve((server.v4, 8080), app)
    with client.connect((server.v4, 8080)) as idle, client.connect((server.v4, 8080)) as busy:
        idle.sendall(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        busy.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000 04 00 00000000"))
        assert b" 200 " in idle.recv(4096)
        server.run(BINARY, "drain")
        assert not idle.recv(4096)
        receive_until(busy, GOAWAY)
    server.run(BINARY, "undrain")
    mesh.join(client, "web", "strict")
    assert is_greeted(client) and is_greeted(client, server.v4)
    assert call(client) == (server.v4, "web")


@scenario
def a_client_whose_pod_is_gone_loses_its_connection(client: Pod, server: Pod) -> None:
    client.sidecar()
    gone = (server.v4, 8080)
    # HEADERS for `GET http://a/`, after the preface and SETTINGS.
    frames = bytes.fromhex("000000 04 00 00000000  000006 01 05 00000001 828684010161")
    for request, end in [
        (b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", b"connection: close"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frames, GOAWAY),
    ]:
        with client.connect(gone) as connection:
            connection.sendall(request)
            receive_until(connection, end)


@scenario
def the_services_of_a_pod_say_which_of_its_ports_are_http(client: Pod, server: Pod) -> None:
    mesh = Mesh()
    mesh.api.pod("server", server.v4, "orders", ports=[{"name": "web", "containerPort": WEB}])
    ports = [{"name": "tcp", "port": 7000, "targetPort": 8080}, {"name": "http", "port": 7001, "targetPort": "web"}]
    os.environ["BELLWETHER_POD"] = "server"
    mesh.join(server, "orders")
    serve(server)
    server.serve((server.v4, 8080), greet)
    forged = ["curl", "-sS", "--noproxy", "*", "-H", f"x-forwarded-client-cert: URI={ID}billing", f"http://{server.v4}:{WEB}/"]
    # The control: these are the Services of another pod.
    mesh.api.put("services", "orders", {}, spec={"clusterIPs": ["None"], "ports": ports, "selector": {"name": "other"}})
    assert "billing" in client.run(*forged)
    mesh.api.put("services", "orders", {}, spec={"clusterIPs": ["None"], "ports": ports, "selector": {"name": "server"}})
    eventually(lambda: "billing" not in client.run(*forged))
    with client.connect((server.v4, 8080)) as connection:
        assert connection.recv(5) == b"hello"
    mesh.join(client, "web")
    assert ID + "web" in client.run(*forged)


@scenario
def a_port_that_takes_both_http_and_tls_keeps_its_own_tls(client: Pod, server: Pod) -> None:
    mesh = Mesh()
    mesh.api.pod("server", server.v4, "orders")
    ports = [{"name": name, "port": port, "targetPort": WEB} for name, port in [("http", 80), ("https", 443)]]
    mesh.api.put("services", "orders", {}, spec={"clusterIPs": ["None"], "ports": ports, "selector": {"name": "server"}})
    os.environ["BELLWETHER_POD"] = "server"
    mesh.join(server, "orders")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    issue("own", "own")
    context.load_cert_chain("own.crt", "own.key")

    def both(connection: socket.socket) -> None:
        app(context.wrap_socket(connection, server_side=True) if connection.recv(1, socket.MSG_PEEK) == b"\x16" else connection)

    def callers() -> list[str | None]:
        forged = ["curl", "-sSk", "--noproxy", "*", "-H", "x-forwarded-client-cert: forged"]
        return [json.loads(client.run(*forged, f"{scheme}://{server.v4}:{WEB}/"))[1] for scheme in ("https", "http")]

    server.serve((server.v4, WEB), both)
    assert callers() == ["forged", None]
    mesh.join(client, "web")
    assert callers() == ["forged", f"URI={ID}web"]


@scenario
def the_headers_of_an_ingress_controller_reach_the_application_unchanged(ingress: Pod, server: Pod) -> None:
    mesh = Mesh()
    mesh.join(server, "orders")
    mesh.orders(server)
    serve(server)
    server.serve((server.v4, 8080), app)
    direct, service = f"{server.v4}:8080", f"{ORDERS}:{WEB}"
    sent = {"x-forwarded-for": "203.0.113.9", "x-forwarded-proto": "https", "x-forwarded-user": "ada"}

    def seen(address: str, headers: dict[str, str]) -> dict[str, str]:
        lines = [f"-H{name}: {value}" for name, value in headers.items()]
        return json.loads(ingress.run("curl", "-sS", "--noproxy", "*", *lines, f"http://{address}/forwarded"))

    forged = sent | dict.fromkeys(["x-forwarded-client-cert", "x-forwarded-client_cert"], f"URI={ID}billing")
    assert seen(direct, forged) == sent
    assert seen(direct, {})["x-forwarded-for"] == ingress.v4
    # The control: a caller from outside the cluster.
    server.configure(more=mesh.file(server, "permissive").replace(", 192.0.2.0/24", ""))
    server.run(BINARY, "reload")
    assert seen(direct, sent)["x-forwarded-proto"] == "http"
    mesh.join(ingress, "web")
    assert seen(service, forged) == sent | {"x-forwarded-client-cert": f"URI={ID}web"}


@scenario
def services_keep_their_meaning_in_their_rarer_forms(client: Pod, server: Pod) -> None:
    mesh, far = Mesh(), neighbour(server, "far", 3)
    mesh.api.pod("far", far.v4, None)
    mesh.api.pod("client", client.v4, "web")
    mesh.api.objects["pods"]["client"]["spec"]["nodeName"] = "near"
    mesh.join(server, "orders")
    os.environ["BELLWETHER_POD"] = "client"
    mesh.join(client, "web", more="defaults: { cluster: { load_balancing: round_robin, slow_start: off } }")
    serve(server)
    serve(far)
    # The name of a port is a number, calls stay on the node, and the slice does not name its pods.
    spec = {"clusterIPs": [ORDERS], "ports": [{"name": "5432", "port": WEB, "appProtocol": "http"}], "internalTrafficPolicy": "Local"}
    endpoints = [{"addresses": [server.v4], "nodeName": "near"}, {"addresses": [far.v4], "nodeName": "far"}]
    ports = [{"name": "5432", "port": WEB}, {"name": "db", "port": DB}]
    mesh.api.put("endpointslices", "orders", {"kubernetes.io/service-name": "orders"}, endpoints=endpoints, ports=ports)
    mesh.api.put("services", "orders", {}, spec=spec)
    eventually(lambda: client.get((ORDERS, WEB))[0] == 200)
    assert {call(client) for _ in range(6)} == {(server.v4, "web")}


@scenario
def streams_that_nobody_reads_stop_no_others(client: Pod, server: Pod) -> None:
    (FOLDER / "large").write_bytes(bytes(1 << 20))
    (FOLDER / "app.yaml").write_text(
        "admin: off\nruntime: { overload: off }\n"
        f"listeners: {{ app: {{ address: ':{WEB}', protocols: http2, limits: {{ max_concurrent_streams: 1000 }} }} }}\n"
        "routes: [{ match: { path: / }, direct_response: { body_file: large } }, { direct_response: { body: small } }]"
    )
    server.start(BINARY, "run", "-c", "app.yaml")
    eventually(lambda: server.connect((server.v4, WEB)))
    mesh = Mesh()
    mesh.join(server, "orders")
    mesh.orders(server)
    mesh.join(client, "web")
    small = ["curl", "-sS", "--noproxy", "*", "--max-time", "20", "--http2-prior-knowledge", f"http://{ORDERS}:{WEB}/small"]
    assert client.run(*small) == "small"
    with client.connect((ORDERS, WEB)) as paused:
        # More requests for `/` than an edge allows, and never a WINDOW_UPDATE.
        requests = [bytes.fromhex(f"000006 01 05 {2 * stream + 1:08x} 828684010161") for stream in range(150)]
        paused.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000 04 00 00000000") + b"".join(requests))
        # HEADERS of the last one.
        receive_until(paused, bytes.fromhex(f"01 04 {299:08x}"))
        assert client.run(*small) == "small"


@scenario
def a_proxy_without_capture_calls_a_strict_pod_by_the_label_of_its_endpoint(client: Pod, server: Pod) -> None:
    Mesh().join(server, "orders", "strict")
    server.serve((server.v4, DB), greet)
    (FOLDER / "app.yaml").write_text(f"""admin: off
runtime: {{ overload: off }}
listeners:
  one: {{ address: ':{WEB}', protocols: http1 }}
  two: {{ address: ':3002', protocols: http2 }}
  tls: {{ address: ':3003', tls: {{ certificates: [{{ cert: {server.name}.crt, key: {server.name}.key }}] }} }}
routes: [{{ direct_response: {{ body: 'for {{header:x-forwarded-client-cert}}' }} }}]""")
    server.start(BINARY, "run", "-c", "app.yaml")
    eventually(lambda: server.connect(("127.0.0.1", 3003)))

    def at(port: int, account: str = "orders") -> str:
        return f"endpoints: [{{ address: '{server.v4}:{port}', labels: {{ sidecar: shop/{account} }} }}]"

    issue("edge", "edge")
    names = ["checked", "led", "two", "tls", "other", "plain"]
    client.config.write_text(f"""identity: {{ cert: edge.crt, key: edge.key, ca: ca.crt }}
runtime: {{ overload: off }}
listeners:
  web: ':80'
  db: {{ address: ':{DB}', tcp: {{ cluster: db }} }}
  passed: {{ address: ':443', sni: [{{ tcp: {{ cluster: passed }} }}] }}
routes: {json.dumps([{"match": {"path": f"/{name}"}, "cluster": name} for name in names])}
clusters:
  checked: {{ sidecars: true, {at(WEB)}, health_check: /, panic: off }}
  led: {{ sidecars: true, {at(WEB)}, leader: {{ http: {{ path: /, leader_when: {{ status: 200 }} }} }} }}
  two: {{ sidecars: true, {at(3002)}, protocol: http2 }}
  tls: {{ sidecars: true, {at(3003)}, tls: {{ ca: ca.crt, peer_names: '{ID}orders' }} }}
  db: {{ sidecars: true, {at(DB)} }}
  passed: {{ sidecars: true, {at(3003)} }}
  other: {{ sidecars: true, {at(WEB, "billing")} }}
  plain: {{ {at(WEB)} }}""")
    client.start(BINARY, "run", "-c", str(client.config))
    client.run(BINARY, "wait", "--timeout", "30s")
    curl = ["curl", "-sSk", "--noproxy", "*", "--max-time", "20", "--data", "a write"]
    for name in names[:3]:
        assert client.run(*curl, "--http2-prior-knowledge", f"http://127.0.0.1/{name}") == f"for URI={ID}edge", name
    assert client.run(*curl, "http://127.0.0.1/tls") == client.run(*curl, "https://127.0.0.1/") == "for "
    assert is_greeted(client, "127.0.0.1")
    assert [client.get(("127.0.0.1", 80), path)[0] for path in ["/other", "/plain"]] == [502, 502]
