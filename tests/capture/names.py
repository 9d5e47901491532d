"""Scenarios about the names that a pod has received through DNS, and what an egress policy makes of them."""

import json
import os
import signal
import socket
from pathlib import Path

from callers import ADMIN, give_address
from egress import MAIL, PAY, TLS, hello, outcomes, outside, reached, tell_address
from mesh import DB, Mesh, Scenario, is_greeted
from name_server import AAAA, NameServer, look_up, query
from pods import BINARY, FOLDER, PATIENCE, PROXY_USER, Pod, as_user, eventually, greet, run

#: Like a node-local cache, it is neither a pod nor a Service.
CACHE, FOREIGN = "198.51.100.53", "198.51.100.54"
SCENARIOS: dict[str, Scenario] = {}


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


def with_dns(client: Pod, hosts: Pod, policies: str = "") -> tuple[Mesh, NameServer]:
    """Like `outside`, but only DNS knows the hosts. The name server also has the IPv6 address of their pod."""
    (FOLDER / "resolv.conf").write_text(f"nameserver {CACHE}\nnameserver {hosts.v6}\nsearch svc.cluster.local pay.example\n")
    run("mount", "--bind", str(FOLDER / "resolv.conf"), "/etc/resolv.conf")
    give_address(hosts, CACHE, client)
    mesh = outside(client, hosts, policies, written="")
    server = NameServer(hosts, CACHE, {"db.pay.example": [PAY], "mail.example": [MAIL]})
    NameServer(hosts, hosts.v6, server.names)
    return mesh, server


def enforce(mesh: Mesh, pod: Pod, rules: str) -> None:
    mesh.switch(pod, "permissive", keys=f"egress: [{{ name: shop, {rules} }}]")


def sidecar() -> int:
    """A scenario has its own namespace of processes, in which nothing else runs as that user."""
    return max(int(process.name) for process in Path("/proc").glob("[0-9]*") if process.stat().st_uid == PROXY_USER)


@scenario
def an_address_has_the_names_under_which_the_pod_received_it(client: Pod, hosts: Pod) -> None:
    mesh, server = with_dns(client, hosts)
    # Before there is a policy.
    look_up(client, CACHE, "db.pay.example")
    enforce(mesh, client, "allow: ['*.pay.example', mail.example]")
    assert is_greeted(client, PAY) and reached(client, PAY, "db.pay.example") == {PAY}
    assert not is_greeted(client, MAIL) and reached(client, MAIL, "mail.example") == {"denied"}
    client.has_logged("has not received for any allowed name")
    # An ExternalName, from a server that sends no checksums.
    server.names["smtp.shop.svc.cluster.local"] = "mail.example"
    no_checksums = 11
    server.socket.setsockopt(socket.SOL_SOCKET, no_checksums, 1)
    look_up(client, CACHE, "smtp.shop.svc.cluster.local")
    assert is_greeted(client, MAIL)
    assert server.queries == ["db.pay.example", "smtp.shop.svc.cluster.local"]
    called = json.loads(client.get(ADMIN, "/api/v1/traffic")[1])["outside"]
    assert ["db.pay.example", DB] in called and ["mail.example", DB] in called, called

    enforce(mesh, client, "deny: ['*.pay.example']")
    assert not is_greeted(client, PAY) and is_greeted(client, MAIL)
    # The search path has completed this name.
    enforce(mesh, client, "allow: [db]")
    assert is_greeted(client, PAY) and not is_greeted(client, MAIL)
    # Local names stand for the host behind them.
    for policy, expected in (("allow", {MAIL}), ("deny", {"denied"})):
        enforce(mesh, client, f"{policy}: [mail.example]")
        assert reached(client, MAIL, "smtp.shop.svc.cluster.local") == expected


@scenario
def answers_count_over_tcp_and_ipv6_and_from_the_hosts_file(client: Pod, hosts: Pod) -> None:
    _, server = with_dns(client, hosts, "{ name: shop, allow: ['*.example'] }")
    hosts.serve((hosts.v6, DB), greet)
    # The answer has several fragments, and the address is in the last.
    server.names["six.example"] = [*(f"2001:db8:1::{number}" for number in range(1, 100)), hosts.v6]
    assert not any(is_greeted(client, address) for address in (PAY, MAIL, hosts.v6))
    assert look_up(client, CACHE, "db.pay.example", over=socket.SOCK_STREAM) == server.answer(query("db.pay.example"))
    assert look_up(client, hosts.v6, "six.example", AAAA) == server.answer(query("six.example", AAAA))
    (FOLDER / "hosts").write_text(f"{MAIL} written.example\n")
    assert all(is_greeted(client, address) for address in (PAY, MAIL, hosts.v6))


@scenario
def a_shown_name_decides_among_the_names_of_a_shared_address(client: Pod, hosts: Pod) -> None:
    mesh, server = with_dns(client, hosts, "{ name: shop, allow: [ours.example] }")
    for name in ("ours.example", "theirs.example"):
        server.names[name] = [PAY]
        look_up(client, CACHE, name)
    for rules in ("allow: [ours.example]", "deny: [theirs.example]"):
        enforce(mesh, client, rules)
        assert reached(client, PAY, "ours.example") == {PAY} and reached(client, PAY, "theirs.example") == {"denied"}
    assert not is_greeted(client, PAY)
    # A CNAME is denied with its target, until it is corrected.
    for target, outcome in (("theirs.example", "denied"), ("ours.example", PAY)):
        server.names["alias.example"] = target
        look_up(client, CACHE, "alias.example")
        eventually(lambda outcome=outcome: reached(client, PAY, "alias.example") == {outcome})
    enforce(mesh, client, "allow: [ours.example]")
    assert "one of the address's own: alias.example, ours.example" in client.get((PAY, 80), host="backend")[1]


@scenario
def the_application_cannot_give_an_address_a_name(client: Pod, hosts: Pod) -> None:
    mesh, _ = with_dns(client, hosts, "{ name: shop, allow: [db.pay.example] }")
    give_address(hosts, FOREIGN, client)
    foreign = NameServer(hosts, FOREIGN, {"db.pay.example": [MAIL]})
    look_up(client, FOREIGN, "db.pay.example")
    with client.entered(), socket.socket(type=socket.SOCK_DGRAM) as own:
        own.bind(("127.0.0.1", 53))
        try:
            own.sendto(foreign.answer(query("db.pay.example")), ("127.0.0.1", 15053))
        except PermissionError:
            pass
        else:
            raise AssertionError("the application can send to the port of the copies")
    assert not is_greeted(client, MAIL)
    client.has_logged(f"came from the name server {FOREIGN}")
    enforce(mesh, client, f"allow: [db.pay.example, {{ hosts: {FOREIGN}, ports: 53 }}]")
    assert is_greeted(client, MAIL)


@scenario
def the_dns_of_the_cluster_counts_at_any_of_its_addresses(client: Pod, hosts: Pod) -> None:
    mesh, _ = with_dns(client, hosts, "{ name: shop, allow: ['*.example'] }")
    for namespace, address, host in (("kube-system", "192.0.2.53", PAY), ("shop", "192.0.2.54", MAIL)):
        hosts.run("ip", "address", "add", f"{address}/24", "dev", "eth0")
        mesh.api.pod(namespace, address, None)
        mesh.api.objects["pods"][namespace]["metadata"]["namespace"] = namespace
        NameServer(hosts, address, {"any.example": [host]})
        look_up(client, address, "any.example")
    eventually(lambda: is_greeted(client, PAY))
    assert not is_greeted(client, MAIL)


@scenario
def lookups_do_not_depend_on_the_sidecar_and_its_record_outlasts_it(client: Pod, hosts: Pod) -> None:
    _, server = with_dns(client, hosts, "{ name: shop, allow: ['*.example'] }")

    def resolves(name: str) -> bool:
        return all(look_up(client, address, name) == server.answer(query(name)) for address in (CACHE, hosts.v6))

    assert not is_greeted(client, PAY)
    os.kill(sidecar(), signal.SIGSTOP)
    assert resolves("db.pay.example")
    os.kill(sidecar(), signal.SIGCONT)
    assert is_greeted(client, PAY)

    killed = sidecar()
    os.kill(killed, signal.SIGKILL)
    os.waitpid(killed, 0)
    assert resolves("db.pay.example") and resolves("unknown.example")
    # The copies now meet a closed port, of which the name server must not hear.
    eventually(lambda: client.packets("keep errors of ::1"))
    counters = dict(line.split() for line in hosts.run("cat", "/proc/net/snmp6").splitlines())
    assert counters["Ip6InHdrErrors"] == counters["Icmp6InDestUnreachs"] == "0"

    client.start(*as_user(PROXY_USER), BINARY, "run", "-c", str(client.config))
    client.run(BINARY, "wait", "--timeout", f"{PATIENCE}s")
    assert is_greeted(client, PAY) and not is_greeted(client, MAIL)


@scenario
def a_zero_downtime_upgrade_keeps_the_names(client: Pod, hosts: Pod) -> None:
    with_dns(client, hosts, "{ name: shop, allow: ['*.example'] }")
    look_up(client, CACHE, "db.pay.example")
    assert is_greeted(client, PAY) and not is_greeted(client, MAIL)
    old = sidecar()
    os.kill(old, signal.SIGUSR2)
    os.waitpid(old, 0)
    look_up(client, CACHE, "mail.example")
    assert is_greeted(client, PAY) and is_greeted(client, MAIL)


@scenario
def without_the_copies_names_allow_nothing_and_the_sidecar_says_why(client: Pod, hosts: Pod) -> None:
    with_dns(client, hosts, "{ name: shop, allow: ['*.example'] }")
    client.run("nft", "delete", "table", "ip", "bellwether")
    look_up(client, CACHE, "db.pay.example")
    assert not is_greeted(client, PAY)
    client.has_logged("does not see this pod's DNS answers")
    client.capture("install --inbound 15006 --outbound 15001")
    look_up(client, CACHE, "db.pay.example")
    assert is_greeted(client, PAY)


@scenario
def an_audit_objects_to_the_calls_that_enforcement_denies(client: Pod, hosts: Pod) -> None:
    rules = "allow: [db.pay.example, www.example]"
    mesh, _ = with_dns(client, hosts, f"{{ name: shop, mode: audit, {rules} }}")
    look_up(client, CACHE, "db.pay.example")
    hosts.serve((MAIL, 8443), tell_address)
    hosts.serve((PAY, 8443), tell_address)

    def passes(address: str, port: int, name: str) -> bool:
        try:
            with client.connect((address, port)) as connection:
                connection.sendall(hello(name))
                return connection.recv(len(address)) == address.encode()
        except ConnectionError:
            return False

    allowed = [(PAY, TLS, "db.pay.example"), (PAY, TLS, "www.example")]
    denied = [(MAIL, 8443, "www.example"), (PAY, 8443, "other.example")]
    assert all(passes(*call) for call in allowed + denied)
    for _, port, name in denied:
        client.has_logged(f"Calls to {name}:{port} would be denied")
    assert f":{TLS} would be denied" not in client.log.read_text()
    # What `egress` prints has the hosts behind a shown name too.
    called = json.loads(client.get(ADMIN, "/api/v1/traffic")[1])["outside"]
    assert [MAIL, 8443] in called and ["db.pay.example", 8443] in called, called
    enforce(mesh, client, rules)
    assert all(passes(*call) for call in allowed) and not any(passes(*call) for call in denied)


@scenario
def a_pod_that_only_dns_knows_is_no_outside_host_while_the_cluster_cannot_be_asked(client: Pod, hosts: Pod) -> None:
    mesh, server = with_dns(client, hosts, "{ name: shop, allow: [] }")
    manual, moved, database = (f"192.0.2.{number}" for number in (20, 21, 22))
    names = {"manual.shop.svc.cluster.local": manual, "db-0.db.shop.svc.cluster.local": moved, "rds.example": database}
    for name, address in names.items():
        hosts.run("ip", "address", "add", f"{address}/24", "dev", "eth0")
        hosts.serve((address, DB), greet)
        server.names[name] = [address]
        look_up(client, CACHE, name)
    eventually(lambda: not is_greeted(client, manual))
    mesh.api.forbidden.add("pods")
    assert is_greeted(client, moved) and not is_greeted(client, database)


@scenario
def a_host_that_no_longer_resolves_counts_as_failing(client: Pod, hosts: Pod) -> None:
    _, server = with_dns(client, hosts)
    look_up(client, CACHE, "db.pay.example")
    # The other name has never resolved, and the application does without that.
    assert is_greeted(client, PAY) and reached(client, MAIL, "never.example") == {MAIL}
    del server.names["db.pay.example"]

    def has_counted() -> bool:
        for name in ("never.example", "db.pay.example"):
            look_up(client, CACHE, name)
        return bool(outcomes(client, "db.pay.example").get("unreachable"))

    eventually(has_counted)
    assert not outcomes(client, "never.example").get("failed")
