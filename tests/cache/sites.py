"""Installs and starts the web applications, and lists the pages to visit."""

import os
import shutil
from pathlib import Path

from lab import HERE, RECIPES, Lab, Page, Site, Visitor, debian, free_ports, run, tools

NODE_PACKAGES = ("express@5", "cookie-session@2")
#: For Django, WordPress and Hugo. The long lifetime would show any page that is shared by mistake.
LONG_TTL = ("true", "{ ttl: 1h }")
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


def django(lab: Lab) -> Site:
    debian("python3-django")
    os.environ.pop("PGHOST", None)
    (port,), host = free_ports(1), "shop.example"
    sites = HERE.parent / "applications" / "sites"
    server = lab.serve(port, "env", "-C", lab.folder, f"PYTHONPATH={sites}", "/usr/bin/python3", "-B", HERE / "django_pages.py", port)

    def log_in(name: str, port: int) -> Visitor:
        user = Visitor(name, host, {"csrftoken": (token := "a" * 32)})
        user.ask(port, Page("/admin/login/"), {"username": name, "password": "secret", "csrfmiddlewaretoken": token})
        return user

    targets = ["/plain", "/minute", "/public", "/admin/", "/admin/auth/user/", "/static/admin/css/base.css", "/missing"]
    return Site(host, server, [*map(Page, targets)], log_in, LONG_TTL, restarts=False)


def wordpress(lab: Lab) -> Site:
    debian("mariadb-server-core", "php-cli", "php-mysql", "wordpress", "wordpress-theme-twentytwentythree")
    (database, port), host = free_ports(2), "blog.example"
    own = ["--no-defaults", "--user=root", f"--datadir={lab.folder / 'mariadb'}"]
    run("mariadb-install-db", *own, "--skip-test-db")
    (setup := lab.folder / "setup.sql").write_text("CREATE DATABASE shop;\n")
    places = [f"--port={database}", "--bind-address=127.0.0.1", f"--socket={lab.folder / 'socket'}", f"--init-file={setup}"]
    lab.serve(database, tools.find("mariadbd"), *own, *places, "--skip-grant-tables")
    root = shutil.copytree(THEME.parents[2], lab.folder / "wordpress", ignore=shutil.ignore_patterns(".htaccess"))
    shutil.copy(HERE.parent / "day" / "sites" / "wp-config.php", root)
    php = ["env", f"DB_HOST=127.0.0.1:{database}", "DB_PASSWORD=", "php"]
    run(*php, "-r", INSTALL, root)
    server = lab.serve(port, *php, "-S", f"127.0.0.1:{port}", "-t", root)

    def log_in(name: str, port: int) -> Visitor:
        user = Visitor(name, host)
        user.ask(port, Page("/wp-login.php"), {"log": name, "pwd": "secret"})
        return user

    targets = ["/", "/?p=1", "/?p=77", "/?s=only", "/?feed=rss2", "/?rest_route=/wp/v2/posts", "/wp-admin/tools.php"]
    pages = [*map(Page, targets), Page("/wp-includes/css/admin-bar.css")]
    return Site(host, server, pages, log_in, LONG_TTL, restarts=False, without_hits=("true",))


def hugo(lab: Lab) -> Site:
    debian("hugo", "nginx")
    (port,), site, host = free_ports(1), lab.folder / "hugo", "docs.example"
    run("hugo", "new", "site", site)
    (site / "layouts" / "_default").mkdir(exist_ok=True)
    (site / "layouts" / "_default" / "single.html").write_text("<h1>{{ .Title }}</h1>{{ .Content }}")
    (site / "layouts" / "_default" / "list.html").write_text("{{ range .Site.RegularPages }}{{ .Title }}{{ end }}")
    (site / "content" / "post.md").write_text("---\ntitle: A post\n---\n" + "Some *text*.\n\n" * 5000)
    run("hugo", "--quiet", "--source", site)
    (site / "nginx.conf").write_text(f"""daemon off; master_process off; pid pid; error_log errors; events {{}}
        http {{ access_log off; server {{ listen 127.0.0.1:{port}; root public; expires 1h; }} }}""")
    server = lab.serve(port, tools.find("nginx"), "-p", site, "-c", "nginx.conf")
    pages = [*map(Page, ["/", "/post/", "/post", "/index.xml", "/sitemap.xml", "/missing"])]
    return Site(host, server, pages, lambda name, _: Visitor(name, host, {"analytics": name}), LONG_TTL, restarts=False, personal=False)


def express(lab: Lab) -> Site:
    home = tools.CACHE / "express"
    if not (home / "node_modules" / "express").exists():
        if not tools.find("npm"):
            debian("npm")
        run("npm", "install", "--silent", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix", home, *NODE_PACKAGES)
    (port,) = free_ports(1)
    server = lab.serve(port, "env", f"NODE_PATH={home / 'node_modules'}", "node", HERE / "express_site.cjs", port, write_files(lab))
    pages = [
        *downloads(),
        Page("/static/site.css", statuses=(200, 200, 200), survives=RECIPES),
        Page("/news", statuses=(200, 200, 200), survives=RECIPES[1:]),
        Page("/api/usage", tenant_header="X-Scope-OrgID", statuses=(200, 200, 200)),
        Page("/api/export", tenant_header="X-Scope-OrgID", statuses=(200, 200, 401)),
    ]
    return Site("files.example", server, pages, log_in_to_files)


def symfony(lab: Lab) -> Site:
    debian("php-cli", "php-symfony-http-kernel", "php-symfony-mime")
    (port,) = free_ports(1)
    server = lab.serve(port, "php", "-S", f"127.0.0.1:{port}", "-t", write_files(lab), HERE / "symfony_site.php")
    pages = [
        *downloads(),
        Page("/about", statuses=(200, 200, 200), survives=RECIPES),
        Page("/news", statuses=(200, 200, 200), survives=RECIPES),
        Page("/account", statuses=(200, 200, 200)),
    ]
    return Site("files.example", server, pages, log_in_to_files)


def write_files(lab: Lab) -> Path:
    """The users' files have the same size and date, and thus the same validators, so a revalidation cannot tell them apart."""
    folder = lab.folder / "files"
    (folder / "static").mkdir(parents=True)
    (folder / "static" / "site.css").write_text("body { margin: 0 }\n")
    for name in ("ada", "bob", "any"):
        (file := folder / f"{name}.txt").write_text(f"{name} may read this.\n" * 100)
        os.utime(file, (1_700_000_000, 1_700_000_000))
    return folder


def downloads() -> list[Page]:
    """The pages at which both Express and Symfony send each user their own file."""
    return [
        Page("/invoice", statuses=(200, 200, 401)),
        Page("/invoice", {"Range": "bytes=0-9"}, statuses=(206, 206, 401)),
        Page("/report", statuses=(200, 200, 401)),
        Page("/avatar", statuses=(200, 200, 200)),
    ]


def log_in_to_files(name: str, port: int) -> Visitor:
    user = Visitor(name, "files.example")
    user.ask(port, Page("/login"), {"name": name, "password": "secret"})
    return user
