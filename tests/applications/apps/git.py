"""`git http-backend` in lighttpd, with git. It speaks HTTP/2 over TLS."""

from lab import Lab, Way, digest, noise, scenario

RECIPE = "Git"
ADA = {f"GIT_{role}_{field}": value for role in ("AUTHOR", "COMMITTER")
       for field, value in {"NAME": "Ada", "EMAIL": "ada@shop.example", "DATE": "2020-01-01T00:00:00Z"}.items()}
HOOK = """#!/bin/sh
if grep -q refs/heads/closed; then echo "this branch is closed"; exit 1; fi
"""


def start(lab: Lab) -> list[int]:
    port = lab.port()
    lab.run("git", "init", "-b", "main", "source")
    for name, content in {"README": b"hello\n", "large": noise(8_000_000)}.items():
        lab.write(f"source/{name}", content)
        lab.run("git", "-C", "source", "add", name)
        lab.run("git", "-C", "source", "commit", "-m", name, **ADA)
    # With many references, git compresses its requests.
    for number in range(60):
        lab.run("git", "-C", "source", "tag", "-m", "a release", f"v{number}", **ADA)
    config = lab.write("lighttpd.conf", f"""
server.bind = "127.0.0.1"
server.port = {port}
server.document-root = "{lab.folder}"
server.upload-dirs = ("{lab.folder}")
server.max-keep-alive-idle = 600
server.modules = ("mod_auth", "mod_authn_file", "mod_alias", "mod_setenv", "mod_cgi")
auth.backend = "plain"
auth.backend.plain.userfile = "{lab.write("users", "ada:secret")}"
auth.require = ("/" => ("method" => "basic", "realm" => "git", "require" => "valid-user"))
alias.url = ("/git" => "{lab.run("git", "--exec-path").strip()}/git-http-backend")
cgi.assign = ("" => "")
setenv.set-environment = ("GIT_PROJECT_ROOT" => "{lab.folder}/served", "GIT_HTTP_EXPORT_ALL" => "1")
""")
    lab.start("lighttpd", "lighttpd", "-D", "-f", config)
    lab.wait(port, status=401)
    return [port]


def remote(way: Way, name: str, password: str = "secret") -> str:
    return f"{way.scheme}://ada:{password}@{way.address}/git/{way.name}-{name}.git"


def git(way: Way, *words: str) -> tuple[int, str]:
    return way.lab.attempt("git", *words, GIT_SSL_CAINFO=str(way.lab.certificate), GIT_TERMINAL_PROMPT="0")


@scenario
def large_push_in_chunks(way: Way) -> object:
    served = f"served/{way.name}-pushed.git"
    way.lab.run("git", "init", "--bare", served)
    code, output = git(way, "-C", "source", "push", "--mirror", remote(way, "pushed"))
    assert code == 0, output
    return digest(way.lab.run("git", "-C", served, "show-ref").encode())


@scenario
def clones_in_both_versions_of_the_protocol(way: Way) -> object:
    way.lab.run("git", "clone", "--bare", "source", f"served/{way.name}-cloned.git")
    seen = {}
    for version, options in {"0": [], "2": ["--depth=1", "--no-single-branch"]}.items():
        copy = f"{way.name}-{version}"
        code, output = git(way, "-c", f"protocol.version={version}", "clone", *options, remote(way, "cloned"), copy)
        assert code == 0, output
        seen[version] = way.lab.run("git", "-C", copy, "log", "--oneline"), len(way.lab.run("git", "-C", copy, "tag").split())
    return seen


@scenario
def refused_pushes_say_why(way: Way) -> object:
    served = f"served/{way.name}-refusing.git"
    way.lab.run("git", "init", "--bare", served)
    way.lab.write(f"{served}/hooks/pre-receive", HOOK).chmod(0o755)
    by_hook = git(way, "-C", "source", "push", remote(way, "refusing"), "main:closed")
    by_password = git(way, "-C", "source", "push", remote(way, "refusing", "wrong"), "main")
    return by_hook[0], "this branch is closed" in by_hook[1], by_password[0], "Authentication failed" in by_password[1]
