#!/usr/bin/env python3
"""Capture with the real kernel. Needs root; each scenario runs in namespaces of its own, where all ports are free.

    tests/capture/try.py --binary target/debug/bellwether [SCENARIO ...]
"""

import argparse
import contextlib
import ctypes
import glob
import json
import multiprocessing
import os
import queue
import socket
import statistics
import struct
import sys
import threading
import time
from collections.abc import Callable

import callers
import cni
import egress
import mesh
import names
import services
from pods import BINARY, FOLDER, PATIENCE, PROXY_USER, Pod, as_user, echo_http, eventually, greet, pods, run

Scenario = Callable[[Pod, Pod], None]
SCENARIOS: dict[str, Scenario] = {name: play for each in (mesh, callers, cni, egress, names, services) for name, play in each.SCENARIOS.items()}
CURL = ["curl", "-sS", "--noproxy", "*"]
NOBODY = 65534


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


@scenario
def rules_are_replaced_shown_and_removed(pod: Pod, _: Pod) -> None:
    pod.run("nft", "add", "table", "inet", "other")
    assert "no capture rules" in pod.capture("show", code=1)
    most = ",".join(str(port) for port in range(1, 128))
    assert pod.capture(f"install --inbound 15006 --except-port {most}").count("except port") == 3 * 127 + 1
    install = "install --inbound 15006 --outbound 15001 --except-port 9901 --except-network 10.17.0.0/12,fd00::1"
    assert pod.capture(install) == pod.capture(install) == pod.capture("show")
    listed = pod.run("nft", "list", "ruleset")
    for part in ("skuid 64102", "ip daddr 10.16.0.0/12", "ip6 daddr fd00::1", "dport 9901", "redirect to :15001", "redirect to :15006"):
        assert part in listed, listed
    assert "dport 127" not in listed
    for wrong, advice in [
        ("", "--inbound"),
        ("--inbound 0", "1 to 65535"),
        ("--inbound 1 --outbound 1", "same port"),
        ("--outbound 1 --except-user proxy", "id -u"),
        ("--outbound 1 --except-network 10.0.0.0/33", "such as"),
        ("--outbound 1 --except-port 22", "--inbound"),
        (f"--inbound 1 --except-port {most},128", "at most 128"),
    ]:
        assert advice in pod.capture(f"install {wrong}", code=2), wrong
    for action in (["install", "--outbound", "1"], ["remove"], ["show"]):
        assert "NET_ADMIN" in pod.run(*as_user(NOBODY), BINARY, "capture", *action, code=4)
    assert pod.run("nft", "list", "ruleset") == listed
    pod.capture("remove")
    pod.capture("remove")
    assert pod.run("nft", "list", "tables") == "table inet other\n"


@scenario
def requests_take_their_route_or_their_original_destination(client: Pod, server: Pod) -> None:
    routes = "routes: [{ listeners: out, match: { host: routed }, direct_response: { status: 418 } }]"
    client.sidecar(more=routes)
    server.sidecar()
    for ip in (server.v4, server.v6):
        # Failures must not take the destination out of service.
        assert {client.get((ip, 80))[0] for _ in range(10)} == {503}
        server.serve((ip, 80), echo_http)
        echoes = [client.echo((ip, 80)) for _ in range(10)]
        assert {(echo["hops"], echo["local"]) for echo in echoes} == {(2, ip)}
        assert len({echo["port"] for echo in echoes}) < 10, "connections are reused"
        assert client.get((ip, 80), host="routed")[0] == 418
    client.has_logged(f'"endpoint":"[{server.v6}]:80"')
    eventually(lambda: client.metric("requests_total", "(original destination)") == 40)
    explained = client.run(BINARY, "explain", "-c", str(client.config), "--listener", "out", "GET", "http://other/", code=7)
    assert "original destination" in explained

    client.configure("{ unrouted: refuse, other_ports: refuse }", more=routes)
    client.run(BINARY, "reload")
    assert client.get((server.v4, 80))[0] == 404
    server.serve((server.v4, 25), greet)
    assert client.is_reset((server.v4, 25))
    client.has_refused("port", 1)
    client.capture("remove")
    assert client.echo((server.v4, 80))["hops"] == 1


@scenario
def http2_and_grpc_reach_a_server_without_http1(client: Pod, server: Pod) -> None:
    (FOLDER / "app.yaml").write_text(
        "admin: off\nruntime: { overload: off }\nlisteners: { app: { address: ':8080', protocols: http2 } }\n"
        "routes: [{ direct_response: { status: 200, body: two } }]"
    )
    server.start(BINARY, "run", "-c", "app.yaml")
    eventually(lambda: server.connect((server.v4, 8080)))
    server.sidecar()
    assert client.run(*CURL, "--http2-prior-knowledge", f"http://{server.v4}:8080/") == "two"
    server.configure(inbound=tls(""))
    server.run(BINARY, "reload")
    headers = client.run(*CURL, "-ki", "-d", "", "-H", "content-type: application/grpc", f"https://{server.v4}:8080/a.B/C")
    assert headers.startswith("HTTP/2 200") and "x-bellwether-rejected" not in headers, headers


def tls(more: str) -> str:
    names = ["-subj", "/CN=server", "-addext", "subjectAltName=DNS:server"]
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", *names, "-keyout", "tls.key", "-out", "tls.crt")
    os.chown("tls.key", PROXY_USER, PROXY_USER)
    return f"tls: {{ certificates: [{{ cert: tls.crt, key: tls.key }}], {more} }}"


@scenario
def other_ports_pass_before_the_client_has_sent_anything(client: Pod, server: Pod) -> None:
    client.sidecar()
    server.sidecar()
    data = os.urandom(2 << 20)
    for ip in (server.v4, server.v6):
        assert client.is_reset((ip, 25))
        server.serve((ip, 25), greet)
        with client.connect((ip, 25)) as connection:
            assert connection.recv(5) == b"hello"
            threading.Thread(target=lambda to: (to.sendall(data), to.shutdown(socket.SHUT_WR)), args=[connection]).start()
            assert connection.makefile("rb").read() == data
    eventually(lambda: all(pod.metric("tcp_connections_total", 'reason="none"') == 2 for pod in (client, server)))


@scenario
def only_exceptions_go_directly(client: Pod, server: Pod) -> None:
    for address in [(server.v4, 80), (server.v4, 8080), (server.v6, 80)]:
        server.serve(address, echo_http)
    client.serve(("127.0.0.1", 80), echo_http)
    client.sidecar("--except-outbound-port 8080 --except-network 2001:db8::/33")
    for user, hops in [(0, 1), (65532, 1), (PROXY_USER, 0)]:
        assert json.loads(client.run(*as_user(user), *CURL, f"http://{server.v4}/"))["hops"] == hops
    for address in [(server.v4, 8080), (server.v6, 80), ("127.0.0.1", 80)]:
        assert client.echo(address)["hops"] == 0
    # A probe has no certificate.
    server.sidecar("--except-port 8080", inbound=tls("client_auth: { ca: tls.crt }"))
    assert client.echo((server.v4, 8080))["hops"] == 0
    assert "expects TLS" in client.run(*as_user(PROXY_USER), *CURL, f"http://{server.v4}/")
    server.has_refused("tls", 1)


@scenario
def lists_of_exceptions_may_be_empty(pod: Pod, _: Pod) -> None:
    empty = ["--except-user", "", "--except-port", "", "--except-outbound-port", " ", "--except-network="]
    assert pod.run(BINARY, "capture", "install", "--outbound", "1", *empty) == pod.capture("install --outbound 1")
    listed = pod.run(BINARY, "capture", "install", "--inbound", "1", "--except-port", "9901,", "--except-port", "22, 23")
    assert all(f"except port {port}\n" in listed for port in (9901, 22, 23)), listed
    assert '"http"' in pod.capture("install --inbound 1 --except-port 22,http", code=2)


@scenario
def a_node_is_captured_only_on_request(node: Pod, other: Pod) -> None:
    def install(*variables: str, code: int) -> str:
        said = node.run("env", *variables, BINARY, "capture", "install", "--inbound", "15006", code=code)
        node.capture("show", code=min(code, 1))
        node.capture("remove")
        return said

    def is_refused(evidence: str, *variables: str) -> bool:
        said = install(*variables, code=2)
        return evidence in said and "--host-network" in said

    of_pod = (f"BELLWETHER_POD_IP={node.v4},{node.v6}", f"BELLWETHER_NODE_IP={other.v4},{other.v6}")
    install(code=0)
    install("BELLWETHER_POD_IP=", "BELLWETHER_NODE_IP=", code=0)
    assert "BELLWETHER_NODE_IP" in install("BELLWETHER_NODE_IP=node1", code=2)
    assert is_refused(node.v6, f"BELLWETHER_NODE_IP={other.v4},{node.v6}")
    assert is_refused(other.v4, f"BELLWETHER_POD_IP={other.v4}", f"BELLWETHER_NODE_IP={other.v4}")

    node.run("nft", "table ip nat { chain KUBE-SERVICES {}; }")
    assert is_refused("KUBE-SERVICES")
    install(*of_pod, code=0)
    node.run("nft", "delete table ip nat")

    path = str(FOLDER / "kubelet.sock")
    with node.entered(), socket.socket(socket.AF_UNIX) as kubelet:
        kubelet.bind(path)
        kubelet.listen()
        assert is_refused(path)
        with other.entered(), socket.socket(socket.AF_UNIX) as client:
            client.connect(path)
            with kubelet.accept()[0]:
                other.capture("install --outbound 15001")
                other.capture("remove")

    # Stands in for the first namespace of a machine, which alone has this setting.
    run("mount", "-t", "tmpfs", "tmpfs", "/proc/sys")
    os.makedirs("/proc/sys/net/core")
    run("touch", "/proc/sys/net/core/netdev_max_backlog")
    assert is_refused("first one")

    # A port that was published before stays so.
    node.serve((node.v4, 25), greet)
    node.run("nft", f"table ip nat {{ chain ports {{ type nat hook prerouting priority -100; tcp dport 26 dnat to {node.v4}:25; }}; }}")
    node.capture("install --inbound 15006 --host-network")
    assert other.connect((node.v4, 26)).recv(5) == b"hello"
    assert node.packets("redirect to port") == 0


@scenario
def a_pod_that_is_its_own_endpoint_reaches_its_sidecar(pod: Pod, other: Pod) -> None:
    inbound = tls("")
    trust = "tls: { insecure_skip_verify: true }, health_check: { path: /, interval: 1s }"
    clusters = {
        "four": f"endpoints: ['{pod.v4}:8080'], {trust}, connection_pool: {{ max_requests_per_connection: 1 }}",
        "six": f"endpoints: ['[{pod.v6}]:8080'], {trust}",
        "plain": f"endpoints: ['{pod.v4}:8080']",
    }
    routes = "".join(f"  - {{ listeners: out, match: {{ host: {name} }}, cluster: {name} }}\n" for name in clusters)
    more = f"routes:\n{routes}clusters:\n" + "".join(f"  {name}: {{ {keys} }}\n" for name, keys in clusters.items())
    for ip in (pod.v4, pod.v6):
        pod.serve((ip, 8080), echo_http)
    pod.capture("install --inbound 15006 --outbound 15001")
    pod.sidecar(inbound=inbound, more=more)
    eventually(lambda: pod.metric("health_checks_total", 'result="pass"') >= 2)
    for name, hops, local in [("four", 2, pod.v4), ("six", 2, pod.v6), ("plain", 1, pod.v4)] * 3:
        status, body = pod.get((other.v4, 80), host=name)
        assert status == 200, body
        assert (json.loads(body)["hops"], json.loads(body)["local"]) == (hops, local)
    pod.has_refused("loop", 0)


@scenario
def tls_from_the_inbound_listener_reaches_the_application(client: Pod, server: Pod) -> None:
    secured = tls("")
    (FOLDER / "app.yaml").write_text(
        f"admin: off\nruntime: {{ overload: off }}\nlisteners: {{ app: {{ address: ':8080', {secured} }} }}\n"
        "routes: [{ direct_response: { status: 200, body: own } }]"
    )
    server.start(BINARY, "run", "-c", "app.yaml")
    eventually(lambda: server.connect((server.v4, 8080)))
    cluster = f"{{ endpoints: ['{server.v4}:8080'], tls: {{ insecure_skip_verify: true }} }}"
    server.sidecar(inbound=secured, more=f"routes: [{{ cluster: app }}]\nclusters: {{ app: {cluster} }}")
    assert client.run(*CURL, "-k", f"https://{server.v4}:8080/") == "own"


def read_head(connection: socket.socket) -> str:
    head = b""
    while not head.endswith(b"\r\n\r\n") and (byte := connection.recv(1)):
        head += byte
    return head.decode()


def forward_proxy(connection: socket.socket) -> None:
    """Wants a login for hosts named `private`, greets in tunnels, and names the request line and its own peer in each response."""
    while head := read_head(connection):
        seen = f"seen: {head.splitlines()[0]}\r\nport: {connection.getpeername()[1]}\r\n"
        if "private" in head and "proxy-authorization: " not in head.lower():
            connection.sendall(b"HTTP/1.1 407 No\r\nproxy-authenticate: Basic\r\ncontent-length: 0\r\n\r\n")
        elif head.startswith("CONNECT") and "upgrade" not in head.lower():
            connection.sendall(f"HTTP/1.0 200 Open\r\n{seen}\r\n".encode())
            return greet(connection)
        else:
            connection.sendall(f"HTTP/1.1 200 OK\r\n{seen}content-length: 0\r\n\r\n".encode())


def ask(connection: socket.socket, line: str, host: str = "store", more: str = "") -> str:
    connection.sendall(f"{line}\r\nhost: {host}\r\n{more}\r\n".encode())
    return read_head(connection)


@scenario
def a_forward_proxy_gets_its_requests_and_tunnels(client: Pod, server: Pod) -> None:
    proxy = (server.v4, 8080)
    server.serve(proxy, forward_proxy)
    closing = "routes: [{ listeners: out, match: { host: closed }, direct_response: { status: 403 } }]"
    client.sidecar(more=closing)
    server.sidecar()
    login = "proxy-authorization: Basic YTpi\r\n"
    for version in ("1.1", "1.0"):
        with client.connect(proxy) as connection:
            line = f"CONNECT private:443 HTTP/{version}"
            refusal = ask(connection, line, "private:443", "connection: keep-alive\r\n")
            assert " 407 " in refusal and "proxy-authenticate: Basic" in refusal, refusal
            opened = ask(connection, line, "private:443", login)
            assert "seen: CONNECT private:443 " in opened, opened
            assert not any(word in opened for word in ("content-length", "transfer-encoding", "close")), opened
            connection.sendall(b"\x16\x03")
            connection.shutdown(socket.SHUT_WR)
            assert connection.makefile("rb").read() == b"hello\x16\x03"
    for target in ("GET http://private/a/../b?c", "OPTIONS http://private", "PURGE https://private/%7e"):
        assert f"seen: {target} HTTP/1.1" in ask(client.connect(proxy), f"{target} HTTP/1.1", "private", login)

    def port(more: str) -> str:
        return ask(client.connect(proxy), "GET http://store/ HTTP/1.1", more=more).split("port: ")[1].split()[0]

    logged_in = port("proxy-authorization: NTLM YQ==\r\n")
    assert logged_in not in {port("") for _ in range(10)}

    assert " 403 " in ask(client.connect(proxy), "GET http://closed/ HTTP/1.1", "closed")
    assert " 501 " in ask(client.connect(proxy), "CONNECT closed:80 HTTP/1.1", "closed")
    # Requests in a tunnel would pass no route.
    forwarding = "routes: [{ match: { host: a }, cluster: a }]\nclusters: { a: { endpoints: [127.0.0.1:1] } }"
    for settings in ({"more": closing.replace("listeners: out, match: { host: closed }", "match: { path_prefix: /closed }")}, {"capture": "{ unrouted: refuse }", "more": forwarding}):
        server.configure(**settings)
        server.run(BINARY, "reload")
        assert " 501 " in ask(client.connect(proxy), "CONNECT store:443 HTTP/1.1", "store:443")


@scenario
def passed_paths_stay_as_sent_unless_a_route_closes_them(client: Pod, server: Pod) -> None:
    def result(target: str, method: str = "GET", host: str = "store") -> str:
        with client.connect((server.v4, 80)) as connection:
            head = ask(connection, f"{method} {target} HTTP/1.1", host)
        return head.split("seen: ")[1].split()[1] if "seen: " in head else head.split()[1]

    server.serve((server.v4, 80), forward_proxy)
    client.sidecar(more="routes: [{ listeners: out, match: { host: routed }, direct_response: { status: 418 } }]")
    server.sidecar(more="routes: [{ match: { host: store, path_prefix: /admin }, direct_response: { status: 503 } }]")
    for target in ("/a/../b", "/./a/.", "//a//b", "/a/%2e%2E/b", "/a/..%2fb", "/a/..;/b", "/a%00", "/100%", "/%zz", "/é?\"q\""):
        assert result(target) == target, target
    assert result("*", "OPTIONS") == "*" and result("/a/../b", "m-search") == "/a/../b"
    assert result("/%u0061dmin", host="other") == "/%u0061dmin" and result("/admin/../b", host="other") == "/admin/../b"
    for target, expected in [
        ("/a/../admin", "503"),
        ("/%61dmin/a", "503"),
        ("/admin/../b", "/b"),
        ("/a/../%61dmin//../b", "/b"),
        ("/a/..%2fadmin", "400"),
        ("/a/..;/admin", "400"),
        ("/admin%00", "400"),
        ("/%u0061dmin", "400"),
    ]:
        assert result(target) == expected, target
    assert result("/a%00", host="routed") == "400"


@scenario
def a_loop_ends_at_its_third_connection(client: Pod, server: Pod) -> None:
    client.sidecar("--except-user 1")
    for loops, ip in enumerate((server.v4, server.v6), 1):
        server.serve((ip, 25), greet)
        assert client.is_reset((ip, 25))
        client.has_refused("loop", loops)
        assert client.metric("downstream_connections_total") == 3 * loops
    assert client.get((server.v4, 80))[0] in (502, 503)
    assert client.metric("downstream_connections_total") <= 6 + 6, "each of two requests may be repeated once"
    client.has_logged(f"--except-user {PROXY_USER}")
    client.capture("install --outbound 15001")
    assert not client.is_reset((server.v4, 25))


@scenario
def a_source_port_that_the_proxy_also_uses_is_no_loop(client: Pod, server: Pod) -> None:
    accepted: queue.Queue[socket.socket] = queue.Queue()
    server.serve((server.v4, 25), lambda connection: accepted.put(connection.dup()))
    client.sidecar()

    def connect() -> tuple[socket.socket, socket.socket]:
        return client.connect((server.v4, 25)), accepted.get(timeout=PATIENCE)

    held = [connect() for _ in range(3)]
    for near, far in held[1:]:
        far.sendall(b"x")
        assert near.recv(1) == b"x"
    for _, far in held.copy():
        # The kernel changes a source port at random if it is taken; this rule makes it choose the worst one.
        rule = f"tcp dport 15001 snat to :{far.getpeername()[1]}"
        client.run("nft", f"table ip worst {{ chain ports {{ type nat hook postrouting priority 100; {rule}; }}; }}")
        held.append(connect())
        client.run("nft", "delete table ip worst")
    client.has_refused("loop", 0)


@scenario
def inbound_rules_relay_nothing_and_fail_closed(client: Pod, server: Pod) -> None:
    def dial(ip: str) -> socket.socket:
        with client.entered():
            connection = socket.socket()
        connection.setblocking(False)
        connection.connect_ex((ip, 25))
        return connection

    server.serve((server.v4, 25), greet)
    server.sidecar()
    client.run("ip", "route", "add", "default", "via", server.v4)
    with dial("198.51.100.1"):
        assert not client.is_reset((server.v4, 25))
        assert server.packets("redirect to port 15006") == 1
    server.run("nft", "flush chain inet bellwether inbound")
    with dial(server.v4):
        eventually(lambda: server.packets("not redirected"))


@scenario
def a_source_port_of_an_unanswered_attempt_does_not_pass_the_proxy(client: Pod, server: Pod) -> None:
    def call(*wrapper: str, code: int) -> str:
        return client.run(*wrapper, *CURL, "-m", "1", "--local-port", "40000", f"http://{server.v4}/", code=code)

    server.serve((server.v4, 80), echo_http)
    client.sidecar()
    server.run("nft", "table ip cut { chain web { type filter hook input priority 0; tcp dport 80 drop; }; }")
    call(*as_user(PROXY_USER), code=28)
    server.run("nft", "delete table ip cut")
    # Older kernels take this for the same attempt, which the rules then refuse. Newer ones redirect it like any other.
    answer = call("sh", "-c", '"$@" 2>/dev/null || test $? = 7', "sh", code=0)
    assert not answer or json.loads(answer)["hops"] == 1
    assert json.loads(client.run(*CURL, f"http://{server.v4}/"))["hops"] == 1


@scenario
def the_proxy_and_loopback_stay_private(client: Pod, server: Pod) -> None:
    server.sidecar()
    for ip in (server.v4, server.v6):
        assert client.is_reset((ip, 15001)) and server.is_reset((ip, 15006))
    server.has_refused("loop", 4)
    assert client.is_reset((server.v4, 15006)) and server.is_reset(("::1", 15001))
    server.has_refused("not_captured", 2)
    # The same port on another host is no loop.
    client.serve((client.v4, 15001), greet)
    assert not server.is_reset((client.v4, 15001))
    server.serve(("127.0.0.1", 25), greet)
    assert client.is_reset((server.v4, 25)) and not server.is_reset(("127.0.0.1", 25))
    server.capture("remove")
    assert client.is_reset((server.v4, 15001))
    server.has_refused("not_captured", 3)


@scenario
def open_connections_survive_changes_of_the_rules(client: Pod, server: Pod) -> None:
    server.serve((server.v4, 25), greet)
    direct = client.connect((server.v4, 25))
    assert direct.recv(5) == b"hello"
    client.sidecar()
    server.sidecar()
    captured = client.connect((server.v4, 25))
    assert captured.recv(5) == b"hello"
    client.capture("install --outbound 15001")
    for connection in (direct, captured):
        connection.sendall(b"x")
        assert connection.recv(1) == b"x"


@scenario
def an_invalid_packet_causes_no_reset(client: Pod, server: Pod) -> None:
    def send_late_fin() -> None:
        """Sends the end of a connection that is not tracked."""
        header = struct.pack("!HHIIBBH", 40000, 25, 1, 1, 5 << 4, 0x11, 1000)
        covered = socket.inet_aton(client.v4) + socket.inet_aton(server.v4) + struct.pack("!HH", 6, 20) + header
        checksum = -sum(struct.unpack("!14H", covered)) % 0xFFFF
        with client.entered(), socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
            raw.sendto(header + struct.pack("!HH", checksum, 0), (server.v4, 0))

    def resets() -> int:
        names, values = (line.split() for line in server.run("grep", "^Tcp:", "/proc/net/snmp").splitlines())
        return int(values[names.index("OutRsts")])

    send_late_fin()
    eventually(lambda: resets() == 1)
    server.capture("install --inbound 15006")
    send_late_fin()
    eventually(lambda: server.packets("invalid") == 1)
    assert resets() == 1


@scenario
def postgresql_and_mariadb_work_through_two_sidecars(client: Pod, server: Pod) -> None:
    os.environ["PATH"] += "".join(f":{folder}" for folder in glob.glob("/usr/lib/postgresql/*/bin"))
    for name in ("postgres", "maria"):
        os.mkdir(name)
        os.chown(name, NOBODY, NOBODY)
    user = as_user(NOBODY)
    small = ["--skip-grant-tables", "--skip-name-resolve", "--innodb=OFF", "--default-storage-engine=MyISAM"]
    server.start(*user, "mariadbd", "--no-defaults", f"--datadir={FOLDER}/maria", "--socket=socket", "--tmpdir=.", *small)
    run(*user, "initdb", "--no-sync", "--no-locale", "-U", "test", "postgres")
    (FOLDER / "postgres/pg_hba.conf").write_text("host all all all trust\n")
    options = "-h 0.0.0.0 -k . -c dynamic_shared_memory_type=mmap"
    server.run(*user, "pg_ctl", "-D", "postgres", "-l", "postgres/log", "-o", options, "start")
    eventually(lambda: server.connect((server.v4, 3306)).recv(100))

    def first_bytes(port: int, request: bytes, expected: bytes) -> float:
        began = time.perf_counter()
        with client.connect((server.v4, port)) as connection:
            connection.sendall(request)
            assert expected in connection.recv(200)
        return 1000 * (time.perf_counter() - began)

    def measure(way: str) -> None:
        # PostgreSQL waits for a request for TLS, which has 8 bytes: too few to guess a protocol from.
        for name, *exchange in [("MariaDB", 3306, b"", b"MariaDB"), ("PostgreSQL", 5432, struct.pack("!II", 8, 80877103), b"N")]:
            median = statistics.median(first_bytes(*exchange) for _ in range(21))
            print(f"  {name}, connect to first bytes, {way}: median {median:.2f} ms")

    measure("direct")
    client.sidecar()
    server.sidecar()
    measure("two sidecars")
    assert client.run("psql", "-XAt", "-h", server.v4, "-U", "test", "-c", "select 6 * 7", "postgres").endswith("42\n")
    assert "42\n" in client.run("mariadb", "--no-defaults", "-Nh", server.v6, "-e", "select 6 * 7")
    eventually(lambda: all(pod.metric("tcp_connections_total") == 44 for pod in (client, server)))


@scenario
def rules_by_identity_hold_for_bytes_and_open_connections(client: Pod, server: Pod) -> None:
    def restrict(match: str) -> None:
        allow = "{ peers: 'spiffe://prod/ns/shop/sa/billing' }"
        server.configure(more=f"routes: [{{ name: refunds, match: {match}, allow: {allow}, direct_response: {{}} }}]")
        server.run(BINARY, "reload")

    def switch(connection: socket.socket) -> None:
        connection.recv(1000)
        connection.sendall(b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n")
        connection.recv(1)

    for port in (25, 26):
        server.serve((server.v4, port), greet)
    server.serve((server.v4, 80), switch)
    server.sidecar()
    kept, ended, tunnel = (client.connect((server.v4, port)) for port in (25, 26, 80))
    tunnel.sendall(b"GET /refund HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: echo\r\n\r\n")
    assert kept.recv(5) == ended.recv(5) == b"hello" and b" 101 " in tunnel.recv(1000)

    restrict("{ port: [26, 80], path: /refund }")
    for connection in (ended, tunnel):
        with contextlib.suppress(ConnectionResetError):
            assert connection.recv(1) == b""
    kept.sendall(b"x")
    assert kept.recv(1) == b"x"
    assert client.is_reset((server.v4, 26)) and not client.is_reset((server.v4, 25))
    assert client.get((server.v4, 80), "/refund")[0] == 403
    server.has_logged("route `refunds` does not admit a client without a SPIFFE ID to port 26")
    server.has_logged("`match.port`")


def in_child(function: Callable[..., None], *arguments: str) -> None:
    child = multiprocessing.get_context("fork").Process(target=function, args=arguments)
    child.start()
    child.join()
    if child.exitcode != 0:
        sys.exit(1)


def isolated(name: str, binary: str) -> None:
    mount, ipc, pid, network = 0x20000, 0x8000000, 0x20000000, 0x40000000
    if ctypes.CDLL(None).unshare(mount | ipc | pid | network) != 0:
        sys.exit("cannot create namespaces; this needs root")
    # The child is process 1 of its namespace, so everything that it starts ends with it.
    in_child(perform, name, binary)


def perform(name: str, binary: str) -> None:
    run("mount", "--make-rprivate", "/")
    run("mount", "-t", "proc", "proc", "/proc")
    try:
        SCENARIOS[name](*pods(binary))
    except Exception:
        for log in FOLDER.glob("*.log"):
            print(f"--- {log.name}\n{log.read_text()[-3000:]}")
        raise


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", required=True, type=os.path.realpath)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=", ".join(SCENARIOS))
    arguments = parser.parse_args()
    os.environ.setdefault("GATEWAY_BINARY", f"{arguments.binary}-gateway")
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    for name in arguments.scenarios or SCENARIOS:
        if name not in SCENARIOS:
            parser.error(f"there is no scenario {name}")
        in_child(isolated, name, arguments.binary)
        print(f"ok {name}", flush=True)


if __name__ == "__main__":
    main()
