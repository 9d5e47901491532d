"""Tests the edge settings with Chromium, curl, htpasswd and PyJWT. All servers are on loopback; see README.md."""

import argparse
import contextlib
import json
import re
import secrets
import shutil
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from http.cookies import SimpleCookie
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from playwright.sync_api import Page, sync_playwright

TEXT = "".join(f"line {number}\n" for number in range(50_000))
KEYS: dict[str, Any] = {
    **dict.fromkeys(["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"], rsa.generate_private_key(65537, 2048)),
    "ES256": ec.generate_private_key(ec.SECP256R1()),
    "ES384": ec.generate_private_key(ec.SECP384R1()),
    "ES512": ec.generate_private_key(ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate(),
}
SESSIONS: dict[str, str] = {}
FAILURES: list[str] = []
CONFIG = """
listeners:
  web: { address: "127.0.0.1:0", tls: { certificates: [{ cert: cert.pem, key: key.pem }] } }
admin: { address: "127.0.0.1:0" }
runtime: { overload: off, worker_threads: 1 }
routes:
  - { name: login, match: { path_prefix: /oauth2 }, cluster: login }
  - { name: app, match: { path_prefix: /app }, cluster: app, allow: { forward_auth: { cluster: login, path: /verify, copy: [x-user] } } }
  - { name: wiki, match: { path_prefix: /wiki }, cluster: app, allow: { users: users } }
  - name: token
    match: { path_prefix: /token }
    cluster: app
    allow: { jwt: { jwks: "https://127.0.0.1:@issuer/keys", issuer: issuer, audience: shop, tls: { ca: cert.pem } } }
  - name: unverified
    match: { path_prefix: /unverified }
    cluster: app
    allow: { jwt: { jwks: "https://127.0.0.1:@issuer/other/keys", issuer: issuer, audience: shop } }
  - { name: api, match: { path_prefix: /api }, cluster: app, cors: "http://127.0.0.1:@first", max_body_size: 1MiB }
  - name: shop
    cluster: app
    compression: true
    fallback: { when: [404, 5xx], direct_response: { body_file: sorry.html } }
clusters:
  app: { endpoints: ["127.0.0.1:@first", "127.0.0.1:@second"], load_balancing: round_robin, sticky: true }
  login: { endpoints: ["127.0.0.1:@login"] }
"""


class Handler(BaseHTTPRequestHandler):
    def reply(self, status: int, body: str = "", **headers: str) -> None:
        self.send_response(status)
        for name, value in {"content_type": "text/html", "content_length": str(len(body)), **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body.encode())

    def body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("content-length", 0)))

    def log_message(self, format: str, *args: object) -> None:
        pass


class Login(Handler):
    """A login service in the manner of oauth2-proxy: a form, a session cookie, and a path that the proxy asks."""

    def do_GET(self) -> None:
        session = SimpleCookie(self.headers.get("cookie", "")).get("session")
        if self.path != "/verify":
            self.reply(200, "<form method=post><input name=user><input name=password><button>Sign in</button></form>")
        elif session and session.value in SESSIONS:
            self.reply(202, x_user=SESSIONS[session.value])
        elif "text/html" in self.headers.get("accept", ""):
            proto, host, uri = (self.headers[f"x-forwarded-{name}"] for name in ["proto", "host", "uri"])
            self.reply(302, location="/oauth2/sign_in?rd=" + quote(f"{proto}://{host}{uri}"))
        else:
            self.reply(401, "sign in first")

    def do_POST(self) -> None:
        if parse_qs(self.body().decode()) != {"user": ["ada"], "password": ["secret"]}:
            self.reply(403)
            return
        SESSIONS[session := secrets.token_hex()] = "ada"
        self.reply(303, location=parse_qs(urlsplit(self.path).query)["rd"][0], set_cookie=f"session={session}; Path=/; HttpOnly")


class App(Handler):
    def do_GET(self) -> None:
        match self.path.rsplit("/", 1)[1]:
            case "text":
                self.reply(200, TEXT)
            case "port":
                self.reply(200, str(self.connection.getsockname()[1]))
            case "missing":
                self.reply(404, "{}", content_type="application/json")
            case "keys":
                public = {name: jwt.get_algorithm_by_name(name).to_jwk(key.public_key(), True) for name, key in KEYS.items()}
                self.reply(200, json.dumps({"keys": [{**key, "kid": name, "alg": name} for name, key in public.items()]}))
            case _:
                self.reply(200, f"hello {self.headers.get('x-user', 'stranger')}")

    def do_PUT(self) -> None:
        self.reply(201, str(len(self.body())))


def check(name: str, seen: object, expected: object) -> None:
    print(f"ok    {name}" if seen == expected else f"FAIL  {name}: {seen!r:.300}, expected {expected!r:.300}", flush=True)
    if seen != expected:
        FAILURES.append(name)


def eventually(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + 60
    while not condition() and time.monotonic() < deadline:
        time.sleep(0.1)
    return condition()


def run(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=120).stdout


def curl(*arguments: str) -> tuple[int, str]:
    output = run("curl", "-s", "--noproxy", "*", "--cacert", "cert.pem", "-w", "%{http_code}", *arguments)
    return int(output[-3:]), output[:-3]


def serve(handler: type[Handler], tls: bool = False) -> ThreadingHTTPServer:
    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    if tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain("cert.pem", "key.pem")
        server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def fail(server: ThreadingHTTPServer) -> None:
    """Lets a server close every connection unread. It keeps its port, so that no other program can get it."""
    server.verify_request = lambda *_: False


@contextlib.contextmanager
def proxy(binary: str) -> Iterator[tuple[str, str]]:
    """Runs the proxy, and yields the addresses of its listener and its admin API."""
    log = Path("proxy.log")
    with log.open("w") as output, subprocess.Popen([binary, "run", "-c", "bellwether.yaml"], stdout=output, stderr=output) as process:
        try:
            eventually(lambda: "ready in" in log.read_text() or process.poll() is not None)
            found = dict(re.findall(r"(web|admin) +(https?://[\d.:]+)", log.read_text()))
            assert len(found) == 2, log.read_text()
            yield found["web"], found["admin"]
        finally:
            process.kill()


def show(page: Page, url: str) -> tuple[int, str]:
    response = page.goto(url)
    assert response
    return response.status, page.inner_text("body")


def open_breaker(admin: str, route: str) -> None:
    curl("-f", "-XPUT", "-Hx-bellwether-admin: 1", "--json", '{"state": "open", "ttl": "30m"}', f"{admin}/api/v1/breakers/{route}")


def logins(page: Page, web: str, login: ThreadingHTTPServer) -> None:
    wanted = f"{web}/app/report?year=2&part=a%20b"
    check("Chromium is sent to the login page", show(page, wanted), (200, "Sign in"))
    page.fill("[name=user]", "ada")
    page.fill("[name=password]", "secret")
    page.click("button")
    page.wait_for_url(lambda url: url == wanted)
    check("Chromium logs in and comes back", page.inner_text("body"), "hello ada")
    check("curl without a login", curl("-Hx-user: root", wanted), (401, "sign in first"))
    check("curl logs in", curl("-L", "-cjar", "-duser=ada&password=secret", f"{web}/oauth2/sign_in?rd=/app"), (200, "hello ada"))
    check("curl cannot choose its name", curl("--http1.1", "-bjar", "-Hx-user: root", wanted), (200, "hello ada"))
    fail(login)
    check("a dead login service, Chromium", show(page, wanted)[1][:20], "503 auth_unavailable")
    check("a dead login service, curl", curl("-bjar", wanted)[0], 503)


def passwords(page: Page, web: str, binary: str) -> None:
    def status(login: str) -> int:
        return curl("-u", login, f"{web}/wiki")[0]

    check("htpasswd: right, wrong, unknown", [status(login) for login in ["ada:secret", "ada:x", "eve:secret"]], [200, 401, 401])
    check("Chromium answers the challenge", show(page, web.replace("//", "//ada:secret@") + "/wiki")[0], 200)
    run("htpasswd", "-bB", "users", "zoë", "pä:ss" * 20)
    check("htpasswd adds a user with a long password", eventually(lambda: status("zoë:" + "pä:ss" * 20) == 200), True)
    run("htpasswd", "-D", "users", "ada")
    check("htpasswd removes a user", eventually(lambda: status("ada:secret") == 401), True)
    for flag in "m25sdpB":
        run("htpasswd", f"-b{flag}", "users", "bob", "secret")
        result = subprocess.run([binary, "check", "-c", "bellwether.yaml"], capture_output=True, text=True, check=False)
        advised = "htpasswd -B" in result.stdout + result.stderr
        check(f"check of htpasswd -{flag}", (result.returncode == 0, advised), (flag in "m25B", flag not in "25B"))


def tokens(web: str) -> None:
    def status(algorithm: str, key: str, path: str = "token", lifetime: int = 600) -> int:
        token = jwt.encode({"iss": "issuer", "aud": "shop", "exp": time.time() + lifetime}, KEYS[key], algorithm, {"kid": key})
        return curl("--oauth2-bearer", token, f"{web}/{path}")[0]

    for name in KEYS:
        check(f"token with {name}: valid, expired", (status(name, name), status(name, name, lifetime=-600)), (200, 401))
    check("a token cannot choose the algorithm", status("PS256", "RS256"), 401)
    check("keys from an unverified server", status("RS256", "RS256", "unverified"), 503)


def cors(page: Page, web: str, admin: str, allowed: int, other: int) -> None:
    def fetch(**options: object) -> int | str:
        return page.evaluate("([url, options]) => fetch(url, options).then(r => r.status, () => 'blocked')", [f"{web}/api", options])

    for name, port, expected in [("another", other, ["blocked"] * 3), ("the listed", allowed, [200, 201, 413])]:
        page.goto(f"http://127.0.0.1:{port}/")
        seen = [fetch(), fetch(method="PUT", body="a", headers={"x-token": "1"}), fetch(method="PUT", body="a" * (2 << 20))]
        check(f"CORS from {name} origin: GET, PUT, 2 MiB", seen, expected)
    open_breaker(admin, "api")
    check("CORS with an open breaker", fetch(), 503)


def content(page: Page, web: str, admin: str, servers: list[ThreadingHTTPServer]) -> None:
    check("error page in Chromium", show(page, f"{web}/missing"), (404, "Sorry"))
    check("no error page for JSON", curl("-Haccept: application/json", f"{web}/missing"), (404, "{}"))
    seen = page.evaluate("fetch('/text').then(async r => [r.headers.get('content-encoding'), await r.text()])")
    check("Chromium reads zstd", seen, ["zstd", TEXT])
    for coding in ["gzip", "zstd"]:
        _, text = curl("--compressed", "-i", f"-Haccept-encoding: {coding}", f"{web}/text")
        head, body = text.split("\n\n", 1)
        check(f"curl reads {coding}", (f"content-encoding: {coding}" in head, body), (True, TEXT))
    check("curl without cookies reaches both servers", len({curl(f"{web}/port") for _ in range(4)}), 2)
    ports = {int(show(page, f"{web}/port")[1]) for _ in range(5)}
    check("Chromium keeps its server", len(ports), 1)
    other, own = sorted(servers, key=lambda server: server.server_port in ports)
    fail(own)
    check("Chromium moves when its server fails", show(page, f"{web}/port"), (200, str(other.server_port)))
    del own.verify_request
    check("Chromium keeps the next server", {int(show(page, f"{web}/port")[1]) for _ in range(5)}, {other.server_port})
    open_breaker(admin, "shop")
    check("maintenance page", show(page, web), (503, "Sorry"))


def main(binary: str) -> None:
    name = ["-subj", "/CN=test", "-addext", "subjectAltName=IP:127.0.0.1"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem", "-out", "cert.pem", *name)
    run("htpasswd", "-cbB", "-C10", "users", "ada", "secret")
    servers = {"first": serve(App), "second": serve(App), "login": serve(Login), "issuer": serve(App, tls=True)}
    Path("sorry.html").write_text("<h1>Sorry</h1>")
    Path("bellwether.yaml").write_text(re.sub(r"@(\w+)", lambda found: str(servers[found[1]].server_port), CONFIG))
    with proxy(binary) as (web, admin), sync_playwright() as playwright:
        offline = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server", "--disable-quic"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=offline)
        page = browser.new_page(ignore_https_errors=True)
        page.set_default_timeout(120_000)
        logins(page, web, servers["login"])
        passwords(page, web, binary)
        tokens(web)
        cors(page, web, admin, servers["first"].server_port, servers["second"].server_port)
        content(page, web, admin, [servers["first"], servers["second"]])
        browser.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    executable = str(parser.parse_args().binary.resolve())
    if missing := [program for program in ["chromium", "curl", "htpasswd", "openssl"] if not shutil.which(program)]:
        sys.exit(f"please install: {', '.join(missing)}")
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        main(executable)
    sys.exit(f"failed: {', '.join(FAILURES)}" if FAILURES else 0)
