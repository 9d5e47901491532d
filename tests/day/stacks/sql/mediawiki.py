"""Debian's MediaWiki under Apache, and a visitor who makes pages. A request logs in, takes advisory locks, and may use two connections."""

import json
from typing import Any

import aiohttp

import apache
import programs
from driver import PROGRAMS, SqlStack, SqlUser
from lab import free_ports
from stack import Failed, Instance, accepts


class Visitor(SqlUser):
    async def request(self, method: str, path: str, *expected: int, **more: Any) -> tuple[int, str]:
        """One Apache serves all visitors, so each request says where its database is."""
        headers = {"x-database": f"postgresql://shop:{self.password}@{self.way.address()}/postgres"}
        async with aiohttp.request(method, f"http://{self.stack.address}{path}", headers=headers, allow_redirects=False, **more) as answer:
            text = await answer.text()
            if answer.status not in expected:
                raise Failed(f"{answer.status} {text[max(0, text.find('Wikimedia')) :][:200]}")
            return answer.status, text

    async def write(self, key: str) -> None:
        form = {"action": "edit", "format": "json", "title": f"N{key}", "text": f"A note on {key}.", "token": "+\\"}
        _, text = await self.request("POST", "/api.php", 200, data=form)
        if error := json.loads(text).get("error"):
            raise Failed(error["info"].rpartition("Exception caught: ")[2])

    async def read(self, key: str) -> bool:
        status, _ = await self.request("GET", f"/index.php?title=N{key}&action=raw", 200, 404)
        return status == 200


class MediaWiki(SqlStack):
    name = "mediawiki"
    user = Visitor
    table = "mediawiki.page"
    keeps_connections = False
    has_plain_table = False
    clients = 16
    connections = 2
    reads_per_write = 3
    # An edit takes a core for a third of a second.
    pause = 2.0

    def use_pool(self, held: int = 0) -> None:
        """Both visitors can be at one proxy, and would fill a smaller pool while each waits for its second connection."""
        self.pool = 3 + held

    async def prepare(self) -> None:
        apache.install()
        root = programs.debian_file("share/mediawiki/api.php", "mediawiki").parent
        programs.debian_file("lib/php/*/pgsql.so", "php-pgsql")
        home = self.lab.folder / "mediawiki"
        home.mkdir()
        login = self.database.login(self.database.primary)
        (port,) = free_ports(1)
        settings = home / "LocalSettings.php"
        await self.lab.run(
            programs.debian("php", "php-cli"),
            root / "maintenance/install.php",
            "--dbtype=postgres",
            "--dbname=postgres",
            f"--dbserver={login['host']}",
            f"--dbport={login['port']}",
            "--dbuser=shop",
            f"--dbpass={login['password']}",
            "--installdbuser=postgres",
            "--installdbpass=unused",
            f"--server=http://127.0.0.1:{port}",
            "--scriptpath=",
            f"--confpath={home}",
            "--pass=only for this test",
            "Day",
            "Ada",
            MW_CONFIG_FILE=str(settings),
        )
        settings.write_text(settings.read_text() + (PROGRAMS / "LocalSettings.php").read_text().removeprefix("<?php"))
        settings.chmod(0o644)
        apache.write_config(self.lab, "127.0.0.1", root, spare_servers=16)
        await self.lab.start("mediawiki", *apache.command(self.lab, port), MW_CONFIG_FILE=str(settings))
        instance = Instance("", port)
        await self.lab.until("Apache", lambda: accepts(instance))
        self.address = instance.address

    def all_keys(self) -> str:
        """A second edit with the same text would make no revision, so only lost writes show."""
        return "SELECT substr(page_title, 2) FROM mediawiki.page JOIN mediawiki.revision ON rev_page = page_id"

    def read_statement(self) -> str:
        return 'SELECT%FROM "page"%page_title%'
