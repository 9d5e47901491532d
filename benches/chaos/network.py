"""Where the upstreams live: each behind a virtual cable of its own, so that one can be cut; and a name server.

`Isolated` expects to run in network and mount namespaces that nobody else uses (run.py makes them). Each upstream has
a further namespace, like a pod; a cable (a pair of veth devices) with its own subnet leads to it. A cable is cut by giving either
end a wrong hardware address for the other: packets leave, and vanish without a word, in both directions. That needs
neither a packet filter nor a queueing discipline, which many kernels in containers lack.

Namespaces end with the last process in them, so there is nothing to clean up. `Loopback` is what remains where they
cannot be had: addresses of 127/8, no cutting and no names.
"""

import asyncio
import os
import socket
import struct

from namespaces import NOWHERE, Namespace, run
from process import free_ports
from servers import Place

NAME = "app.chaos.test"


class Isolated:
    can_cut = True
    has_names = True
    port = 8080
    sidecar_port = 8443

    def __init__(self, directory, count):
        run("ip", "link", "set", "lo", "up")
        self.directory = directory
        self.places = []
        for number in range(1, count + 1):
            pod = Namespace(directory / "network.log")
            self.places.append(Place(f"10.77.{number}.2", self.port, pod))
            run("ip", "link", "add", f"near{number}", "up", "type", "veth", "peer", "name", f"far{number}", "netns", str(pod.pid))
            run("ip", "addr", "add", f"10.77.{number}.1/24", "dev", f"near{number}")
            run(*pod.inside, "ip", "addr", "add", f"10.77.{number}.2/24", "dev", f"far{number}")
            run(*pod.inside, "ip", "link", "set", f"far{number}", "up")

    def cut(self, number):
        run("ip", "neigh", "replace", f"10.77.{number}.2", "lladdr", NOWHERE, "nud", "permanent", "dev", f"near{number}")
        far = ["ip", "neigh", "replace", f"10.77.{number}.1", "lladdr", NOWHERE, "nud", "permanent", "dev", f"far{number}"]
        run(*self.places[number - 1].inside, *far)

    def mend(self, number):
        run("ip", "neigh", "del", f"10.77.{number}.2", "dev", f"near{number}")
        run(*self.places[number - 1].inside, "ip", "neigh", "del", f"10.77.{number}.1", "dev", f"far{number}")

    async def serve_names(self, addresses):
        """Answers for `NAME` on 127.0.0.1:53, which the resolver's configuration of this mount namespace names."""
        configuration = self.directory / "resolv.conf"
        configuration.write_text("nameserver 127.0.0.1\noptions timeout:1 attempts:2\n")
        run("mount", "--bind", str(configuration), os.path.realpath("/etc/resolv.conf"))
        names = Names(addresses)
        await asyncio.get_running_loop().create_datagram_endpoint(lambda: names, local_addr=("127.0.0.1", 53))
        return names

    def stop(self):
        for place in self.places:
            place.namespace.stop()


class Loopback:
    can_cut = False
    has_names = False

    def __init__(self, lane, count):
        self.port, self.sidecar_port = free_ports(2)
        self.places = [Place(f"127.77.{lane}.{number}", self.port) for number in range(1, count + 1)]

    def stop(self):
        pass


class Names(asyncio.DatagramProtocol):
    """A name server with one name, whose addresses live for one second."""

    def __init__(self, addresses):
        self.addresses = addresses
        self.delay = 0.0
        self.queries = 0

    def connection_made(self, transport):
        self.transport = transport

    def datagram_received(self, query, sender):
        labels, at = [], 12
        while at < len(query) and query[at]:
            labels.append(query[at + 1 : at + 1 + query[at]].decode("latin-1").lower())
            at += 1 + query[at]
        question = query[12 : at + 5]
        kind = struct.unpack(">H", query[at + 1 : at + 3])[0]
        known = ".".join(labels) == NAME
        answers = self.addresses if known and kind == 1 else []
        head = query[:2] + struct.pack(">HHHHH", 0x8580 | (0 if known else 3), 1, len(answers), 0, 0)
        records = b"".join(
            b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 1, 4) + socket.inet_aton(address) for address in answers
        )
        self.queries += known
        asyncio.get_running_loop().call_later(self.delay, self.transport.sendto, head + question + records, sender)
