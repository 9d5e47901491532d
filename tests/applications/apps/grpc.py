"""grpcio as server and client. Every way is HTTP/2, without TLS on the way `http`."""

import queue
import re
import time

import grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from lab import SITES, Lab, Way, digest, noise, scenario, until

RECIPE = "gRPC"
# A retry would hide a failure.
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.enable_retries", 0)]


def start(lab: Lab) -> list[int]:
    lab.start("grpc", "python3", SITES / "grpc_site.py")
    return [int(until(lambda: re.search(r"port (\d+)\.", lab.log("grpc")))[1])]


def connect(way: Way) -> grpc.Channel:
    if way.has_tls:
        return grpc.secure_channel(way.address, grpc.ssl_channel_credentials(way.lab.certificate.read_bytes()), OPTIONS)
    return grpc.insecure_channel(way.address, OPTIONS)


@scenario
def large_messages_and_trailers(way: Way) -> object:
    seen = {}
    with connect(way) as channel:
        for compression in (grpc.Compression.NoCompression, grpc.Compression.Gzip):
            reply, call = channel.unary_unary("/echo.Echo/Unary").with_call(noise(3_000_000), compression=compression)
            seen[compression.name] = digest(reply), dict(call.trailing_metadata())
    return seen


@scenario
def streams(way: Way) -> object:
    with connect(way) as channel:
        words = queue.Queue()
        replies = channel.stream_stream("/echo.Echo/Both")(iter(words.get, None))
        in_turn = []
        for word in (b"one", b"", b"two"):
            words.put(word)
            in_turn.append(next(replies))
        words.put(None)
        return {
            "both": in_turn + list(replies),
            "down": list(channel.unary_stream("/echo.Echo/Down")(b"n")),
            "up": channel.stream_unary("/echo.Echo/Up")(bytes(size) for size in (0, 10, 1_000_000)),
        }


@scenario
def errors(way: Way) -> object:
    with connect(way) as channel:
        failed = channel.unary_unary("/echo.Echo/Unary").future(b"fail")
        unknown = channel.unary_unary("/echo.Echo/Nothing").future(b"")
        late = channel.unary_unary("/echo.Echo/Unary").future(b"slow", timeout=0.5)
        return failed.code(), failed.details(), unknown.code(), late.code()


@scenario
def reflection(way: Way) -> object:
    with connect(way) as channel:
        return sorted(ProtoReflectionDescriptorDatabase(channel).get_services())


@scenario
def cancelled_calls_leave_a_stream_alone(way: Way) -> object:
    """A search box cancels its calls at each key."""
    with connect(way) as channel:
        words = queue.Queue()
        replies = channel.stream_stream("/echo.Echo/Both")(iter(words.get, None))
        words.put(b"before")
        seen = [next(replies)]
        for _ in range(15):
            calls = [channel.unary_unary("/echo.Echo/Unary").future(b"slow") for _ in range(16)]
            time.sleep(0.1)
            for call in calls:
                call.cancel()
        words.put(b"after")
        words.put(None)
        return seen + list(replies)
