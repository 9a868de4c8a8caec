"""After an upgrade, a master with `--preload` forks workers that mix its code with the new files.

A module of the new files then fails if it imports a new name from a module that the master has
already loaded. So give such a name a home in a new module.
"""

import os
import shutil
import signal
from pathlib import Path

import pytest

from support.offline.loopback_only import python_path
from support.processes.nodes import until
from support.processes.web_servers import WebServer
from support.versions.releases import PREVIOUS, checkout

pytestmark = [pytest.mark.e2e]

GUNICORN = "gunicorn --preload --graceful-timeout 3 --bind 127.0.0.1:{port} shop:web"
GEVENT = f"{GUNICORN} --worker-class gevent"
FLASK_SHOP = """
import os
from pathlib import Path
from flask import Flask
from everbell import Everbell

app = Everbell("shop")
web = Flask("shop")

@app.job("@every 1s")
def tick():
    Path(f"tick-{os.getpid()}").touch()

@web.post("/pid")
def pid():
    return str(os.getpid())

app.start_background()
"""
DJANGO_SHOP = """
import os
from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application

def as_admin(view):
    from django.contrib.auth.models import User

    def middleware(request):
        request.user = User(id=1, username="admin", is_staff=True, is_superuser=True)
        return view(request)

    return middleware

settings.configure(
    SECRET_KEY="a key that only this test of the admin uses",
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF="shop",
    STATIC_URL="/static/",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db"}},
    INSTALLED_APPS=[
        *(f"django.contrib.{name}" for name in ("admin", "auth", "contenttypes")),
        "everbell.django",
    ],
    MIDDLEWARE=["shop.as_admin"],
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}],
)
web = get_wsgi_application()

from django.contrib import admin
from django.http import HttpResponse
from django.urls import path
from everbell.django import scheduled
from everbell.django.registry import project_jobs

@scheduled("@every 1s")
def tick():
    open(f"tick-{os.getpid()}", "w").close()

urlpatterns = [path("admin/", admin.site.urls), path("pid", lambda _: HttpResponse(os.getpid()))]
call_command("migrate")
project_jobs().start_background()
"""


def install(home, release):
    files = home / "installed/everbell"
    shutil.rmtree(files, ignore_errors=True)
    shutil.copytree(checkout(release) / "src/everbell", files)


def serve(home, command, program):
    (home / "shop.py").write_text(program)
    path = python_path(home, home / "installed")
    return WebServer(command, home, f"sqlite:///{home}/shop.db", PYTHONPATH=path)


def wait_for_job(home, worker):
    until(Path(home, f"tick-{worker}").exists, 60, "the worker runs a job")


def recycle(server, worker):
    """End a worker, and return the id of the process that answers in its place."""
    os.kill(int(worker), signal.SIGTERM)
    until(lambda: server.log().count("Booting worker") > 1, 60, "the next worker is forked")
    return server.request("/pid")


def test_a_gevent_worker_of_the_previous_release_runs_jobs_with_these_files(tmp_path):
    install(tmp_path, PREVIOUS)
    with serve(tmp_path, GEVENT, FLASK_SHOP) as server:
        first_worker = server.request("/pid")
        wait_for_job(tmp_path, first_worker)

        install(tmp_path, None)
        next_worker = recycle(server, first_worker)

        wait_for_job(tmp_path, next_worker)


def test_the_admin_of_the_previous_release_lists_jobs_with_these_files(tmp_path):
    install(tmp_path, PREVIOUS)
    with serve(tmp_path, GUNICORN, DJANGO_SHOP) as server:
        first_worker = server.request("/pid")
        wait_for_job(tmp_path, first_worker)

        install(tmp_path, None)
        recycle(server, first_worker)

        assert ">tick<" in server.request("/admin/everbell/job/", "GET")


def test_a_worker_that_cannot_import_its_node_still_serves_requests(tmp_path):
    install(tmp_path, None)
    (tmp_path / "installed/everbell/bootstrap/embedded.py").write_text("from os import new_name")

    with serve(tmp_path, GEVENT, FLASK_SHOP) as server:
        assert server.request("/pid").isdigit()
        assert "the node inside shop can't start: cannot import name 'new_name'" in server.log()
