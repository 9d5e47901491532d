"""Namespaces of the kernel, in which a bench may do to a network what it likes: nobody else has it, and it ends with its
last process."""

import ctypes
import os
import pathlib
import socket
import subprocess
import time

from process import Process

#: Nobody has this hardware address. Packets that are sent to it leave and vanish without a word, which needs neither a
#: packet filter nor a queueing discipline; many kernels in containers lack both.
NOWHERE = "02:00:00:00:00:99"


def isolation():
    """The command that gives a lab its namespaces, or None where the machine does not let it."""
    command = ["unshare", "--fork", "--pid", "--kill-child", "--net", "--mount", "--mount-proc"]
    if os.geteuid() != 0:
        command.insert(1, "--map-root-user")
    probe = "ip link set lo up && ip link add near1 type veth peer name far1 && unshare --net true && mount --bind /dev/null /etc/resolv.conf"
    try:
        done = subprocess.run([*command, "sh", "-c", probe], capture_output=True, timeout=10, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return command if done.returncode == 0 else None


class Namespace:
    """A further network namespace, held by a process that sleeps in it."""

    def __init__(self, log):
        self.holder = Process(["unshare", "--net", "sleep", "infinity"], log)
        own, theirs = pathlib.Path("/proc/self/ns/net"), pathlib.Path(f"/proc/{self.holder.pid}/ns/net")
        until = time.monotonic() + 5
        while os.readlink(own) == os.readlink(theirs):
            if time.monotonic() > until:
                raise RuntimeError(f"no network namespace: {self.holder.said()}")
            time.sleep(0.01)
        self.pid = self.holder.pid
        #: What stands before a command that is to run there.
        self.inside = ["nsenter", f"--net=/proc/{self.pid}/ns/net"]
        run(*self.inside, "ip", "link", "set", "lo", "up")

    def socket(self) -> socket.socket:
        """A TCP socket that belongs to this namespace."""
        setns = ctypes.CDLL(None).setns
        with open("/proc/thread-self/ns/net") as own, open(f"/proc/{self.pid}/ns/net") as theirs:
            if setns(theirs.fileno(), 0) != 0:
                raise OSError("cannot enter the network namespace")
            try:
                return socket.socket()
            finally:
                setns(own.fileno(), 0)

    def stop(self):
        self.holder.stop()


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {done.stderr.strip()}")
