"""Django's ORM. By default it connects for each request."""

import sys

from driver import PROGRAMS, SqlStack


class DjangoSql(SqlStack):
    name = "django-sql"
    table = "django_notes"
    keeps_connections = False
    may_be_bound = False

    async def install(self) -> None:
        self.command = [sys.executable, PROGRAMS / "django_notes.py"]
        self.environment["CONN_MAX_AGE"] = "600" if self.keeps_connections else "0"


class DjangoKept(DjangoSql):
    name = "django-kept"
    table = "django_kept_notes"
    keeps_connections = True
