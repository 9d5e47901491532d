#!/usr/bin/env python3
"""Runs a command, or a shell, on a Kubernetes node with a real kubelet, containerd, kube-proxy and CoreDNS. See README.md.

The node has its own network, mounts, processes and cgroup, and no route that leads out. Everything ends with the command.
"""

import argparse
import contextlib
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import images
import programs
from control_plane import GATES, HOST, ROOT, SERVER, ControlPlane, Json, attempt, has_feature_gates, run, start, until

NAME, ZONE = "node1", "east"
HOST6 = "2001:db8::1"
PODS, PODS6 = "10.244.0.0/24", "fd00:244::/64"
SECOND = "node2"
#: Each node has its own.
CNI_CONF, CNI_BIN = Path("/var/lib/cni/net.d"), Path("/var/lib/cni/bin")
#: The kubelet insists on these settings of the whole machine, so it gets copies.
KERNEL = {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
          "kernel/keys/root_maxkeys": 1000000, "kernel/keys/root_maxbytes": 25000000}


def prepare_namespaces(name: str, *empty_folders: str) -> None:
    run("mount --make-rprivate /")
    run(f"hostname {name}")
    # The chart's defaults must not reach the CNI files of this machine.
    for folder in [*empty_folders, *filter(os.path.isdir, ["/etc/cni", "/opt/cni"])]:
        run(f"mount -t tmpfs tmpfs {folder}")
    run("umount -l /sys")
    run("mount -t sysfs sysfs /sys")
    run("mount -t cgroup2 cgroup2 /sys/fs/cgroup")
    for setting, value in KERNEL.items():
        copy = Path("/run", Path(setting).name)
        copy.write_text(f"{value}\n")
        run(f"mount --bind {copy} /proc/sys/{setting}")
    run("mount --make-rshared /")
    for setting, value in [("ipv4/ip_forward", 1), ("ipv6/conf/all/forwarding", 1), ("ipv6/conf/default/accept_dad", 0)]:
        Path("/proc/sys/net", setting).write_text(str(value))


def prepare_network() -> None:
    run("ip -batch -", f"""link set lo up
        link add eth0 up type veth peer name nowhere
        link set nowhere up
        address add {HOST}/24 dev eth0
        address add {HOST6}/64 dev eth0
        route add default via 192.0.2.254
        route add default via 2001:db8::fe\n""")


def write_credentials(folder: Path) -> None:
    names = f"IP:{HOST},IP:10.96.0.1,DNS:kubernetes.default.svc"
    # rustls does not take the certificate of an authority as a server's.
    run(f"""openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName={names}
        -addext basicConstraints=critical,CA:FALSE -keyout api.key -out api.crt""")
    # Only a node may ask for the certificates of its pods.
    nodes = [(f"{name}.conf", f"system:node:{name}", "system:nodes") for name in [NAME, SECOND]]
    for file, user, group in [("kubeconfig", "admin", "system:masters"), *nodes]:
        token = secrets.token_hex()
        with open("tokens.csv", "a") as tokens:
            tokens.write(f"{token},{user},{user},{group}\n")
        write(file, {
            "apiVersion": "v1", "kind": "Config", "current-context": "lab",
            "clusters": [{"name": "lab", "cluster": {"server": SERVER, "certificate-authority": str(folder / "api.crt")}}],
            "users": [{"name": "lab", "user": {"token": token}}],
            "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "lab"}}],
        })


def write(file: str, content: Json) -> None:
    Path(file).write_text(json.dumps(content, indent=1))


def install_cni(installed: Path, *subnets: str) -> None:
    CNI_CONF.mkdir(parents=True)
    CNI_BIN.mkdir()
    for plugin in installed.glob("debian/usr/lib/cni/*"):
        (CNI_BIN / plugin.name).symlink_to(plugin)
    addresses = {
        "type": "host-local",
        "ranges": [[{"subnet": subnet}] for subnet in subnets],
        "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
    }
    write(f"{CNI_CONF}/10.conflist", {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]})


def write_settings(folder: Path) -> None:
    Path("containerd.toml").write_text(f"""version = 2
[plugins."io.containerd.internal.v1.opt"]
path = "/var/lib/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{images.PAUSE}"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{CNI_BIN}", conf_dir = "{CNI_CONF}" }}
""")
    write("audit.yaml", {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["ResponseStarted", "ResponseComplete"],
                         "rules": [{"level": "Metadata", "userGroups": ["system:serviceaccounts"]}]})
    Path("resolv.conf").touch()
    write("kubelet.yaml", {
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}}, "authorization": {"mode": "AlwaysAllow"},
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock", "volumePluginDir": "/var/lib/volume-plugins",
        "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "protectKernelDefaults": True, "failSwapOn": False, "oomScoreAdj": 0,
        "evictionHard": {"memory.available": "0%"}, "imageGCHighThresholdPercent": 100, "localStorageCapacityIsolation": False,
        "clusterDNS": [HOST], "clusterDomain": "cluster.local", "resolvConf": str(folder / "resolv.conf"), "syncFrequency": "10s",
    })
    Path("Corefile").write_text(f""". {{
    bind {HOST}
    kubernetes cluster.local {{
        kubeconfig kubeconfig lab
        ttl 1
    }}
    hosts /dev/null {{
        198.51.100.7 db.staging.example
        198.51.100.8 db.production.example
        fallthrough
    }}
}}
""")


def start_kubelet(name: str, addresses: str, zone: str, options: str = "") -> None:
    """With kube-proxy."""
    suffix = "" if name == NAME else f"-{name}"
    # KubeletInUserNamespace adds no API: it lets the kubelet run without the rights of the whole machine.
    gates = "KubeletInUserNamespace=true" + (f",{GATES}" if has_feature_gates() else "")
    start(f"kubelet{suffix}", f"""kubelet --config kubelet.yaml --kubeconfig {name}.conf --node-ip {addresses}
        --node-labels topology.kubernetes.io/zone={zone} --feature-gates {gates} {options}""")
    start(f"kube-proxy{suffix}", """kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.244.0.0/16,fd00:244::/48 --oom-score-adj 0
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0""")


def start_node(folder: Path, installed: Path, binary: Path) -> None:
    prepare_namespaces(NAME, "/run", "/var/lib", "/var/log")
    prepare_network()
    write_credentials(folder)
    write_settings(folder)
    install_cni(installed, PODS, PODS6)
    start("etcd", "etcd --data-dir /var/lib/etcd")
    start("containerd", "containerd -c containerd.toml")
    api = ControlPlane()
    api.start_server()
    # Small slices, so that three pods need several.
    start("controllers", """kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 --root-ca-file api.crt
        --max-endpoints-per-slice 2 --controllers deployment,replicaset,statefulset,daemonset,job,cronjob,endpoint,endpointslice,resourcequota
        --controllers serviceaccount,root-ca-cert-publisher,garbagecollector,namespace,validatingadmissionpolicy-status-controller""")
    start("scheduler", "kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0")
    start_kubelet(NAME, f"{HOST},{HOST6}", ZONE)
    start("coredns", "coredns")
    images.load_stand_ins(installed)
    images.load_bellwether(binary)
    if (controller := folder / "bin/bellwether-gateway").exists():
        images.load_bellwether(binary, images.GATEWAY, controller)
    until("the kubelet", lambda: attempt(f"kubectl wait --for condition=Ready node/{NAME}")[0])
    run(f"kubectl taint node {NAME} node.kubernetes.io/not-ready-")
    until("the controllers", lambda: api.call("GET", "/api/v1/namespaces/default/serviceaccounts/default"))


def inside(options: argparse.Namespace) -> int:
    """Is process 1, and so has to collect orphans."""
    folder, began = Path(os.environ["NODE_FOLDER"]), time.monotonic()
    with contextlib.chdir(folder):
        start_node(folder, options.programs, options.binary)
    print(f"the node is ready after {time.monotonic() - began:.0f} s; its logs are in {folder}", file=sys.stderr, flush=True)
    command = subprocess.Popen(options.command or ["bash", "--norc"])
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    while True:
        child, status = os.wait()
        if child == command.pid:
            return os.waitstatus_to_exitcode(status)


def outside(options: argparse.Namespace) -> int:
    if os.geteuid() != 0:
        sys.exit("the node needs root")
    for option, file in [("--binary", options.binary), ("--controller", options.controller)]:
        if file and not file.is_file():
            sys.exit(f"{file} does not exist; build it, or name another with {option}")
    programs.install(options.programs)
    folder = Path(tempfile.mkdtemp(prefix="bellwether-node-"))
    group = Path(run("findmnt -nt cgroup2 -o TARGET").splitlines()[0], folder.name)
    # A copy, because a build may replace the file.
    (folder / "bin").mkdir()
    binary = shutil.copy(options.binary, folder / "bin/bellwether")
    if options.controller:
        shutil.copy(options.controller, folder / "bin/bellwether-gateway")
    variables = {
        "PATH": f"{folder}/bin:{programs.search_path(options.programs)}:{os.environ['PATH']}:/usr/sbin:/sbin",
        "HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig"), "TERM": os.environ.get("TERM", "dumb"), "PS1": f"{NAME}# ",
        "NODE_FOLDER": str(folder), "NODE_PROGRAMS": str(options.programs), "PYTHONDONTWRITEBYTECODE": "1",
        "GATEWAY_API_DATA": os.environ.get("GATEWAY_API_DATA", ""), "NODE_FEATURE_GATES": options.feature_gates,
    }
    unshare = "unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc"
    again = [sys.executable, __file__, "--inside", "--binary", binary, "--programs", options.programs, "--", *options.command]
    group.mkdir()
    node = subprocess.Popen(["sh", "-c", f'echo $$ >"$0" && exec {unshare} "$@"', group / "cgroup.procs", *again], env=variables)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for number in [signal.SIGTERM, signal.SIGHUP]:
        signal.signal(number, lambda *_: node.kill())
    code = node.wait()
    until("the end of the node", lambda: "populated 0" in (group / "cgroup.events").read_text())
    for each, _, _ in os.walk(group, topdown=False):
        os.rmdir(each)
    shutil.rmtree(folder if code == 0 else folder / "bin")
    if code:
        print(f"the logs are in {folder}", file=sys.stderr)
    return code


def main() -> int:
    def absolute(path: str) -> Path:
        return Path(path).resolve()

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=absolute, default=ROOT / "target/debug/bellwether", help="becomes the image bellwether:0.6.0")
    parser.add_argument("--controller", type=absolute, help="becomes, with --binary, the image bellwether-gateway:0.6.0")
    parser.add_argument("--feature-gates", choices=["on", "off"], default="on", help="of admission policies and pod certificates")
    parser.add_argument("--programs", type=absolute, default=ROOT / "target/kubernetes", help="where programs are, or get, installed")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("command", nargs=argparse.REMAINDER)
    options = parser.parse_args()
    if options.command[:1] == ["--"]:
        del options.command[0]
    return inside(options) if options.inside else outside(options)


if __name__ == "__main__":
    sys.exit(main())
