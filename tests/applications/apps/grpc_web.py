"""Google's gRPC-Web client in Chromium. The service has no gRPC-Web, so on the direct way grpcio makes the same calls."""

import grpc

from apps import grpc as service
from lab import NODE_MODULES, Lab, Way, browser_scenario

RECIPE = "gRPC-Web"
CALLS = [["Unary", "x" * 100_000], ["Unary", "fail"], ["Down", "n"]]
CALL = """async (format, [method, text]) => {
    const {GrpcWebClientBase, MethodDescriptor} = await import('/index.esm.js');
    const descriptor = new MethodDescriptor(method, 'server_streaming', Object, Object,
        request => new TextEncoder().encode(request.text), bytes => new TextDecoder().decode(bytes));
    const call = new GrpcWebClientBase({format}).serverStreaming(`${location.origin}/echo.Echo/${method}`, {text}, {}, descriptor);
    const messages = [];
    call.on('data', message => messages.push(message));
    return new Promise(done => call
        .on('status', status => done([messages, status.code, status.details ?? '', status.metadata?.['x-trailing'] ?? null]))
        .on('error', error => done([messages, error.code, error.message, null])));
}"""


def start(lab: Lab) -> list[int]:
    pages = lab.port()
    lab.start("pages", "python3", "-m", "http.server", "--bind=127.0.0.1", "--directory", NODE_MODULES / "grpc-web", pages)
    lab.wait(pages)
    return [*service.start(lab), pages]


def native(way: Way, method: str, text: str) -> list[object]:
    with service.connect(way) as channel:
        call = channel.unary_stream(f"/echo.Echo/{method}")(text.encode())
        try:
            messages = [message.decode() for message in call]
        except grpc.RpcError:
            messages = []
        return [messages, call.code().value[0], call.details() or "", dict(call.trailing_metadata()).get("x-trailing")]


@browser_scenario
def calls_in_both_formats(way: Way) -> object:
    calls = {f"{form} {method} {text:.9}": (form, [method, text]) for form in ("text", "binary") for method, text in CALLS}
    if way.name == "direct":
        return {name: native(way, *call) for name, (_, call) in calls.items()}
    browser = way.visit("/")
    return {name: browser.run(f"({CALL})({form!r}, {call})") for name, (form, call) in calls.items()}
