"""A second node, which a test on the first one can start and switch off. Its disk outlasts that.

It has a taint, because most tests look into their pods through the processes of the first node.
"""

import contextlib
import os
import subprocess
import sys
from pathlib import Path
from typing import Self

import images
import node
from control_plane import HOST, attempt, run, start, until
from node import SECOND

ADDRESS, ADDRESS6 = "192.0.2.2", "2001:db8::2"
PODS, PODS6 = "10.244.1.0/24", "fd00:244:0:1::/64"
TAINT = "second=true:NoSchedule"
#: Its /var/lib.
DISK = Path("/var/lib", SECOND)


def on_disk(path: Path) -> Path:
    """Where the first node sees a file of the second."""
    return DISK / path.relative_to("/var/lib")


class SecondNode:
    process: subprocess.Popen[bytes]

    def __enter__(self) -> Self:
        DISK.mkdir()
        names = [name for name in run("ctr -n k8s.io images list -q").split() if not name.startswith("sha256:") and name != images.REDIS]
        run(f"ctr -n k8s.io images export {DISK}/images.tar {' '.join(names)}")
        self.switch_on()
        run(f"kubectl taint node {SECOND} node.kubernetes.io/not-ready-")
        return self

    def __exit__(self, *_: object) -> None:
        self.switch_off()
        run(f"kubectl delete node {SECOND}")
        run(f"kubectl delete pods --all-namespaces --force --field-selector spec.nodeName={SECOND}")
        run(f"rm -r {DISK}")

    def switch_on(self) -> None:
        run("ip -batch -", f"""netns add {SECOND}
            link add {SECOND} up type veth peer name eth0 netns {SECOND}
            address add fe80::1/64 dev {SECOND}
            route add {ADDRESS} dev {SECOND}
            route add {ADDRESS6} dev {SECOND}
            route add {PODS} via {ADDRESS} dev {SECOND}
            route add {PODS6} via {ADDRESS6} dev {SECOND}\n""")
        unshare = f"nsenter --net=/run/netns/{SECOND} unshare --mount --pid --uts --ipc --fork --kill-child --mount-proc"
        self.process = start(SECOND, f"{unshare} {sys.executable} {__file__}", Path(os.environ["NODE_FOLDER"]))
        until("the second kubelet", lambda: attempt(f"kubectl get --raw /api/v1/nodes/{SECOND}/proxy/healthz")[0])
        run(f"kubectl wait --for condition=Ready node/{SECOND} --timeout 180s")

    def switch_off(self) -> None:
        """As by a loss of power: no process ends in good order, and no peer is told."""
        run(f"ip link delete {SECOND}")
        self.process.kill()
        self.process.wait()
        until("the end of its processes", lambda: not run(f"ip netns pids {SECOND}"))
        run(f"ip netns delete {SECOND}")


def boot() -> None:
    """Is process 1 of the second node."""
    run(f"mount --bind {DISK} /var/lib")
    # A kubelet deletes the logs of pods that it does not know.
    node.prepare_namespaces(SECOND, "/run", "/var/log/pods", "/var/log/containers")
    run("ip -batch -", f"""link set lo up
        link set eth0 up
        address add {ADDRESS}/24 dev eth0
        address add {ADDRESS6}/128 dev eth0 nodad
        route add default via {HOST}
        route add default via fe80::1 dev eth0\n""")
    is_new = not node.CNI_CONF.exists()
    if is_new:
        node.install_cni(Path(os.environ["NODE_PROGRAMS"]), PODS, PODS6)
    start(f"containerd-{SECOND}", "containerd -c containerd.toml")
    until("containerd", lambda: attempt("ctr version")[0])
    if is_new:
        run("ctr -n k8s.io images import /var/lib/images.tar")
        os.remove("/var/lib/images.tar")
    node.start_kubelet(SECOND, f"{ADDRESS},{ADDRESS6}", "west", f"--register-with-taints {TAINT}")
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()


if __name__ == "__main__":
    if os.getpid() != 1:
        sys.exit("a test starts this: `with SecondNode():`")
    boot()
