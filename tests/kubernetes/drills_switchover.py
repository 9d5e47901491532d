"""What the callers of one Service share: the highest epoch, and a pause."""

import contextlib
import select
import threading
from concurrent.futures import ThreadPoolExecutor

from control_plane import Json, attempt, run, until
from drills_lab import MeshLab, Running, pod, policy, reference, service
from drills_leaders import BIN, PASSWORD, connect, once, start_postgres
from gateway_lab import manifest
from gateway_patroni import execute
from shop import is_ready

LEADER = "bellwether-gateway leader -n data db"
WRITE = "insert into orders values (1)"


def database(lab: MeshLab, hold: str) -> tuple[Running, Running]:
    """Behind the Service `db`, and behind `any-db`, which has no policy."""
    lab.namespace("data")
    until("the end of former members", lambda: not lab.items("Pod", "data"))
    leader = {"preset": "postgres", "user": "bellwether", "password_secret": {"name": "login", "key": "password"}, "hold": hold}
    lab.add(
        *(service(f"data/{name}", "db", {"port": 5432}) for name in ["db", "any-db"]),
        manifest("Secret", "data/login", stringData={"password": PASSWORD}),
        policy("data/db", reference("db"), cluster={"leader": leader}, postgres={"consistency": "leader"}, secrets_for=["data/*"]),
    )
    return start_postgres(lab)


def callers(lab: MeshLab, *names: str) -> list[Running]:
    return lab.start(*(pod(f"data/{name}", "sleep 3600") for name in names))


def records(lab: MeshLab) -> list[Json]:
    return lab.get("BellwetherPolicy", "data/db")["status"].get("leaders", [])


def shows(lab: MeshLab, claim: str, leader: str, timeline: int, confirmed: bool = True) -> None:
    expected = [(leader, f"timeline;{timeline}", confirmed)]
    lab.becomes(claim, lambda: [(each["pod"], each["epoch"], each["confirmed"]) for each in records(lab)], expected)


def shared_epoch(lab: MeshLab) -> None:
    """New callers inherit the highest epoch; a wrong one stops no write; a primary that is not ready stays"""
    old, new = database(lab, "5s")
    # A sidecar follows a Service from its first call.
    first, second, third, fourth = callers(lab, "first", "second", "third", "fourth")
    lab.becomes("a caller writes", lambda: once(first, "db.data", WRITE), "ok")
    shows(lab, "the status shows the leader", "db-0", 1)
    lab.check("and so does `kubectl get`", "db-0" in run("kubectl -n data get bellwetherpolicy db"))

    wrong = records(lab)[0] | {"pod": "db-1", "address": new.address, "epoch": "timeline;99"}
    lab.patch("BellwetherPolicy", "data/db", {"status": {"leaders": [wrong]}}, "/status")
    until("the wrong epoch to spread", lambda: all(each.sidecar_has("'timeline;99'") for each in [first, second]))
    lab.equal("a wrong epoch stops neither an old caller nor a new one", {once(each, "db.data", WRITE) for each in [first, second]}, {"ok"})
    shows(lab, "and they correct it", "db-0", 1)

    with contextlib.closing(connect(first, "db.data")) as session:
        old.execute("touch /tmp/unready")
        until("the primary not to be ready", lambda: not is_ready(lab.get("Pod", "data/db-0")))
        lab.becomes(
            "control: without the policy, an unready primary is not called",
            lambda: {once(first, "any-db.data", WRITE) for _ in range(8)},
            {"ReadOnlySqlTransaction"},
        )
        lab.equal("with it, an open session goes on", execute(session, WRITE + " returning id"), [(1,)])
        lab.equal("and a new caller finds it", once(third, "db.data", WRITE), "ok")
        old.execute("rm /tmp/unready")
        lab.ready("data/db-0")

    new.execute(f"{BIN}/pg_ctl -D /tmp/db promote")
    shows(lab, "the status follows a failover", "db-1", 2)
    new.execute(f"{BIN}/pg_ctl -D /tmp/db stop -m fast")
    shows(lab, "and keeps a leader that is down", "db-1", 2, False)
    lab.equal("control: the former primary takes writes", once(fourth, old.address, WRITE), "ok")
    lab.equal("a new caller sends it none", once(fourth, "db.data", WRITE), "OperationalError")
    run(f"{LEADER} accept-epoch")
    lab.equal("after `accept-epoch`, all do", {once(each, "db.data", WRITE) for each in [first, second, third, fourth]}, {"ok"})
    shows(lab, "and the status goes back", "db-0", 1)


def switchover(lab: MeshLab) -> None:
    """One command pauses all callers of PostgreSQL, also those that begin meanwhile, and no transaction fails"""
    old, new = database(lab, "2m")
    first, second, late = callers(lab, "first", "second", "late")
    lab.becomes("two callers write", lambda: {once(each, "db.data", "delete from orders") for each in [first, second]}, {"ok"})
    session = lab.undo.enter_context(contextlib.closing(connect(first, "db.data")))

    execute(session, "begin; table orders")
    succeeded, output = attempt(f"{LEADER} pause --max 5s")
    lab.check("an open transaction fails the pause, which names its pod", not succeeded and "data/first" in output, output)
    execute(session, "commit")
    run(f"{LEADER} pause --max 5s")
    lab.equal("a pause ends by itself", once(second, "db.data", "delete from orders"), "ok")

    def rows(member: Running) -> int:
        with contextlib.closing(connect(member, "127.0.0.1", "app")) as direct:
            return execute(direct, "select count(*) from orders")[0][0]

    def write(caller: Running) -> int:
        count = 0
        with contextlib.closing(connect(caller, "db.data")) as own:
            while not stop.is_set():
                for statement in ["begin", WRITE, "notify orders", "select pg_sleep(0.05)", "commit"]:
                    execute(own, statement)
                count += 1
        return count

    def notifications() -> int:
        while select.select([session], [], [], 0)[0]:
            session.poll()
        return len(session.notifies)

    execute(session, "listen orders")
    stop = threading.Event()
    pool = lab.undo.enter_context(ThreadPoolExecutor())
    lab.undo.callback(stop.set)
    writers = [pool.submit(write, each) for each in [first, first, second, second]]
    until("some rows", lambda: rows(old) > 20)
    lab.equal("one command pauses both", run(f"{LEADER} pause --max 2m"), "data/db: 2 callers paused, for 120s at most.\n")
    before = rows(old)
    writers.append(pool.submit(write, late))
    until("a third caller", lambda: run(LEADER).count("db-0") == 3)
    lab.equal("nothing is written, also by a caller that begins now", rows(old), before)
    direct = lab.undo.enter_context(contextlib.closing(connect(first, old.address)))
    old.execute(f"{BIN}/pg_ctl -D /tmp/db stop -m fast")
    new.execute(f"{BIN}/pg_ctl -D /tmp/db promote")
    lab.equal("one command resumes all", run(f"{LEADER} resume"), "data/db: 3 callers resumed.\n")
    lab.check("control: a direct session has ended", pool.submit(execute, direct, "select 1").exception())
    until("more rows", lambda: rows(new) > before + 50)
    stop.set()
    written = [writer.result() for writer in writers]
    lab.check(f"none of {sum(written)} transactions fails or is lost", all(written) and sum(written) == rows(new), written)
    lab.becomes("a listener has every notification", notifications, sum(written))
    shows(lab, "the status shows the new leader", "db-1", 2)
