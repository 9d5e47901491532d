"""FastAPI in uvicorn, with httpx, curl, http.client, websockets and Chromium."""

import contextlib
import http.client
import json
from urllib.parse import unquote

import httpx
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.sync.client import ClientConnection, connect

from lab import Lab, Way, browser_scenario, digest, noise, scenario

RECIPE = "FastAPI"
QUERIES = ["target=alias(app.{a,b},'x|y')", "filter[a][]=1&b=^`", "q=100%&r=%zz", "a=1;b=2&&c", "url=http://a/../b?c", r"path=C:\dir",
           "q=%00%0A%C3%BC", "q=" + "x" * 12_000]
PATHS = ["group%2Fname", "a//b/", "a;v=1,2", "@scope/a:b~c", "[id]/(group)/$a*", "a|b^c", "{a}", "50%25", "%c3%bc%C3%BC", "%FC", "..."]
HEADERS = ["my-name: grüße", "my_name: 1", "my-empty;", "my-token: " + "x" * 12_000, 'my-list: "a,  b";\tq=1']


def start(lab: Lab) -> list[int]:
    port = lab.port()
    lab.start("uvicorn", "uvicorn", "--port", port, "--timeout-keep-alive=600", "fastapi_site:app")
    lab.wait(port, "/echo/")
    return [port]


def connection(way: Way) -> http.client.HTTPConnection:
    """Python's own client, which sends a whole body before it reads."""
    return http.client.HTTPSConnection(way.address, context=way.trust) if way.has_tls else http.client.HTTPConnection(way.address)


def websocket(way: Way, path: str) -> ClientConnection:
    return connect(f"ws{way.url[4:]}{path}", ssl=way.trust if way.has_tls else None, subprotocols=["echo"], proxy=None,
                   open_timeout=None, ping_interval=None)


@scenario
def odd_characters_in_queries(way: Way) -> object:
    return {query: way.local(way.curl(f"/echo/?{query}")) for query in QUERIES}


@scenario
def quotes_and_angle_brackets_in_queries(way: Way) -> object:
    """curl sends them as typed. Towards HTTP/2 the proxy escapes them, as browsers do, so the decoded queries are compared."""
    queries = ['target=alias(app.{a,b},"x|y")', "where=a<1&or=b>2"]
    return {query: unquote(json.loads(way.curl(f"/echo/?{query}", "-w", "")[1])["query"]) for query in queries}


@scenario
def odd_characters_in_paths(way: Way) -> object:
    return {path: way.curl(f"/mirror/{path}") for path in PATHS}


@scenario
def odd_headers_in_both_directions(way: Way) -> object:
    def mirrored(header: str) -> list[str]:
        lines = way.curl("/mirror/", "--include", "-H", header, "-H", "my-twice: 1", "-H", "my-twice: 2")[1].splitlines()
        return sorted(line.strip() for line in lines if line.startswith("my"))

    return {header: mirrored(header) for header in HEADERS}


@scenario
def bodies_with_other_methods(way: Way) -> object:
    """Without TLS, `--http2` offers an upgrade to h2c."""
    seen = {method: way.curl("/mirror/", "-X", method, "-d", "a=1") for method in ("GET", "DELETE", "PATCH")}
    return seen | {"--http2": way.curl("/mirror/", "--http2"), "--http1.0": way.curl("/mirror/", "--http1.0", "--no-alpn")}


@scenario
def redirect_to_the_slash(way: Way) -> object:
    return way.local(way.curl("/echo?a=1", "--location"))


@scenario
def statuses_and_headers(way: Way) -> object:
    with way.client() as client:
        responses = [client.request(method, f"/status/{status}") for status in (200, 204, 304, 404, 429, 500) for method in ("GET", "HEAD")]
    return [(each.status_code, each.text, each.headers["retry-after"], each.headers.get_list("set-cookie")) for each in responses]


@scenario
def streams_arrive_piece_by_piece(way: Way) -> object:
    """The service sends the next piece only when the client has the last."""
    seen = {}
    with way.client() as client:
        for number, media_type in enumerate(["text/event-stream", "text/plain", "application/x-ndjson"]):
            name = f"{way.name}{number}"
            seen[media_type] = []
            with client.stream("GET", f"/stream/{name}", params={"media_type": media_type}) as response:
                for line in filter(None, response.iter_lines()):
                    seen[media_type].append(line)
                    client.post(f"/gates/{name}-{line[-1]}").raise_for_status()
    return seen


@scenario
def service_notices_that_a_client_has_left(way: Way) -> object:
    with way.client() as client, client.stream("GET", f"/stream/{way.name}?media_type=text/event-stream") as response:
        next(response.iter_lines())
    return way.curl(f"/gates/{way.name}-ended")


@scenario
def broken_download_is_not_taken_for_whole(way: Way) -> object:
    with way.client() as client:
        try:
            return client.get("/broken").is_success
        except httpx.TransportError:
            return False


@scenario
def uploads(way: Way) -> object:
    file = way.lab.write("upload", noise(5_000_000))
    # With this timeout, curl hangs if the 100 gets lost.
    headers = ["expect:", "expect: 100-continue", "transfer-encoding: chunked"]
    return {header: way.curl("/upload", "-T", file, "-H", header, "--expect100-timeout", 600) for header in headers}


@scenario
def refused_large_uploads(way: Way) -> object:
    """The limit is that of the recipe, so the proxy refuses in place of the service."""
    seen = {}
    for path, size in {"/private": 10_000_000, "/limited": 30_000_000}.items():
        with contextlib.closing(connection(way)) as client:
            try:
                client.request("PUT", path, bytes(size))
                seen[f"http.client {path}"] = client.getresponse().status
            except OSError as error:
                seen[f"http.client {path}"] = repr(error)
        file = way.lab.write("upload", bytes(size))
        for header in ("expect:", "expect: 100-continue"):
            seen[f"curl {path} {header}"] = way.curl(path, "-T", file, "-H", header, "-o", "/dev/null")
    return seen


@scenario
def websockets(way: Way) -> object:
    seen = []
    with websocket(way, "/socket") as peer:
        peer.send("grüße")
        seen += [peer.subprotocol, peer.recv()]
        peer.send(noise(500_000))
        seen.append(digest(peer.recv()))
        with contextlib.suppress(ConnectionClosed):
            peer.recv()
        seen += [peer.close_code, peer.close_reason]
    try:
        with websocket(way, "/closed"):
            seen.append("accepted")
    except InvalidStatus as error:
        seen.append(error.response.status_code)
    return seen


@scenario
def office_behind_one_address(way: Way) -> object:
    """Fifty browsers keep six connections each."""
    with contextlib.ExitStack() as stack:
        statuses = set()
        for _ in range(300):
            client = stack.enter_context(contextlib.closing(connection(way)))
            client.request("GET", "/echo/")
            statuses.add(client.getresponse().status)
        return statuses


@browser_scenario
def map_cancels_tiles_while_a_report_loads(way: Way) -> object:
    """Over HTTP/2 they share one connection."""
    return way.visit("/echo/").run("""(async () => {
        const gate = '/gates/report' + location.port;
        const report = fetch('/stream/report' + location.port + '?media_type=text/event-stream').then(response => response.text());
        for (let move = 0; move < 20; move++) {
            const view = new AbortController();
            for (let n = 0; n < 16; n++) fetch(`/gates/tile-${move}-${n}`, {signal: view.signal}).catch(() => {});
            await new Promise(done => setTimeout(done, 200));
            view.abort();
        }
        for (const piece of [0, 1, 2]) await fetch(`${gate}-${piece}`, {method: 'POST'});
        return report.catch(String);
    })()""")
