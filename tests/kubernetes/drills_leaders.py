"""Services that know their leader. The control is a second Service of the same pods, without the policy."""

import contextlib
import re

import psycopg2

from control_plane import ROOT, until
from drills_lab import MeshLab, Running, outcome, pod, policy, reference, service
from drills_stores import SENTINEL, fail_over, redis, start_sentinels
from gateway_lab import manifest
from gateway_patroni import execute
from shop import PROGRAMS

PASSWORD = "only-for-web"
BIN = f"{PROGRAMS}/conda/bin"
SERVE = f"{BIN}/postgres -D /tmp/db -h '*' -c shared_buffers=8MB -c fsync=off -c log_statement=all; sleep 3600"
PRIMARY = f"""{BIN}/initdb --no-sync -A trust /tmp/db
    printf 'host replication all all trust\\nhost all all all scram-sha-256\\n' >>/tmp/db/pg_hba.conf; {SERVE}"""


def redis_leader(lab: MeshLab) -> None:
    """A client of one Service writes to the primary of Redis, before and after Sentinel's failover"""

    def writes(host: str) -> set[str]:
        return {redis(web, "set key value", host).partition(" ")[0] for _ in range(12)}

    web = lab.app("web")
    lab.namespace("data")
    leader = {"preset": "sentinel", "sentinel": {"name": "main", "service": "sentinel", "port": SENTINEL}}
    lab.add(
        *(service(f"data/{name}", "kv", {"port": 6379}) for name in ["kv", "any-kv"]),
        service("data/sentinel", "kv", {"port": SENTINEL}, clusterIP="None"),
        policy("data/kv", reference("kv"), cluster={"leader": leader}),
    )
    members = start_sentinels(lab, "data/kv")
    lab.has("BellwetherPolicy", "data/kv", "Accepted=True")
    lab.becomes("control: without the policy, replicas get writes", lambda: writes("any-kv.data"), {"OK", "READONLY"})
    lab.equal("with it, the primary gets all, from the first on", writes("kv.data"), {"OK"})
    new = fail_over(lab, *members)
    lab.equal("then the new one gets all", writes("kv.data"), {"OK"})
    redis(web, "set key later", "kv.data")
    lab.equal("and has them", redis(new, "get key"), "later")


def connect(caller: Running, host: str, user: str = "shop") -> psycopg2.extensions.connection:
    address = caller.resolve(host)
    with caller.network():
        connection = psycopg2.connect(
            host=address, user=user, password="its-own", dbname="postgres", connect_timeout=60, gssencmode="disable"
        )
    connection.autocommit = True
    return connection


def once(caller: Running, host: str, statement: str, user: str = "shop") -> str:
    """`ok`, or the kind of the error."""
    try:
        with contextlib.closing(connect(caller, host, user)) as connection:
            execute(connection, statement)
            return "ok"
    except psycopg2.Error as error:
        return type(error).__name__


def start_postgres(lab: MeshLab) -> tuple[Running, Running]:
    role = re.findall(r"```sql\n(.*?)```", (ROOT / "docs/postgres.md").read_text(), re.DOTALL)[0].replace("'secret'", f"'{PASSWORD}'")
    schema = role + "create role shop login password 'its-own'; create table orders (id int); grant all on orders to shop"
    first = pod("data/db-0", PRIMARY)
    probe = {"exec": {"command": ["test", "!", "-e", "/tmp/unready"]}, "periodSeconds": 2, "timeoutSeconds": 10}
    first["spec"]["containers"][0]["readinessProbe"] = probe
    [primary] = lab.start(first)
    until("the primary", lambda: once(primary, "127.0.0.1", schema, "app") == "ok")
    [replica] = lab.start(
        pod("data/db-1", f"until {BIN}/pg_basebackup -h {primary.address} -D /tmp/db -RN -c fast; do sleep 1; done; {SERVE}")
    )
    until("the replica", lambda: once(replica, "127.0.0.1", "table orders", "app") == "ok")
    return primary, replica


def postgres_leader(lab: MeshLab) -> None:
    """One session of PostgreSQL writes, reads from the replica and outlives a failover; only the named pods get the password"""
    web = lab.app("web")
    billing = lab.app("billing")
    lab.namespace("data")
    leader = {"preset": "postgres", "user": "bellwether", "password_secret": {"name": "login", "key": "password"}}
    lab.add(
        *(service(f"data/{name}", "db", {"port": 5432}) for name in ["db", "any-db"]),
        manifest("Secret", "data/login", stringData={"password": PASSWORD}),
        policy(
            "data/db", reference("db"), cluster={"leader": leader}, postgres={"consistency": "read_your_writes"}, secrets_for=["shop/web"]
        ),
    )
    primary, replica = start_postgres(lab)
    lab.has("BellwetherPolicy", "data/db", "Accepted=True")
    write = "delete from orders"
    lab.becomes(
        "control: without the policy, the replica gets writes",
        lambda: {once(billing, "any-db.data", write) for _ in range(8)},
        {"ok", "ReadOnlySqlTransaction"},
    )
    lab.equal("with it, the primary gets all, from the first on", {once(web, "db.data", write) for _ in range(8)}, {"ok"})

    lab.equal("a pod that the policy does not name is refused", once(billing, "db.data", write), "OperationalError")
    holders = [each.name for each in [web, billing, primary, replica] if each.sidecar_has(PASSWORD)]
    lab.equal("only the named pod has the password", holders, [web.name])
    lab.check("and its admin API does not show it", PASSWORD not in web.execute("bellwether config show", "bellwether"))

    session = lab.undo.enter_context(contextlib.closing(connect(web, "db.data")))

    def write_and_count() -> int:
        execute(session, "insert into orders values (1)")
        return execute(session, "select count(*) from orders")[0][0]

    lab.equal("a session reads its writes", [write_and_count() for _ in range(30)], list(range(1, 31)))
    lab.becomes("the replica answers reads", lambda: execute(session, "select max(id) from orders") and "max(id)" in replica.log())
    lab.delete("Secret", "data/login")
    lab.soon("an Event names the Secret", lambda: any(event["reason"] == "SecretDeleted" for event in lab.items("Event", "data")))
    lab.equal("the session goes on, and new ones begin", [execute(session, "select 1"), once(web, "db.data", "select 1")], [[(1,)], "ok"])
    lab.apply(manifest("Secret", "data/login", stringData={"password": PASSWORD}))
    primary.execute(f"{BIN}/pg_ctl -D /tmp/db stop -m immediate")
    replica.execute(f"{BIN}/pg_ctl -D /tmp/db promote")
    lab.equal("after a failover, the same session writes to the new primary", outcome(write_and_count), 31)
    lab.patch("BellwetherPolicy", "data/db", {"spec": {"secrets_for": ["shop/billing"]}})
    lab.becomes("a pod that is named later gets in", lambda: once(billing, "db.data", write), "ok")
    lab.becomes("one that is no longer named loses the password", lambda: not web.sidecar_has(PASSWORD))
