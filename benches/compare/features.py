"""The rows on what a route can do beside forwarding. Each adds one feature to the row `h1`, in every proxy that has it."""

import base64

import load
import peers
from cpu import Logging, Work
from edge import Products, openssl
from scenarios import Bench


class Feature(Products):
    """Only `/products` has the feature, so that the probe which waits until a proxy has started needs none of it."""

    #: Keys of Bellwether's route, and the lines of the peers. A peer without lines is left out.
    route = ""
    haproxy: peers.Lines | None = None
    nginx: peers.Lines | None = None

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        own = peers.Lines(routes=f"- {{ match: {{ path_prefix: {self.traffic.path} }}, cluster: app, {self.route} }}")
        lines = {peers.Bellwether: own, peers.HAProxy: self.haproxy, peers.Nginx: self.nginx}
        return [kind.variant(lines=found) for kind in bench.kinds if (found := lines.get(kind.family()))]


def location(directives: str, before: str = "") -> peers.Lines:
    return peers.Lines(listener=before, routes=f"location /products {{ {directives} proxy_pass http://app; }}")


class Rewrite(Feature):
    key, title = "rewrite", "a rewritten path: CPU per request"
    traffic = load.Traffic("/shop")
    route = "rewrite: { path_prefix: /products }"
    haproxy = peers.Lines(routes=r"http-request replace-path ^/shop(.*) /products\1")
    nginx = peers.Lines(routes="location /shop { proxy_pass http://app/products; }")


class RateLimit(Feature):
    key, title = "rate-limit", "a rate limit for each client: CPU per request"
    route = "rate_limit: [{ rate: 1000000/s, key: client_ip }]"
    haproxy = peers.Lines(
        listener="stick-table type ip size 100k expire 10s store http_req_rate(1s)",
        routes="http-request track-sc0 src\n    http-request deny deny_status 429 if { sc_http_req_rate(0) gt 1000000 }",
    )
    nginx = location("limit_req zone=all burst=1000000 nodelay;", "limit_req_zone $binary_remote_addr zone=all:10m rate=1000000r/s;")


class Cors(Feature):
    key, title = "cors", "a request from another origin: CPU per request"
    ORIGIN = "https://shop.test"
    traffic = load.Traffic("/products", headers=(f"Origin: {ORIGIN}",))
    route = f"cors: '{ORIGIN}'"
    haproxy = peers.Lines(
        routes=f"http-request set-var(txn.origin) hdr(origin) if {{ hdr(origin) -m str {ORIGIN} }}\n"
        "    http-response set-header access-control-allow-origin %[var(txn.origin)] if { var(txn.origin) -m found }\n"
        "    http-response add-header vary origin"
    )
    nginx = location(
        "add_header access-control-allow-origin $allowed; add_header vary origin;",
        f"map $http_origin $allowed {{ {ORIGIN} $http_origin; }}",
    )


class Mirror(Feature):
    key, title = "mirror", "every request mirrored: CPU per request"
    route = "mirror: { cluster: copy }"
    nginx = location("mirror /copy;") + peers.Lines(routes="location = /copy { internal; proxy_pass http://app$request_uri; }")

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        copy = f"  copy: {{ endpoints: [127.0.0.1:{bench.upstream.endpoints[0]}] }}\n"
        return [kind.variant(clusters=copy) for kind in super().kinds(bench)]


class Password(Feature):
    """The peers would hash the password for every request, so they get it in plain text. Bellwether gets SHA-512-crypt."""

    key, title = "password", "basic authentication: CPU per request"
    traffic = load.Traffic("/products", headers=(f"Authorization: Basic {base64.b64encode(b'alice:secret').decode()}",))
    route = "allow: { users: list }"
    haproxy = peers.Lines(
        process="\nuserlist users\n    user alice insecure-password secret\nglobal",
        routes="http-request auth if { path /products } !{ http_auth(users) }",
    )
    nginx = location("auth_basic shop; auth_basic_user_file list;") + peers.Lines(list_file="alice:{PLAIN}secret")

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        hashed = peers.Lines(list_file="alice:" + openssl("passwd", "-6", "secret").decode().strip())
        return [kind.variant(lines=kind.lines + hashed) if kind.family() == peers.Bellwether else kind for kind in super().kinds(bench)]


class ForwardAuth(Feature):
    key, title = "forward-auth", "an authentication service asked about every request: CPU per request"
    route = "allow: { forward_auth: { cluster: app, path: /healthz } }"
    nginx = location("auth_request /auth;") + peers.Lines(routes="location = /auth { internal; proxy_pass http://app/healthz; }")


class Zstandard(Feature):
    """The peers have no Zstandard built in, so nginx responds with gzip at level 3."""

    key, title = "zstd", "Zstandard of 16 kB of JSON, beside gzip: CPU per request"
    size, warm_up = 16_000, 320
    traffic = load.Traffic("/products", connections=16, headers=("Accept-Encoding: zstd, gzip;q=0.5",))
    route = "compression: true"
    nginx = location("gzip on; gzip_comp_level 3; gzip_types application/json;")


class Logged(Logging, Work):
    key, title = "logged", "HTTP/1.1 keep-alive with a JSON access log: CPU per request"

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        return [kind.variant(logs=True) for kind in bench.kinds]
