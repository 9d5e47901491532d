"""Adds pages with Django's usual caching decorators to the site of tests/applications. As a program, it makes the users and serves."""

import sys

import django_site

# Django's models can only be imported after that module has configured it.
# isort: split
from django.contrib.auth.models import User
from django.core.management import call_command
from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.cache import cache_control


def greet(request: HttpRequest) -> HttpResponse:
    return HttpResponse(f"Hello, {request.user}")


django_site.urlpatterns += [
    path("plain", greet),
    path("minute", cache_control(max_age=60)(greet)),
    # Django adds `Vary: Cookie`, which alone keeps the users apart here.
    path("public", cache_control(public=True, max_age=60)(greet)),
]

if __name__ == "__main__":
    call_command("migrate", verbosity=0)
    for name in ("ada", "bob"):
        User.objects.create_superuser(name, password="secret")
    call_command("runserver", f"127.0.0.1:{sys.argv[1]}", "--noreload", "--insecure")
