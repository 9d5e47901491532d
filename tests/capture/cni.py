"""Scenarios of the CNI plugin and its agent. The test stands in for the runtime; tests/kubernetes has a real one."""

import contextlib
import json
import os
import socket
import subprocess

from mesh import Scenario
from pods import BINARY, FOLDER, PATIENCE, PROXY_USER, Pod, as_user, eventually, run

SCENARIOS: dict[str, Scenario] = {}
RULES = "--inbound 15006 --outbound 15001 --except-port 9901"
CONF, BIN, LOG = FOLDER / "conf", FOLDER / "bin", FOLDER / "agent.log"
PLUGIN = BIN / "bellwether-cni"
LIST = CONF / "10-main.conflist"
MAIN = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "main", "mtu": 1400}]}
RESULT = {"cniVersion": "1.0.0", "ips": [{"address": "192.0.2.1/24"}]}


def scenario(function: Scenario) -> Scenario:
    SCENARIOS[function.__name__] = function
    return function


def start_agent(chained=True):
    folders = ["--conf-dir", CONF, "--bin-dir", BIN] if chained else []
    with LOG.open("w") as log:
        return subprocess.Popen([BINARY, "capture", "agent", "--netns-dir", "/run/netns", *folders], stderr=log)


def start_waiting(pod, address, rules=RULES):
    with pod.entered(), pod.log.open("w") as log:
        command = [*as_user(PROXY_USER), BINARY, "capture", "wait", "--rules", rules]
        waiting = subprocess.Popen(command, env=os.environ | {"BELLWETHER_POD_IP": address}, stderr=log)
    pod.has_logged("waits for its capture rules")
    return waiting


def prepare_node():
    CONF.mkdir()
    BIN.mkdir()
    (BIN / "main").touch()
    LIST.write_text(json.dumps(MAIN))


def is_chained():
    return [each["type"] for each in json.loads(LIST.read_text())["plugins"]] == ["main", PLUGIN.name]


def call(command, pod, rules=None, before=()):
    annotations = {"bellwether/capture-rules": rules} if rules else {}
    config = {"cniVersion": "1.0.0", "prevResult": RESULT, "runtimeConfig": {"io.kubernetes.cri.pod-annotations": annotations}}
    variables = os.environ | {"CNI_COMMAND": command, "CNI_NETNS": f"/run/netns/{pod}"}
    return json.loads(subprocess.check_output([*before, PLUGIN], input=json.dumps(config).encode(), env=variables) or "null")


@scenario
def a_pod_waits_until_the_agent_has_captured_it(client: Pod, server: Pod) -> None:
    stopped = start_waiting(client, client.v4)
    stopped.terminate()
    assert stopped.wait(PATIENCE) == 2
    waiting = [start_waiting(client, client.v4), start_waiting(server, server.v6)]
    assert [each.poll() for each in waiting] == [None, None]
    start_agent(chained=False)
    assert [each.wait(PATIENCE) for each in waiting] == [0, 0]
    assert "except port 9901" in client.capture("show")

    start_waiting(client, client.v4, "--inbound 1234")
    client.has_logged("never replaced")
    assert "1234" not in client.capture("show")


@scenario
def the_agent_adds_the_copies_of_dns_answers_to_a_captured_pod(client: Pod, server: Pod) -> None:
    client.capture(f"install {RULES}")
    for family in ("ip", "ip6"):
        client.run("nft", "delete", "table", family, "bellwether")
    assert "copy answers" not in client.capture("show")
    start_agent(chained=False)
    eventually(lambda: "copy answers" in client.capture("show"))
    server.capture("show", code=1)


@scenario
def the_agent_serves_only_the_user_of_the_proxy(pod: Pod, _: Pod) -> None:
    with pod.entered():
        visits = socket.create_server("\0bellwether-capture", family=socket.AF_UNIX)
    visits.settimeout(PATIENCE)
    start_agent(chained=False)
    for _visit in range(2):
        with visits.accept()[0] as agent, contextlib.suppress(ConnectionError):
            agent.sendall(RULES.encode())
            agent.shutdown(socket.SHUT_WR)
            agent.recv(100)
    pod.capture("show", code=1)


@scenario
def the_plugin_needs_nothing_of_its_node_and_fails_no_pod(pod: Pod, _: Pod) -> None:
    prepare_node()
    agent = start_agent()
    eventually(is_chained)
    agent.kill()
    bare = FOLDER / "bare"
    run("mount", "--mkdir", "--bind", str(BIN), f"{bare}{BIN}")
    run("mount", "--mkdir", "--rbind", "/run/netns", f"{bare}/run/netns")
    assert call("ADD", pod.name) == call("ADD", pod.name, "--nonsense") == call("ADD", "gone", RULES) == RESULT
    pod.capture("show", code=1)
    assert call("ADD", pod.name, RULES, ["chroot", bare]) == RESULT
    assert "redirect to port 15001" in pod.capture("show")
    run(BINARY, "capture", "show", code=1)
    assert [call(command, "gone") for command in ["DEL", "CHECK", "GC", "STATUS"]] == [None] * 4
    assert "1.1.0" in call("VERSION", "")["supportedVersions"]


@scenario
def the_list_names_the_plugin_only_while_it_can_run(pod: Pod, _: Pod) -> None:
    def is_left_out(reason):
        eventually(lambda: reason in LOG.read_text())
        return json.loads(LIST.read_text()) == MAIN

    prepare_node()
    LIST.chmod(0o640)
    (BIN / "main").unlink()
    agent = start_agent()
    assert is_left_out("check --bin-dir")
    (BIN / "main").touch()
    eventually(is_chained)

    (single := CONF / "00-first.conf").write_text('{"type": "main"}')
    assert is_left_out("no list of plugins") and single.read_text() == '{"type": "main"}'
    single.unlink()
    PLUGIN.write_text("damaged")
    eventually(is_chained)
    assert call("ADD", pod.name) == RESULT
    LIST.write_text(json.dumps(MAIN))
    eventually(is_chained)

    agent.terminate()
    assert agent.wait(PATIENCE) == 0 and json.loads(LIST.read_text()) == MAIN
    assert list(CONF.iterdir()) == [LIST] and LIST.stat().st_mode & 0o777 == 0o640
    run("mount", "--bind", "-o", "noexec", str(BIN), str(BIN))
    start_agent()
    assert is_left_out("cannot install and run")
