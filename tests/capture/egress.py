"""Scenarios of `mesh` about calls that go to no Service: how they are counted and judged, and what an egress policy does to them."""

import contextlib
import json
import queue
import socket
import ssl
import struct
import threading

from callers import ADMIN, HTTP, get_from, give_address, pair
from mesh import DB, Mesh, Scenario, app, call, is_greeted, neighbour, serve, status_has
from pods import BINARY, FOLDER, PATIENCE, Pod, eventually, greet, run

PAY, MAIL = "198.51.100.1", "198.51.100.2"
# Sidecars parse neither of these ports as HTTP by themselves.
TLS, API = 443, 7000
HOSTS = f"{PAY} pay.example api.pay.example\n{MAIL} mail.example\n"
SCENARIOS: dict[str, Scenario] = {}


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


def tell_address(connection: socket.socket) -> None:
    while connection.recv(4096):
        connection.sendall(connection.getsockname()[0].encode())


def outside(client: Pod, hosts: Pod, policies: str = "", more: str = "", written: str = HOSTS) -> Mesh:
    """Gives the client a sidecar, and makes the other pod two hosts outside the cluster."""
    (FOLDER / "hosts").write_text(f"127.0.0.1 localhost\n{written}")
    run("mount", "--bind", str(FOLDER / "hosts"), "/etc/hosts")
    for address in (PAY, MAIL):
        give_address(hosts, address, client)
        for port, handle in ((80, app), (API, app), (TLS, tell_address), (DB, greet)):
            hosts.serve((address, port), handle)
    mesh = Mesh()
    mesh.join(client, "web", keys=f"egress: [{policies}]", more=more)
    return mesh


def hello(name: str) -> bytes:
    sent = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), sent, server_hostname=name).do_handshake()
    return sent.read()


def reached(pod: Pod, address: str, name: str) -> set[str]:
    """The addresses at which a request and a TLS hello for this name arrive."""
    status, body = pod.get((address, 80), host=name)
    by_request = json.loads(body)[0] if status == 200 else {403: "denied"}[status]
    try:
        with pod.connect((address, TLS)) as connection:
            connection.sendall(hello(name))
            return {by_request, connection.recv(len(PAY)).decode()}
    except ConnectionResetError:
        return {by_request, "denied"}


def findings(pod: Pod) -> str:
    return pod.get(ADMIN, "/api/v1/overview")[1]


@scenario
def a_policy_allows_names_wildcards_ports_and_blocks(client: Pod, hosts: Pod) -> None:
    mesh = outside(client, hosts)
    assert reached(client, MAIL, "mail.example") == reached(client, MAIL, "pay.example") == {MAIL}

    def enforce(*policies: str) -> None:
        mesh.switch(client, "permissive", keys=f"egress: [{', '.join(policies)}]")

    enforce("{ name: shop, allow: [pay.example] }")
    assert reached(client, PAY, "pay.example") == reached(client, PAY, "PAY.example.") == {PAY}
    assert reached(client, MAIL, "mail.example") == reached(client, PAY, "api.pay.example") == {"denied"}
    assert client.get((MAIL, 80), host=MAIL)[0] == 403
    # An allowed name does not open another address.
    assert reached(client, MAIL, "pay.example") == {"denied"}
    # A server that speaks first has the names of its address.
    assert is_greeted(client, PAY) and not is_greeted(client, MAIL)
    for port in (80, TLS):
        status_has(client, f"Calls to mail.example:{port} are denied")
    client.has_logged("mail.example:443")
    # Nothing changes within the cluster.
    serve(hosts)
    mesh.api.pod("server", hosts.v4, None)
    mesh.orders(hosts)
    eventually(lambda: call(client)[0] == hosts.v4 and is_greeted(client, hosts.v4))

    enforce("{ name: a, allow: ['*.pay.example'] }", f"{{ name: b, allow: [{{ hosts: {MAIL}/32, ports: {DB} }}] }}")
    assert reached(client, PAY, "api.pay.example") == {PAY} and is_greeted(client, MAIL)
    assert reached(client, PAY, "pay.example") == reached(client, MAIL, "mail.example") == {"denied"}

    enforce("{ name: a, allow: ['*'] }", f"{{ name: b, deny: [{MAIL}] }}")
    assert reached(client, PAY, "any.example") == {PAY} and reached(client, MAIL, "pay.example") == {"denied"}

    client.configure(more=mesh.file(client, "permissive", "egress: [{ name: a, allow: ['https://pay.example/'] }]"))
    assert "https://pay.example/" in run(BINARY, "check", "-c", str(client.config), code=3)


@scenario
def a_forward_proxy_is_judged_as_itself(client: Pod, hosts: Pod) -> None:
    mesh = outside(client, hosts, "{ name: shop, allow: [pay.example, mail.example] }")
    # The first of these ports is parsed as HTTP, and the second is not.
    for port in (80, API):
        for host in ("mail.example", "unknown.example"):
            status, body = client.get((PAY, port), f"http://{host}/", host)
            assert status == 200 and json.loads(body)[0] == PAY, body
    mesh.switch(client, "permissive", keys="egress: [{ name: shop, deny: [pay.example] }]")
    assert client.get((PAY, 80), "http://mail.example/", "mail.example")[0] == 403
    for port in (80, API):
        request = b"CONNECT mail.example:443 HTTP/1.1\r\nhost: mail.example:443\r\n\r\n"
        with contextlib.suppress(ConnectionResetError), client.connect((PAY, port)) as connection:
            connection.sendall(request)
            assert b" 403 " in connection.recv(100)


@scenario
def an_audit_only_reports_and_enforcing_ends_open_connections(client: Pod, hosts: Pod) -> None:
    mesh = outside(client, hosts, "{ name: shop, mode: audit, allow: [pay.example] }")
    assert reached(client, MAIL, "mail.example") == {MAIL} and reached(client, PAY, "pay.example") == {PAY}
    status_has(client, "Calls to mail.example:443 would be denied")
    assert "Calls to pay.example" not in findings(client)
    with client.connect((PAY, DB)) as allowed, client.connect((MAIL, DB)) as denied:
        assert allowed.recv(5) == denied.recv(5) == b"hello"
        mesh.switch(client, "permissive", keys="egress: [{ name: shop, allow: [pay.example] }]")
        with contextlib.suppress(ConnectionResetError):
            assert denied.recv(5) == b""
        allowed.sendall(b"still")
        assert allowed.recv(5) == b"still"


@scenario
def a_late_name_is_judged_before_it_is_passed_on(client: Pod, hosts: Pod) -> None:
    outside(client, hosts, "{ name: shop, allow: [pay.example] }")
    accepted: queue.Queue[None] = queue.Queue()

    def report(connection: socket.socket) -> None:
        accepted.put(None)
        tell_address(connection)

    hosts.serve((PAY, 8443), report)
    for name, expected in (("pay.example", PAY.encode()), ("other.example", b"")):
        with client.connect((PAY, 8443)) as connection:
            # The sidecar has taken the silent client for one that waits for a greeting.
            accepted.get(timeout=PATIENCE)
            connection.sendall(hello(name))
            answer = b""
            with contextlib.suppress(ConnectionResetError):
                answer = connection.recv(len(PAY))
            assert answer == expected, name


@scenario
def an_allowed_host_gets_the_timeout_and_the_breaker_of_its_route(client: Pod, hosts: Pod) -> None:
    route = "routes: [{ listeners: out, match: { host: pay.example, port: 7001 }, timeout: 100ms, retry: off, circuit_breaker: {} }]"
    outside(client, hosts, f"{{ name: shop, allow: [{{ hosts: pay.example, ports: [7001, {API}], http: true }}] }}", route)
    hosts.serve((PAY, 7001), lambda _: threading.Event().wait())
    assert client.get((PAY, 7001), host="pay.example")[0] == 504
    status_has(client, "calls/pay.example:7001")
    eventually(lambda: client.get((PAY, 7001), host="pay.example")[0] == 503)
    assert client.get((PAY, API), host="pay.example")[0] == 200


@scenario
def outgoing_calls_have_their_own_series_and_their_own_findings(client: Pod, server: Pod) -> None:
    outside(client, server)

    def fail(connection: socket.socket) -> None:
        while connection.recv(4096):
            connection.sendall(b"HTTP/1.1 503 Unavailable\r\ncontent-length: 0\r\n\r\n")

    server.serve((PAY, HTTP), fail)
    client.serve((client.v4, HTTP), app)
    assert server.get((client.v4, HTTP))[0] == 200
    assert [client.get((PAY, HTTP), host="pay.example")[0] for _ in range(6)] == [503] * 6
    eventually(lambda: client.metric("requests_total", 'direction="outbound"') == 6)
    eventually(lambda: client.metric("requests_total", 'route="(original destination)"') == 7)
    status_has(client, f"calls/pay.example:{HTTP}")
    # An application that makes up names fills only its share.
    for number in range(140):
        client.get((MAIL, 80), host=f"host-{number}.example")
    client.get((MAIL, 80), host="<b>.example")
    report = client.get(ADMIN, "/api/v1/traffic")[1]
    assert "host-139" not in report and "<b>" not in report


def outcomes(pod: Pod, host: str) -> dict[str, int]:
    """The recent calls to a host, as the sidecar reports them to the controller."""
    rows = json.loads(pod.get(ADMIN, "/api/v1/traffic")[1])["outbound"]
    return next((row["activity"]["recent"].get("outcomes", {}) for row in rows if row["service"] == host), {})


@scenario
def a_reset_is_a_failure_only_before_the_first_byte_of_the_server(client: Pod, hosts: Pod) -> None:
    outside(client, hosts)

    def reset(connection: socket.socket) -> None:
        connection.recv(4096)
        if connection.getsockname()[0] == MAIL:
            connection.sendall(b"!")
            connection.recv(1)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def has_counted() -> bool:
        for address, name in ((MAIL, "mail.example"), (PAY, "pay.example")):
            with contextlib.suppress(ConnectionError), client.connect((address, 8443)) as connection:
                connection.sendall(hello(name))
                while connection.recv(1):
                    connection.sendall(b"?")
        return bool(outcomes(client, "pay.example").get("failed") and outcomes(client, "mail.example").get("requests"))

    for address in (PAY, MAIL):
        hosts.serve((address, 8443), reset)
    eventually(has_counted)
    assert not outcomes(client, "mail.example").get("failed")


@scenario
def connections_to_the_application_end_with_their_caller(client: Pod, server: Pod) -> None:
    """The application has two workers, each of which stays with a connection until it is closed."""
    plain = neighbour(client, "plain", 3)
    sources = [f"192.0.0.{number}" for number in range(10, 16)]
    for address in sources:
        give_address(plain, address, server)
    pair(client, server)
    workers = threading.Semaphore(2)
    busy: set[socket.socket] = set()

    def work(connection: socket.socket) -> None:
        with workers:
            busy.add(connection)
            try:
                while connection.recv(4096):
                    # Without this header, the sidecar would close an idle connection soon anyway.
                    connection.sendall(b"HTTP/1.1 200 OK\r\nkeep-alive: timeout=60\r\ncontent-length: 0\r\n\r\n")
            finally:
                busy.remove(connection)

    server.serve((server.v4, HTTP), work)
    for source in sources:
        assert get_from(plain, source, (server.v4, HTTP))[0] == 200
        eventually(lambda: not busy)
