"""Two nodes in different zones."""

import collections

from control_plane import run, until
from drills_lab import MeshLab, pod, policy, reference, service
from node import NAME, SECOND
from second_node import TAINT, SecondNode
from shop import is_ready

ZONE = "topology.kubernetes.io/zone"
CALLS = 100


def zones(lab: MeshLab) -> None:
    """Calls stay in the caller's zone, leave it while it fails, and leave it when a policy drains it"""
    with SecondNode():
        run(f"kubectl taint node {SECOND} {TAINT}-")
        run(f"kubectl label node {NAME} {ZONE}=east")
        lab.undo.callback(run, f"kubectl label node {NAME} {ZONE}-")
        run(f"kubectl label node {SECOND} {ZONE}=west")
        lab.add(service("shop/zoned", "zoned"), pod("shop/zoned-1", nodeName=SECOND))
        near, caller = lab.start(pod("shop/zoned-0", nodeName=NAME), pod("shop/eastern", nodeName=NAME))
        until("the pod in the other zone", lambda: is_ready(lab.get("Pod", "shop/zoned-1")), lab.options.patience)

        def responders(path: str = "/") -> collections.Counter[str]:
            return collections.Counter(caller.request("zoned", path, method="POST").echo.get("backend") for _ in range(CALLS))

        def crossing(path: str) -> float:
            responders(path)
            rows = [row for row in lab.edges()["traffic"]["calls"] if row["to"] == "shop/zoned"]
            return max((min(row["cross_zone_requests"] or 0, row["cross_zone_bytes"] or 0) for row in rows), default=0)

        def set_policy(**cluster: object) -> None:
            lab.add(policy("shop/zoned", reference("zoned"), cluster=cluster))

        set_policy(load_balancing={"zone_aware": False})
        lab.becomes("control: without the preference, the other zone gets its share", lambda: responders()["zoned-1"] >= 30)
        lab.delete("BellwetherPolicy", "shop/zoned")
        lab.becomes("by default, nearly all calls stay in the caller's zone", lambda: responders()[near.name] >= 95)

        flaky = f"/flaky-at/{near.name}"
        lab.becomes("while that zone fails every third call, most calls leave it", lambda: responders(flaky)["zoned-1"] >= 50)
        lab.becomes("the graph shows that requests and bytes cross zones", lambda: crossing(flaky) >= 0.4)
        lab.becomes("after the fault, the calls return", lambda: responders()[near.name] >= 95)

        set_policy(drain_zones="east")
        lab.becomes("a policy drains the zone", responders, {"zoned-1": CALLS})
        set_policy(drain_zones=["east", "west"])
        lab.becomes("a drain of all zones is not applied", lambda: responders()[near.name] >= 95)
