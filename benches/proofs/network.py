"""A switch with one cable to each member of a group, so that any of them can lose any other, in one direction or in both.

Clients and proxies are beside the switch, in the lab's own namespace; each member is in one of its own. What a member
sends to another vanishes when it is given a wrong hardware address for it: no packet filter is needed, and connections that
are open feel it too. `Loopback` is what remains without namespaces: addresses of 127/8 and no cutting.
"""

import pathlib

from namespaces import NOWHERE, Namespace, run

#: The number of the lab itself among the members.
LAB = 0


class Switch:
    can_cut = True

    def __init__(self, directory, count):
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "switch", "type", "bridge")
        run("ip", "addr", "add", "10.78.0.254/24", "dev", "switch")
        run("ip", "link", "set", "switch", "up")
        self.members = [Namespace(directory / f"network{number}.log") for number in range(1, count + 1)]
        self.addresses = [f"10.78.0.{number}" for number in range(1, count + 1)]
        self.lost = set()
        for number, member in enumerate(self.members, 1):
            run("ip", "link", "add", f"port{number}", "type", "veth", "peer", "name", f"cable{number}")
            run("ip", "link", "set", f"cable{number}", "netns", str(member.pid))
            run("ip", "link", "set", f"port{number}", "master", "switch", "up")
            run(*member.inside, "ip", "addr", "add", f"10.78.0.{number}/24", "dev", f"cable{number}")
            run(*member.inside, "ip", "link", "set", f"cable{number}", "up")

    def inside(self, number):
        """What stands before a command that is to run at a member."""
        return self.members[number - 1].inside

    def lose(self, sender, receiver):
        """What one sends to the other vanishes from now on."""
        where, device = self.place(sender)
        run(*where, "ip", "neigh", "replace", self.address(receiver), "lladdr", NOWHERE, "nud", "permanent", "dev", device)
        self.lost.add((sender, receiver))

    def cut(self, one, other):
        self.lose(one, other)
        self.lose(other, one)

    def mend(self):
        for sender, receiver in self.lost:
            where, device = self.place(sender)
            run(*where, "ip", "neigh", "del", self.address(receiver), "dev", device)
        self.lost.clear()

    def place(self, number):
        return ([], "switch") if number == LAB else (self.inside(number), f"cable{number}")

    @staticmethod
    def address(number):
        return f"10.78.0.{254 if number == LAB else number}"

    def stop(self):
        for member in self.members:
            member.stop()


class FilteredSwitch(Switch):
    """A switch whose partitions are rules of nftables in the namespaces of the members."""

    def __init__(self, directory: pathlib.Path, count: int) -> None:
        super().__init__(directory, count)
        self.separated: set[int] = set()

    def separate(self, number: int, others: list[int]) -> None:
        """Drops all packets between a member and these others, instead of those that were dropped there before."""
        rules = ["add table ip partition", "flush table ip partition"]
        for hook, field in (("input", "saddr"), ("output", "daddr")):
            rules.append(f"add chain ip partition {hook} {{ type filter hook {hook} priority 0; }}")
            rules += [f"add rule ip partition {hook} ip {field} {self.address(other)} drop" for other in others]
        run(*self.inside(number), "nft", "; ".join(rules))
        self.separated.add(number)

    def mend(self) -> None:
        super().mend()
        for number in sorted(self.separated):
            self.separate(number, [])
        self.separated.clear()


class Loopback:
    can_cut = False

    def __init__(self, count):
        self.addresses = [f"127.78.0.{number}" for number in range(1, count + 1)]

    def inside(self, _number):
        return []

    def mend(self):
        pass

    def stop(self):
        pass
