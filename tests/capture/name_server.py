"""A name server for the scenarios, and a client that sends exactly one query."""

import socket
import struct
import threading

from pods import PATIENCE, Pod

A, CNAME, AAAA = 1, 5, 28


def encode(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label.encode() for label in name.split(".")) + b"\0"


def family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def query(name: str, kind: int = A) -> bytes:
    return struct.pack(">6H", 7, 0x100, 1, 0, 0, 0) + encode(name) + struct.pack(">HH", kind, 1)


class NameServer:
    """Serves UDP and TCP. `names` maps a name to its addresses, or to the target of its CNAME."""

    def __init__(self, pod: Pod, address: str, names: dict[str, list[str] | str]) -> None:
        self.names = names
        self.queries: list[str] = []
        with pod.entered():
            self.socket = socket.socket(family(address), socket.SOCK_DGRAM)
        self.socket.bind((address, 53))
        threading.Thread(target=self.serve_datagrams, daemon=True).start()
        pod.serve((address, 53), self.serve_stream)

    def serve_datagrams(self) -> None:
        while True:
            asked, client = self.socket.recvfrom(512)
            self.socket.sendto(self.answer(asked), client)

    def serve_stream(self, connection: socket.socket) -> None:
        while length := connection.recv(2, socket.MSG_WAITALL):
            answer = self.answer(connection.recv(int.from_bytes(length), socket.MSG_WAITALL))
            connection.sendall(len(answer).to_bytes(2) + answer)

    def answer(self, asked: bytes) -> bytes:
        labels, end = [], 12
        while length := asked[end]:
            labels.append(asked[end + 1 : end + 1 + length].decode())
            end += 1 + length
        name, kind = ".".join(labels), int.from_bytes(asked[end + 1 : end + 3])
        self.queries.append(name)
        records = []
        while isinstance(found := self.names.get(name), str):
            records.append((name, CNAME, encode(found)))
            name = found
        addresses = [address for address in found or [] if kind == (AAAA if ":" in address else A)]
        records += [(name, kind, socket.inet_pton(family(address), address)) for address in addresses]
        head = asked[:2] + struct.pack(">5H", 0x8183 if found is None else 0x8180, 1, len(records), 0, 0)
        body = b"".join(encode(owner) + struct.pack(">HHIH", each, 1, 0, len(data)) + data for owner, each, data in records)
        return head + asked[12 : end + 5] + body


def look_up(pod: Pod, server: str, name: str, kind: int = A, over: socket.SocketKind = socket.SOCK_DGRAM) -> bytes:
    """The answer. The socket is connected, so it takes one only from the address that it has asked."""
    with pod.entered(), socket.socket(family(server), over) as client:
        client.settimeout(PATIENCE)
        client.connect((server, 53))
        asked = query(name, kind)
        if over == socket.SOCK_DGRAM:
            client.send(asked)
            return client.recv(65535)
        client.sendall(len(asked).to_bytes(2) + asked)
        with client.makefile("rb") as stream:
            return stream.read(int.from_bytes(stream.read(2)))
