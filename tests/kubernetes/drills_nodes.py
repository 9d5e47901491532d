"""Other clusters than the simplest: Pod Security with the CNI plugin, two nodes, other name servers and addresses."""

import json
import os
import signal
import subprocess
from pathlib import Path

from control_plane import HOST, Json, attempt, get, run, until
from drills_lab import RELEASE, RESET, UNMESHED, MeshLab, outcome, pod
from gateway_lab import SYSTEM, name_of
from node import CNI_BIN, CNI_CONF, NAME, SECOND
from second_node import TAINT, SecondNode, on_disk
from shop import is_ready, process, statuses

PLUGIN = "bellwether-cni"
LIST = CNI_CONF / "10.conflist"
ECHO = Path(__file__).with_name("echo.py").read_text()


def restricted(name: str, labels: Json | None = None, **spec: object) -> Json:
    item = pod(f"locked/{name}", labels=labels, volumes=[], **spec)
    item["spec"]["securityContext"] |= {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    item["spec"]["containers"][0] |= {
        "command": ["python3", "-c", ECHO, "serve"],
        "volumeMounts": [],
        "readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    return item


def lock(lab: MeshLab) -> None:
    lab.namespace("locked")
    run("kubectl label --overwrite namespace locked pod-security.kubernetes.io/enforce=restricted")


def enable_cni(lab: MeshLab) -> None:
    lab.undo.callback(lab.upgrade, "--set mesh.cni.enabled=false")
    lab.upgrade(f"--set mesh.cni.enabled=true,mesh.cni.confDir={CNI_CONF},mesh.cni.binDir={CNI_BIN}")


def agents(lab: MeshLab) -> list[Json]:
    return lab.items("Pod", "kube-system", f"app.kubernetes.io/name={PLUGIN}")


def set_agents(lab: MeshLab, wanted: bool) -> None:
    change = {"spec": {"template": {"spec": {"nodeSelector": {"nowhere": None if wanted else "true"}}}}}
    lab.api.call("PATCH", f"/apis/apps/v1/namespaces/kube-system/daemonsets/{RELEASE}-cni", change)


def capture_log(name: str) -> str:
    return attempt(f"kubectl -n locked logs {name} -c bellwether-capture")[1]


def check_held(lab: MeshLab, name: str, when: str, **spec: object) -> None:
    lab.soon(f"{when}, a meshed pod waits and says why", lambda: "mesh.cni" in capture_log(name))
    lab.add(restricted(f"beside-{name}", UNMESHED, **spec))
    lab.soon("a pod outside the mesh starts", lambda: is_ready(lab.get("Pod", f"locked/beside-{name}")))
    running = [inside for inside, each in statuses(lab.get("Pod", f"locked/{name}")).items() if "running" in each["state"]]
    lab.equal("and nothing else of the meshed one has", running, ["bellwether-capture"])


def check_meshed(lab: MeshLab, name: str, claim: str) -> None:
    callers = [lab.app("web"), lab.app("legacy")]

    def seen() -> list[str]:
        item = lab.get("Pod", f"locked/{name}")
        return [each.seen_as(item["status"]["podIP"], port=8080) for each in callers if is_ready(item)]

    lab.becomes(claim, seen, ["shop/web", RESET])


def cni(lab: MeshLab) -> None:
    """Pod Security `restricted`: with the plugin alone, without plugin and agent, after damage, and after removal"""
    original = LIST.read_text()
    lock(lab)
    lab.soon("control: without the plugin, a meshed pod is refused", lambda: "NET_ADMIN" in (said := lab.admit(restricted("trial")))[1] and not said[0])
    enable_cni(lab)
    lab.soon("the plugin joins the chain", lambda: PLUGIN in LIST.read_text())
    run("kubectl label namespace locked bellwether/mesh-")
    label = ["kubectl", "label", "namespace", "locked", "bellwether/mesh=true"]
    lab.equal("the label gets no warning", subprocess.run(label, capture_output=True, text=True, check=True).stderr, "")

    agent = process(until("the agent", lambda: list(filter(is_ready, agents(lab))))[0], "agent")
    os.kill(agent, signal.SIGSTOP)
    try:
        excepted = restricted("excepted")
        excepted["metadata"]["annotations"] = {"bellwether/except-ports": "9090, 8080"}
        first, *plain = lab.start(restricted("first"), excepted, restricted("outside", UNMESHED))
    finally:
        os.kill(agent, signal.SIGCONT)
    check_meshed(lab, "first", "while the agent hangs, the plugin makes a restricted pod strict")
    lab.equal("it calls in mutual TLS", first.seen_as("orders.shop"), "locked/default")
    lab.equal("it sees its caller's address", lab.app("web").greeting(first.address, 9090), lab.app("web").address)
    seen = [lab.app("legacy").seen_as(each.address, port=8080) for each in plain]
    lab.equal("an excepted port and a pod outside the mesh are not captured", seen, ["plain"] * 2)

    LIST.write_text(original)
    (CNI_BIN / PLUGIN).unlink()
    lab.start(restricted("second"), restricted("other", UNMESHED))
    check_meshed(lab, "second", "pods start after the list is rewritten and the plugin deleted")
    lab.soon("both are repaired", lambda: PLUGIN in LIST.read_text() and (CNI_BIN / PLUGIN).exists())

    set_agents(lab, False)
    until("the end of the agent", lambda: not agents(lab))
    lab.add(restricted("early", restartPolicy="Never"))
    check_held(lab, "early", "before the agent is there")
    check_meshed(lab, "first", "a running pod stays strict")
    set_agents(lab, True)
    check_meshed(lab, "early", "with the agent the waiting one starts, although it may never restart")

    lab.soon("the plugin is back", lambda: PLUGIN in LIST.read_text())
    lab.upgrade("--set mesh.cni.enabled=false")
    lab.becomes("switched off, it leaves the list as it was", lambda: json.loads(LIST.read_text()), json.loads(original))
    lab.equal("and new pods capture themselves", lab.start(pod("shop/own"))[0].seen_as("orders"), "shop/default")


def node_restart(lab: MeshLab) -> None:
    """A node joins with a meshed pod waiting for it, and loses its power with and without the plugin in its list"""
    lock(lab)
    enable_cni(lab)
    lab.add(restricted("far", nodeName=SECOND))
    listed = on_disk(LIST)
    with SecondNode() as second:
        check_meshed(lab, "far", "on a new node, a restricted pod is strict")
        until("the plugin", lambda: PLUGIN in listed.read_text())

        second.switch_off()
        set_agents(lab, False)
        run(f"kubectl -n kube-system delete pods --force --field-selector spec.nodeName={SECOND}")
        second.switch_on()
        until("the restart", lambda: statuses(lab.get("Pod", "locked/far"))["app"]["restartCount"])
        check_meshed(lab, "far", "after a restart the plugin captures it without the agent")

        second.switch_off()
        rewritten = json.loads(listed.read_text())
        del rewritten["plugins"][1]
        listed.write_text(json.dumps(rewritten))
        second.switch_on()
        check_held(lab, "far", "after a restart that has lost the plugin", nodeName=SECOND)
        set_agents(lab, True)
        check_meshed(lab, "far", "with the agent it starts, and is strict")


def spread(lab: MeshLab) -> None:
    """After each rollout the two controllers have a node each"""

    def nodes() -> list[str]:
        run(f"kubectl -n {SYSTEM} rollout restart deployment/{RELEASE}")
        run(f"kubectl -n {SYSTEM} rollout status deployment/{RELEASE}")
        until("the end of former controllers", lambda: len(lab.items("Pod", SYSTEM)) == 2)
        return sorted(item["spec"]["nodeName"] for item in lab.items("Pod", SYSTEM))

    with SecondNode():
        run(f"kubectl taint node {SECOND} {TAINT}-")
        lab.equal("five rollouts use both nodes", [nodes() for _ in range(5)], [[NAME, SECOND]] * 5)
        run(f"kubectl cordon {SECOND}")
        lab.equal("with one node left, both run there", nodes(), [NAME, NAME])


def own_dns(lab: MeshLab) -> None:
    """Pods whose name servers do not know the controller"""
    pods = [pod("shop/of-node", dnsPolicy="Default"), pod("shop/of-own", dnsPolicy="None", dnsConfig={"nameservers": [HOST]})]
    for each in lab.start(*pods):
        lab.equal(f"{name_of(each.item)} gets its identity", each.seen_as("orders"), "shop/default")
        lookup = f"python3 -c \"import socket; socket.gethostbyname('{RELEASE}.{SYSTEM}.svc')\""
        lab.check("control: it cannot find that name", "gaierror" in outcome(lambda each=each, lookup=lookup: each.execute(lookup)))


def probe_source(lab: MeshLab) -> None:
    """The kubelet's probes come from an address that neither the pod nor the Node names"""
    item = pod("shop/probed")
    item["spec"]["containers"][0]["readinessProbe"] = {"httpGet": {"path": "/healthz", "port": 8080}, "periodSeconds": 2, "timeoutSeconds": 5}
    [probed] = lab.start(item)
    run("ip address replace 192.0.2.78/24 dev eth0")
    direct = f"curl -sf --interface 192.0.2.78 http://{probed.address}:8080/healthz"
    lab.check("control: while the kubelet does not use it, that address is refused", not attempt(direct)[0])
    run(f"ip route replace {run(f'ip route show {probed.address}').strip()} src 192.0.2.78")
    lab.soon("then probes pass", lambda: attempt(direct)[0])
    lab.equal("but no other path", get(f"{probed.address}:8080")[0], 403)
    lab.check("the pod is ready", is_ready(lab.get("Pod", "shop/probed")))
