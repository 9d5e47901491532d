"""The rows on compression and on tokens."""

import base64
import dataclasses
import json
import random
import subprocess
import time

import load
import peers
import tools
from cpu import Work
from scenarios import Bench


def products(size: int) -> bytes:
    """JSON that compresses to about a quarter, as the responses of an API do."""
    draw = random.Random(size)
    words = ["".join(draw.choices("etaoinshrdlucmfw", k=draw.randint(3, 9))) for _ in range(500)]
    rows = [{"id": n, "name": " ".join(draw.choices(words, k=3)), "price": draw.randint(1, 9999) / 100} for n in range(size // 40)]
    return json.dumps(rows).encode()[:size]


class JsonUpstream(peers.Upstream):
    extra = "    location = /products { default_type application/json; }"


class Products(Work):
    """A row whose requests get JSON of this size."""

    size = peers.SMALL
    traffic = load.Traffic("/products")

    def run(self, bench: Bench) -> dict[str, list[float]]:
        upstream = JsonUpstream(tools.find("nginx"), bench.directory / f"{self.key}-{self.size}", bench.generator.core)
        (upstream.directory / "files" / "products").write_bytes(products(self.size))
        with bench.served_by(upstream):
            return super().run(bench)


class Gzip(Products):
    """nginx uses zlib's level 3, which gives about the same size. HAProxy is left out, because its encoder trades size for speed."""

    key = "gzip"
    traffic = load.Traffic("/products", connections=16, headers=("Accept-Encoding: gzip",))

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        nginx = peers.Lines(listener="gzip on; gzip_comp_level 3; gzip_types application/json;")
        own = [kind.variant(route="    compression: true") for kind in bench.builds]
        return own + [kind.variant(lines=nginx) for kind in bench.kinds if issubclass(kind, peers.Nginx)]


class SmallGzip(Gzip):
    title, size, warm_up = "gzip of 16 kB of JSON: CPU per request", 16_000, 320


class LargeGzip(Gzip):
    title, size, warm_up = "gzip of 256 kB of JSON: CPU per request", 256_000, 32


def encoded(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def openssl(*arguments: object, content: bytes = b"") -> bytes:
    return subprocess.run(["openssl", *map(str, arguments)], input=content, capture_output=True, check=True).stdout


class KnownToken(Products):
    """Of the peers, only HAProxy can verify a token."""

    key, title = "jwt", "a JWT with RS256 that was seen before: CPU per request"

    def kinds(self, bench: Bench) -> list[type[peers.Peer]]:
        key, public, keys = (bench.directory / name for name in ("issuer.key", "issuer.pem", "issuer.json"))
        openssl("genrsa", "-out", key, 2048)
        openssl("rsa", "-in", key, "-pubout", "-out", public)
        modulus = bytes.fromhex(openssl("rsa", "-in", key, "-noout", "-modulus").decode().partition("=")[2])
        keys.write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "1", "n": encoded(modulus), "e": "AQAB"}]}))
        claims = {"iss": "issuer", "aud": "shop", "sub": "alice", "scope": "orders.read orders.write", "exp": int(time.time()) + 86_400}
        signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "typ": "JWT", "kid": "1"}, claims))
        signature = encoded(openssl("dgst", "-sha256", "-sign", key, content=signed.encode()))
        self.traffic = dataclasses.replace(self.traffic, headers=(f"Authorization: Bearer {signed}.{signature}",))
        # Other paths stay open for the probe that waits until a proxy has started.
        jwt = f'{{ jwks_file: "{keys}", issuer: issuer, audience: shop }}'
        own = peers.Lines(routes=f"- {{ match: {{ path: /products }}, cluster: app, allow: {{ jwt: {jwt} }} }}")
        checks = [
            f'jwt_verify(RS256,"{public}") -m int 1',
            "jwt_payload_query('$.iss') -m str issuer",
            "jwt_payload_query('$.aud') -m str shop",
            "jwt_payload_query('$.exp','int'),sub(txn.now) -m int gt 0",
        ]
        rules = [f"http-request deny if {{ path /products }} !{{ http_auth_bearer,{check} }}" for check in checks]
        theirs = "\n    ".join(["http-request set-var(txn.now) date()", *rules])
        haproxies = [kind.variant(lines=peers.Lines(routes=theirs)) for kind in bench.kinds if issubclass(kind, peers.HAProxy)]
        return [kind.variant(lines=own) for kind in bench.builds] + haproxies
