"""Scenarios of `mesh` about callers: their addresses, their counts, and the routes and rules that they meet."""

import contextlib
import http.client
import json
import os
import socket

from mesh import DB, ID, ORDERS, WEB, Mesh, Scenario, call, is_greeted, issue, neighbour, serve, status_has
from pods import BINARY, FOLDER, PATIENCE, Address, Pod, eventually, greet, run

BILLING = f"allow: {{ peers: {ID}billing }}"
REFUNDS = f"name: refunds, match: {{ port: {WEB}, path: /api/refund }}, {BILLING}"
ADMIN = ("127.0.0.1", 9900)
# A port that sidecars parse as HTTP whoever calls it.
HTTP = 8080
OUTSIDER, OUTSIDER_V6 = "198.51.100.1", "2001:db8:1::1"
NGINX = f"""
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    proxy_http_version 1.1;
    proxy_set_header Host $host;
    proxy_set_header X-Forwarded-For $remote_addr;
    server {{ listen 80; location / {{ proxy_pass http://{ORDERS}:{WEB}; }} }}
    server {{ listen 8080; allow 192.0.2.0/24; deny all; location / {{ proxy_pass http://{ORDERS}:{WEB}; }} }}
}}
"""
SCENARIOS: dict[str, Scenario] = {}


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


def routes(*entries: str) -> str:
    return "routes:\n" + "".join(f"  - {{ {entry} }}\n" for entry in entries)


def pair(client: Pod, server: Pod) -> Mesh:
    mesh = Mesh()
    os.environ["BELLWETHER_POD"] = "server"
    mesh.join(server, "orders")
    mesh.orders(server)
    os.environ["BELLWETHER_POD"] = "client"
    mesh.join(client, "web")
    return mesh


def tell_source(connection: socket.socket) -> None:
    connection.sendall(connection.getpeername()[0].encode())


def tell_source_by_http(connection: socket.socket) -> None:
    """Keeps the connection open, so that the sidecar could give it to another caller."""
    body = "{} {}".format(*connection.getpeername()).encode()
    while connection.recv(4096):
        connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))


def get_from(pod: Pod, source: str, address: Address, headers: dict[str, str] | None = None) -> tuple[int, str]:
    with pod.entered(), contextlib.closing(http.client.HTTPConnection(*address, PATIENCE, (source, 0))) as connection:
        connection.request("GET", "/", headers=headers or {})
        response = connection.getresponse()
        return response.status, response.read().decode()


def give_address(pod: Pod, address: str, known_to: Pod) -> None:
    pod.run("ip", "address", "add", address, "dev", "eth0", *(["nodad"] if ":" in address else []))
    known_to.run("ip", "route", "add", address, "dev", "eth0")


def delete_chains(pod: Pod, *names: str) -> None:
    pod.run("nft", "; ".join(f"flush chain inet bellwether {name}; delete chain inet bellwether {name}" for name in names))


@scenario
def the_application_sees_its_caller_and_never_loopback(client: Pod, server: Pod) -> None:
    plain = neighbour(client, "plain", 3)
    # The proxy connects from 127.0.0.1 for the first, and with the TTL 1 for the second.
    sources = ["192.0.0.1", "1.0.0.7", OUTSIDER, OUTSIDER_V6]
    for address in [*sources, "192.255.255.255"]:
        give_address(plain, address, server)
    # A second address of the pod, which the rules must not mistake for the first.
    server.run("ip", "address", "add", "192.0.2.20/24", "dev", "eth0")
    pair(client, server)
    server.run("sh", "-c", "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter")
    for address in (server.v4, server.v6, "192.0.2.20"):
        server.serve((address, DB), tell_source)
        server.serve((address, HTTP), tell_source_by_http)
    server.serve((server.v4, WEB), tell_source_by_http)
    server.serve(("192.0.2.20", 7), tell_source)

    def seen(pod: Pod, source: str, called: str = "") -> set[str]:
        """The source as the application sees it, over TCP and over HTTP."""
        called = called or (server.v6 if ":" in source else server.v4)
        with pod.entered(), socket.create_connection((called, DB), PATIENCE, (source, 0)) as connection:
            return {connection.recv(100).decode(), get_from(pod, source, (called, WEB if called == ORDERS else HTTP))[1].split()[0]}

    assert seen(client, client.v4) == seen(client, client.v4, ORDERS) == {client.v4}
    for source in [plain.v4, plain.v6, *sources] * 2:
        assert seen(plain, source) == {source}, source
    with plain.connect(("192.0.2.20", 7)) as connection:
        assert connection.recv(100).decode() == plain.v4
    assert seen(server, server.v4, ORDERS) == {server.v4}
    # While a caller stays connected, its requests share a connection to the application.
    with plain.entered(), contextlib.closing(http.client.HTTPConnection(server.v4, HTTP, PATIENCE)) as kept:
        assert len({kept.request("GET", "/") or kept.getresponse().read() for _ in range(10)}) < 10
    plain.run("ip", "address", "add", "fe80::3/64", "dev", "eth0", "nodad")
    for family in ("-4", "-6"):
        server.run("ip", family, "route", "add", "default", "dev", "eth0")
    assert seen(plain, "192.255.255.255") == {"192.0.0.8"}
    with plain.entered(), socket.socket(socket.AF_INET6) as connection:
        connection.bind(("fe80::3", 0, 0, socket.if_nametoindex("eth0")))
        connection.connect((server.v6, DB))
        assert connection.recv(100) == b"100::1"
    assert "caller_hidden" not in server.get(ADMIN, "/api/v1/overview")[1]


@scenario
def without_their_chains_callers_appear_as_the_pod_and_status_says_so(client: Pod, server: Pod) -> None:
    plain = neighbour(client, "plain", 3)
    for address in ("192.0.0.1", "192.0.0.3", OUTSIDER):
        give_address(plain, address, server)
    pair(client, server)
    server.serve((server.v4, DB), tell_source)
    server.serve((server.v6, DB), tell_source)
    server.serve((server.v4, HTTP), tell_source_by_http)

    def seen(source: str, called: str = server.v4) -> str:
        with plain.entered(), socket.create_connection((called, DB), PATIENCE, (source, 0)) as connection:
            return connection.recv(100).decode()

    assert [seen(OUTSIDER) for _ in range(4)] == [OUTSIDER] * 4
    # What is left are the rules that a kernel without `nft_nat` gets.
    delete_chains(server, "application", "any_caller")
    assert seen(OUTSIDER) == server.v4 and seen(plain.v6, server.v6) == server.v6
    status_has(server, "caller_hidden")
    assert seen("192.0.0.1") == get_from(plain, "192.0.0.3", (server.v4, HTTP))[1].split()[0] == server.v4


@scenario
def an_ingress_controller_leads_outsiders_to_strict_pods(ingress: Pod, server: Pod) -> None:
    """The recipe of docs/mesh-ingress.md, with nginx as the controller."""
    outsider = neighbour(server, "outsider", 3)
    give_address(outsider, OUTSIDER, ingress)
    mesh = Mesh()
    mesh.join(server, "orders", "strict", more=routes(f"allow: {{ peers: {ID}ingress }}"))
    mesh.orders(server)
    mesh.join(ingress, "ingress", "strict")

    def describe(connection: socket.socket) -> None:
        request = connection.recv(4096).decode().lower()
        connection.sendall(f"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nfrom {connection.getpeername()[0]}\r\n{request}".encode())

    server.serve((server.v4, WEB), describe)
    (FOLDER / "nginx.conf").write_text(NGINX)
    ingress.start("nginx", "-e", "stderr", "-p", str(FOLDER), "-c", "nginx.conf")
    eventually(lambda: ingress.get(("127.0.0.1", 80))[0] == 200)

    def visit(source: str, port: int) -> tuple[int, str]:
        return get_from(outsider, source, (ingress.v4, port), {"x-forwarded-for": "10.0.0.1"})

    def serves_everybody_but_protects_the_internal_site() -> None:
        status, body = visit(OUTSIDER, 80)
        assert status == 200 and f"from {ingress.v4}\r" in body and f"x-forwarded-for: {OUTSIDER}\r" in body, body
        assert f"uri={ID}ingress" in body, body
        assert [visit(source, 8080)[0] for source in (OUTSIDER, outsider.v4)] == [403, 200]

    # A strict controller resets its clients unless its ports are excepted.
    assert outsider.is_reset((ingress.v4, 80), b"GET / HTTP/1.0\r\n\r\n")
    ingress.capture("install --inbound 15006 --outbound 15001 --except-port 80,8080")
    serves_everybody_but_protects_the_internal_site()
    ingress.capture("install --inbound 15006 --outbound 15001")
    mesh.switch(ingress, "permissive")
    serves_everybody_but_protects_the_internal_site()


@scenario
def callers_are_counted_and_probes_are_not(client: Pod, server: Pod) -> None:
    node = neighbour(client, "node", 3)
    os.environ.update(BELLWETHER_PROBES=f"http:{WEB}:/healthz", BELLWETHER_NODE_IP=node.v4)
    mesh = pair(client, server)
    mesh.switch(server, "strict", more=routes(REFUNDS) + "telemetry: { metrics: { labels: { port: constant } } }")

    def has(kind: str, peer: str, port: int, result: str, count: int = 1) -> None:
        labels = [f"bellwether_caller_{kind}", f'peer="{peer}"', f'port="{port}"', result]

        def values() -> list[str]:
            lines = server.get(ADMIN, "/metrics")[1].splitlines()
            return [line.split()[-1] for line in lines if all(label in line for label in labels) and "constant" not in line]

        eventually(lambda: values() == [str(count)])

    serve(server)
    assert node.get((server.v4, WEB), "/healthz")[0] == 200
    assert call(client) and client.get((ORDERS, WEB), "/api/refund")[0] == 403
    has("requests", "shop/web", WEB, "success")
    has("requests", "shop/web", WEB, "denied")
    with client.connect((ORDERS, DB)):
        has("open_connections", "shop/web", DB, "")
    has("open_connections", "shop/web", DB, "", 0)
    assert client.is_reset((server.v4, 7))
    eventually(lambda: server.metric("caller_connections_total", 'result="failure"'))
    assert 'peer="plain"' not in server.get(ADMIN, "/metrics")[1]
    assert node.get((server.v4, WEB))[0] == 403
    has("requests", "plain", WEB, "denied")
    assert all(node.is_reset((server.v4, port), b"hello") for port in range(1, 41))
    has("connections", "plain", 1, "denied")
    has("connections", "plain", 0, "denied", 9)


@scenario
def a_route_belongs_to_its_service_under_every_name(client: Pod, server: Pod) -> None:
    mesh = pair(client, server)
    mesh.api.service("other", "10.96.0.11", {"http": WEB}, ["server"])
    serve(server)
    taken = "name: mine, listeners: out, direct_response: { status: 202 }"
    hosts = ("orders", "orders.shop", "orders.shop.svc.corp.example", ORDERS)
    for condition in [*(f"host: {host}" for host in hosts), f"service: [a.b, orders.shop], port: {WEB}"]:
        mesh.switch(client, "permissive", more=routes(f"{taken}, match: {{ {condition} }}"))
        assert client.get((ORDERS, WEB), host="any")[0] == 202, condition
        assert client.get(("10.96.0.11", WEB), host="any")[0] == 200, condition
    explain = [BINARY, "explain", "--live", "--listener", "out", "GET"]
    for host in hosts:
        assert "202" in client.run(*explain, f"http://{host}:{WEB}/"), host
    assert "not a call to the Service a.b or orders.shop" in client.run(*explain, f"http://other:{WEB}/", code=7)
    mesh.switch(client, "permissive", more=routes(f"{taken}, match: {{ service: orders.shop }}"))
    assert client.get((server.v4, 8080), host="orders.shop")[0] == 503

    def check(*entries: str, code: int) -> str:
        client.configure(more=mesh.file(client, "strict", more=routes(*entries)))
        return run(BINARY, "check", "-c", str(client.config), code=code)

    one = "listeners: out, match: { service: orders.shop }"
    assert "0501" not in check(one, one.replace("orders", "other"), code=0)
    problems = check(one, one, one.replace(".shop", ""), "match: { service: a.b }", code=3)
    assert all(code in problems for code in ("E0501", "E0620", "E0209")), problems


@scenario
def only_an_exception_opens_a_rule_below_it(client: Pod, server: Pod) -> None:
    mesh = pair(client, server)
    serve(server)

    def status(*entries: str, path: str = "/api/refund") -> int:
        mesh.switch(server, "strict", more=routes(*entries))
        return client.get((ORDERS, WEB), path, "reports")[0]

    for condition in ("", "host: reports", "path_prefix: /api", "method: GET", f"port: {WEB}", "path: /api/refund"):
        assert status(f"match: {{ {condition} }}, timeout: 5m", REFUNDS) == 403, condition
    slow = "name: slow, match: { host: reports }, timeout: 5m"
    for path in ("/API/refund/", "/api/refund;x", "/api%2Frefund"):
        assert status(slow, REFUNDS, path=path) in (400, 403), path
    assert status(slow, "match: { path: /api/refund }, direct_response: { status: 403 }") == 403
    before = server.metric("requests_total", 'route="slow"')
    assert status(slow, REFUNDS.replace("billing", "web")) == 200
    eventually(lambda: server.metric("requests_total", 'route="slow"') > before)
    for exception in ("match: { method: GET }", "match: { path: /api/refund }, timeout: 5m", f"match: {{ peer: {ID}web }}, timeout: 5m"):
        assert status(slow, exception, f"match: {{ path_prefix: /api }}, {BILLING}") == 200, exception
    assert status("match: { host: reports, path_prefix: /api }, timeout: 5m", BILLING) == 403
    for above, is_open in [("timeout: 5m", False), (f"match: {{ port: {DB} }}", True)]:
        mesh.switch(server, "strict", more=routes(above, BILLING))
        assert is_greeted(client, server.v4) == is_open


@scenario
def a_rule_may_have_the_port_of_the_service(client: Pod, server: Pod) -> None:
    os.environ["BELLWETHER_WORKLOAD"] = "shop/orders"
    mesh = pair(client, server)
    serve(server)
    mesh.switch(server, "strict", more=routes(f"match: {{ port: [81, 82] }}, {BILLING}", f"workloads: shop/order, {BILLING}"))
    server.has_logged("does not protect this workload")
    assert call(client) and is_greeted(client)

    def front(targets: dict[int, int]) -> None:
        ports = [{"name": f"p{port}", "port": port, "targetPort": target} for port, target in targets.items()]
        mesh.api.put("services", "front", {}, spec={"clusterIPs": ["None"], "ports": ports, "selector": {"name": "server"}})

    # The connection between the sidecars is open already.
    front({81: WEB, 82: DB})
    eventually(lambda: not is_greeted(client, server.v4))
    assert {client.get((ORDERS, WEB))[0] for _ in range(6)} == {403}
    # Now the pod has a port 81 of its own.
    front({81: WEB, 83: 81})
    eventually(lambda: client.get((ORDERS, WEB))[0] == 200)


@scenario
def a_backslash_passes_unless_it_could_evade_a_rule(client: Pod, server: Pod) -> None:
    mesh = pair(client, server)

    def echo_target(connection: socket.socket) -> None:
        connection.sendall(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n" + connection.recv(4096).split()[1])

    server.serve((server.v4, WEB), echo_target)
    evasive = (r"/api\refund", r"/API\Refund", "/api/refund\\", r"/x\..\api/refund", r"/\host/api/refund", r"//host\api/refund")
    for path in evasive:
        assert client.get((ORDERS, WEB), path) == (200, path)
    mesh.switch(server, "strict", more=routes(REFUNDS))
    for path in evasive:
        assert client.get((ORDERS, WEB), path)[0] == 400, path
    mesh.switch(client, "strict", more=routes("listeners: out, match: { service: orders.shop }, timeout: 5s"))
    for path in (r"/users/corp\ada?a=\b", r'/a\"b"'):
        assert client.get((ORDERS, WEB), path) == (200, path)
    mesh.switch(server, "strict", more=routes("match: { path_prefix: /public }", BILLING))
    assert [client.get((ORDERS, WEB), path)[0] for path in (r"/public/a\b", r"/public/..\a", r"/a\b")] == [200, 400, 403]


@scenario
def a_liveness_probe_leaves_the_sidecar_ready(client: Pod, server: Pod) -> None:
    os.environ.update(BELLWETHER_PROBES=f"tcp:{WEB} tcp:{DB}", BELLWETHER_NODE_IP=client.v4, BELLWETHER_POD="server")
    mesh = Mesh()
    mesh.api.pod("server", server.v4, "orders", livenessProbe={"tcpSocket": {"port": DB}}, readinessProbe={"tcpSocket": {"port": WEB}})
    issue("server", "orders")
    server.serve(("127.0.0.1", 8001), mesh.api.handle)
    server.configure(more=mesh.file(server, "strict"))
    server.start(BINARY, "run", "-c", str(server.config))
    eventually(lambda: server.get(ADMIN, f"/readyz?port={DB}")[0] == 503)
    eventually(lambda: json.loads(server.get(ADMIN, "/readyz")[1])["waiting_for"] == [f"port {WEB} of the application"])
    server.serve((server.v4, WEB), greet)
    eventually(lambda: server.get(ADMIN, "/readyz")[0] == 200)
    assert server.get(ADMIN, f"/readyz?port={DB}")[0] == 503


@scenario
def a_service_without_pods_is_an_outage_only_while_it_is_called(client: Pod, _: Pod) -> None:
    mesh = Mesh()
    mesh.orders()
    mesh.join(client, "web")
    assert not is_greeted(client)
    status_has(client, "has no endpoint")
    assert "Users are not affected" not in client.get(ADMIN, "/api/v1/overview")[1]
    status_has(client, "Users are not affected")
