"""A TCPRoute in front of three PostgreSQL under Patroni. They run on the node itself, each at an address of its own."""

import collections
import contextlib
import itertools
import json
import shutil
import threading
from pathlib import Path

import psycopg2

from control_plane import get, run, start, until
from gateway_lab import Lab, gateway, manifest

MEMBERS = {"pg1": "192.0.2.11", "pg2": "192.0.2.12", "pg3": "192.0.2.13"}
HOME = Path("/var/lib/patroni")
LEADER_PORT, PLAIN_PORT = 5432, 5433
READ_ONLY = "ReadOnlySqlTransaction"


def start_member(name: str, address: str) -> None:
    account = {"username": "postgres", "password": "postgres"}
    (HOME / f"{name}.yaml").write_text(json.dumps({
        "scope": "orders", "name": name,
        "restapi": {"listen": f"{address}:8008", "connect_address": f"{address}:8008"},
        "etcd3": {"host": "127.0.0.1:2379"},
        "bootstrap": {"dcs": {"loop_wait": 2}, "initdb": ["no-sync", {"locale": "C"}]},
        "postgresql": {
            "listen": f"{address}:5432", "connect_address": f"{address}:5432",
            "data_dir": str(HOME / name), "pgpass": str(HOME / f"{name}.pgpass"),
            "bin_dir": str(max(Path("/usr/lib/postgresql").glob("*/bin"))),
            "authentication": {"superuser": account, "replication": account},
            "pg_hba": ["host all all 0.0.0.0/0 trust", "host replication all 0.0.0.0/0 trust"],
            "basebackup": [{"checkpoint": "fast"}, "no-sync"],
            "parameters": {"unix_socket_directories": "", "fsync": "off", "shared_buffers": "16MB"},
        },
    }))
    run(f"ip address add {address}/24 dev eth0")
    start(name, f"setpriv --reuid postgres --regid postgres --clear-groups env -C {HOME} HOME={HOME} patroni {name}.yaml")


def connect(address: str, port: int) -> psycopg2.extensions.connection:
    connection = psycopg2.connect(host=address, port=port, user="postgres", connect_timeout=30, sslmode="disable", gssencmode="disable")
    connection.autocommit = True
    return connection


def execute(connection: psycopg2.extensions.connection, statement: str) -> list[tuple]:
    with connection.cursor() as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else []


class Writer(threading.Thread):
    """Inserts rows, and counts the member that took each, or the error. It keeps its connection for ten of them."""

    def __init__(self, address: str, port: int) -> None:
        super().__init__(daemon=True)
        self.target = address, port
        self.results: collections.Counter[str] = collections.Counter()
        self.acknowledged: set[int] = set()
        self.stop = threading.Event()
        self.start()

    def run(self) -> None:
        numbers = itertools.count(self.target[1] * 1_000_000)
        while not self.stop.wait(0.02):
            try:
                with contextlib.closing(connect(*self.target)) as connection:
                    for number in itertools.islice(numbers, 10):
                        [(member,)] = execute(connection, f"insert into rows values ({number}) returning host(inet_server_addr())")
                        self.results[member] += 1
                        self.acknowledged.add(number)
                        self.stop.wait(0.02)
            except psycopg2.Error as error:
                self.results[type(error).__name__] += 1


def switchover(lab: Lab) -> None:
    if not shutil.which("patroni"):
        print("patroni is not installed: left out")
        return
    HOME.mkdir()
    shutil.chown(HOME, "postgres")
    for name, address in MEMBERS.items():
        start_member(name, address)
        until(name, lambda name=name, address=address: get(f"{address}:8008", "/primary" if name == "pg1" else "/replica")[0] == 200)

    # The control is the same route to a Service without the policy.
    ports = {"orders": LEADER_PORT, "plain": PLAIN_PORT}
    lab.apply(gateway("default/databases", *({"name": name, "protocol": "TCP", "port": port} for name, port in ports.items())))
    policy = {"targetRefs": [{"group": "", "kind": "Service", "name": "orders"}], "cluster": {"leader": "patroni"}}
    lab.apply(manifest("BellwetherPolicy", "default/orders", spec=policy))
    for name in ports:
        lab.apply(manifest("Service", f"default/{name}", spec={"ports": [{"port": 5432}]}))
        lab.endpoints(f"default/{name}", {"": 5432}, MEMBERS)
        spec = {"parentRefs": [{"name": "databases", "sectionName": name}], "rules": [{"backendRefs": [{"name": name, "port": 5432}]}]}
        lab.apply(manifest("TCPRoute", f"default/{name}", spec=spec))
    lab.has("BellwetherPolicy", "default/orders", "Accepted=True")
    address = lab.address("default/databases", LEADER_PORT)
    with contextlib.closing(connect(address, LEADER_PORT)) as connection:
        execute(connection, "create table rows (id bigint)")

    writer, control = Writer(address, LEADER_PORT), Writer(address, PLAIN_PORT)
    lab.soon("writes reach the primary", lambda: writer.results[MEMBERS["pg1"]] > 50)
    run(f"patronictl -c {HOME}/pg1.yaml switchover orders --force --candidate pg2")
    lab.soon("after a switchover they reach the new one", lambda: writer.results[MEMBERS["pg2"]] > 50)
    until("the former primary", lambda: get(f"{MEMBERS['pg1']}:8008", "/replica")[0] == 200)
    before = writer.results.total()
    until("further writes", lambda: writer.results.total() > before + 100)
    for each in [writer, control]:
        each.stop.set()
        each.join()
    print(f"        with the policy {dict(writer.results)}, without {dict(control.results)}")
    lab.check("no write reaches a replica", not writer.results[READ_ONLY])
    lab.check("without the policy some do", control.results[READ_ONLY])
    with contextlib.closing(connect(address, LEADER_PORT)) as connection:
        stored = {number for (number,) in execute(connection, "select id from rows")}
    lab.check("every acknowledged row is there", stored >= writer.acknowledged, writer.acknowledged - stored)
