"""Debian's Apache with PHP."""

from pathlib import Path

import programs
from lab import Lab


def install() -> Path:
    """The module for PHP."""
    programs.debian("apache2", "apache2")
    return programs.debian_file("lib/apache2/modules/libphp*.so", "libapache2-mod-php")


def write_config(lab: Lab, host: str, root: Path, spare_servers: int = 1) -> None:
    php = install()
    modules = "\n".join(f"LoadModule {name}_module {php.parent}/mod_{name}.so" for name in ("mpm_prefork", "authz_core", "dir"))
    (lab.folder / "apache.conf").write_text(f"""{modules}
        LoadModule php_module {php}
        ServerName {host}
        User www-data
        Group www-data
        ErrorLog apache.log
        StartServers {spare_servers + 1}
        MinSpareServers {spare_servers}
        MaxSpareServers {spare_servers + 9}
        DocumentRoot {root}
        DirectoryIndex index.php
        <FilesMatch "\\.php$">
            SetHandler application/x-httpd-php
        </FilesMatch>
    """)


def command(lab: Lab, port: int) -> list[object]:
    # Apache signals its whole process group, and with NO_DETACH that is one of its own.
    own = ["-C", f"Listen 127.0.0.1:{port}", "-C", f"PidFile apache-{port}.pid"]
    return [programs.debian("apache2", "apache2"), "-DNO_DETACH", "-d", lab.folder, "-f", "apache.conf", *own]
