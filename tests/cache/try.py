#!/usr/bin/env python3
"""Two users and a stranger visit Django, WordPress and a Hugo site, and each must see through the cache what they see without it.

    tests/cache/try.py target/debug/bellwether

Run it as root on Debian, with Debian's Python; it installs the applications from Debian's packages.
"""

import contextlib
import http.client
import http.cookies
import itertools
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1] / "benches" / "common"))

import tools
from process import Process, free_ports

PACKAGES = "hugo mariadb-server nginx php-cli php-mysql python3-django wordpress wordpress-theme-twentytwentythree"
THEME = Path("/usr/share/wordpress/wp-content/themes/twentytwentythree")
INSTALL = """
define('WP_INSTALLING', true);
$_SERVER['HTTP_HOST'] = 'blog.example';
require $argv[1] . '/wp-load.php';
require ABSPATH . 'wp-admin/includes/upgrade.php';
wp_install('Cached', 'ada', 'ada@blog.example', false, '', 'secret');
wp_insert_user(['user_login' => 'bob', 'user_pass' => 'secret', 'user_email' => 'bob@blog.example', 'role' => 'author']);
wp_insert_post(['post_title' => 'Only for ada', 'post_status' => 'private', 'post_author' => 1, 'import_id' => 77]);
"""
#: What differs between two responses even without a cache: Django's masked CSRF token, and the time in WordPress's admin pages.
VOLATILE = re.compile(rb'csrfmiddlewaretoken" value="\w+|"time":"\d+"')


@dataclass
class Visitor:
    name: str
    host: str
    cookies: dict[str, str] = field(default_factory=dict)

    def ask(self, port: int, target: str, form: dict[str, str] | None = None) -> tuple[int, bytes, str]:
        """The status, the body and `Cache-Status`. Only forms change the cookies, so that the stranger stays one."""
        fields = {"host": self.host, "content-type": "application/x-www-form-urlencoded"}
        if self.cookies:
            fields["cookie"] = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("POST" if form else "GET", target, urllib.parse.urlencode(form) if form else None, fields)
            response = connection.getresponse()
            for line in response.headers.get_all("set-cookie", []) if form else []:
                self.cookies |= {name: morsel.value for name, morsel in http.cookies.SimpleCookie(line.split(";")[0]).items()}
            return response.status, VOLATILE.sub(b"", response.read()), response.headers.get("cache-status", "")


@dataclass
class Site:
    host: str
    port: int
    pages: list[str]
    log_in: Callable[[Visitor, int], object]


@dataclass
class Lab:
    folder: Path
    stack: contextlib.ExitStack

    def serve(self, port: int, *command: object) -> None:
        process = Process([str(word) for word in command], self.folder / f"{port}.log")
        self.stack.callback(process.stop)
        until = time.monotonic() + 120
        while process.alive() and time.monotonic() < until:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    return
            time.sleep(0.1)
        sys.exit(f"{command[0]} does not start: {process.said()}")


def run(*command: object) -> None:
    subprocess.run([str(word) for word in command], check=True, stdout=subprocess.DEVNULL)


def django(lab: Lab) -> Site:
    (port,) = free_ports(1)
    sites = HERE.parent / "applications" / "sites"
    lab.serve(port, "env", "-C", lab.folder, f"PYTHONPATH={sites}", "/usr/bin/python3", "-B", HERE / "django_pages.py", port)

    def log_in(user: Visitor, port: int) -> None:
        user.cookies["csrftoken"] = token = "a" * 32
        user.ask(port, "/admin/login/", {"username": user.name, "password": "secret", "csrfmiddlewaretoken": token})

    pages = ["/plain", "/minute", "/public", "/admin/", "/admin/auth/user/", "/static/admin/css/base.css", "/missing"]
    return Site("shop.example", port, pages, log_in)


def wordpress(lab: Lab) -> Site:
    database, port = free_ports(2)
    own = ["--no-defaults", "--user=root", f"--datadir={lab.folder / 'mariadb'}"]
    run("mariadb-install-db", *own, "--skip-test-db")
    (setup := lab.folder / "setup.sql").write_text("CREATE DATABASE shop;\n")
    places = [f"--port={database}", "--bind-address=127.0.0.1", f"--socket={lab.folder / 'socket'}", f"--init-file={setup}"]
    lab.serve(database, tools.find("mariadbd"), *own, *places, "--skip-grant-tables")
    root = shutil.copytree(THEME.parents[2], lab.folder / "wordpress", ignore=shutil.ignore_patterns(".htaccess"))
    shutil.copy(HERE.parent / "day" / "sites" / "wp-config.php", root)
    php = ["env", f"DB_HOST=127.0.0.1:{database}", "DB_PASSWORD=", "php"]
    run(*php, "-r", INSTALL, root)
    lab.serve(port, *php, "-S", f"127.0.0.1:{port}", "-t", root)

    def log_in(user: Visitor, port: int) -> None:
        user.ask(port, "/wp-login.php", {"log": user.name, "pwd": "secret"})

    pages = ["/", "/?p=1", "/?p=77", "/?s=only", "/?feed=rss2", "/?rest_route=/wp/v2/posts", "/wp-admin/tools.php"]
    return Site("blog.example", port, [*pages, "/wp-includes/css/admin-bar.css"], log_in)


def hugo(lab: Lab) -> Site:
    (port,), site = free_ports(1), lab.folder / "hugo"
    run("hugo", "new", "site", site)
    (site / "layouts" / "_default").mkdir(exist_ok=True)
    (site / "layouts" / "_default" / "single.html").write_text("<h1>{{ .Title }}</h1>{{ .Content }}")
    (site / "layouts" / "_default" / "list.html").write_text("{{ range .Site.RegularPages }}{{ .Title }}{{ end }}")
    (site / "content" / "post.md").write_text("---\ntitle: A post\n---\n" + "Some *text*.\n\n" * 5000)
    run("hugo", "--quiet", "--source", site)
    (site / "nginx.conf").write_text(f"""daemon off; master_process off; pid pid; error_log errors; events {{}}
        http {{ access_log off; server {{ listen 127.0.0.1:{port}; root public; expires 1h; }} }}""")
    lab.serve(port, tools.find("nginx"), "-p", site, "-c", "nginx.conf")
    pages = ["/", "/post/", "/post", "/index.xml", "/sitemap.xml", "/missing"]
    return Site("docs.example", port, pages, lambda user, _: user.cookies.update(analytics=user.name))


def check(lab: Lab, binary: Path, site: Site, cache: str) -> bool:
    (port,), config = free_ports(1), lab.folder / "bellwether.yaml"
    config.write_text(f"""listeners: {{ web: "127.0.0.1:{port}" }}
routes: [{{ cluster: app, cache: {cache} }}]
clusters: {{ app: {{ endpoints: ["127.0.0.1:{site.port}"] }} }}
admin: {{ address: "127.0.0.1:0" }}
runtime: {{ overload: off, reload: {{ watch: false }} }}
""")
    lab.serve(port, binary, "run", "-c", config)
    ada, bob, stranger = (Visitor(name, site.host) for name in ("ada", "bob", "stranger"))
    for user in (ada, bob):
        site.log_in(user, port)
    wrong, hits, personal = 0, 0, 0
    for page in site.pages:
        direct = {visitor.name: visitor.ask(site.port, page)[:2] for visitor in (ada, bob, stranger)}
        personal += len(set(direct.values())) == 3
        for visitor in itertools.chain((ada, stranger, bob), (stranger, ada, bob)):
            status, body, said = visitor.ask(port, page)
            hits += "; hit" in said
            if (status, body) != direct[visitor.name]:
                wrong += 1
                at = max(0, len(os.path.commonprefix([body, direct[visitor.name][1]])) - 60)
                print(f"  {visitor.name} gets another {page}: {status}, {said}: {body[at : at + 120]!r}")
    print(f"{site.host}, cache: {cache}: {wrong} differences, {hits} hits, {personal} of {len(site.pages)} pages differ for all three")
    # Without hits or personal pages, nothing would have been tested.
    return wrong == 0 and (hits > 0 or cache == "true") and (personal > 0 or site.host == "docs.example")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    binary = Path(sys.argv[1]).resolve()
    if subprocess.run(["dpkg", "-s", *PACKAGES.split()], capture_output=True, check=False).returncode != 0:
        tools.install(PACKAGES.split())
    os.environ.pop("PGHOST", None)
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        lab = Lab(Path(folder), stack)
        sites = [start(lab) for start in (django, wordpress, hugo)]
        results = [check(lab, binary, site, cache) for site in sites for cache in ("true", "{ ttl: 1h }")]
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
