import contextlib
import os
import time
from collections.abc import Iterator
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core import signals
from django.db import connection, models, transaction
from lines import LINGER, TABLE, serve

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "CONN_MAX_AGE": int(os.environ["CONN_MAX_AGE"])}})
django.setup()


class Note(models.Model):
    key = models.TextField()

    class Meta:
        app_label = "notes"
        db_table = TABLE


@contextlib.contextmanager
def request() -> Iterator[None]:
    """On these signals Django closes connections that are old or broken."""
    signals.request_started.send(None)
    try:
        yield
    finally:
        signals.request_finished.send(None)


def connect(text: str) -> None:
    url = urlsplit(text)
    connection.settings_dict.update(HOST=url.hostname, PORT=url.port, USER=url.username, PASSWORD=url.password, NAME=url.path[1:])


def write(key: str) -> None:
    with request(), transaction.atomic():
        Note.objects.create(key=key)
        time.sleep(LINGER)


def read(key: str) -> str:
    with request():
        return "found" if Note.objects.filter(key=key) else "missing"


serve(open=connect, write=write, read=read, close=lambda _: connection.close())
