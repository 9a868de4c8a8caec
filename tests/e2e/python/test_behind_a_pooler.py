"""Django and FastAPI behind PgBouncer, and what Everbell's commands say about their database."""

import contextlib
import os
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from support.offline.loopback_only import python_path
from support.processes import program
from support.processes.free_ports import free_port
from support.processes.nodes import until
from support.processes.web_servers import WebServer, rows
from support.servers.pgbouncer import pgbouncer

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
with_pgbouncer = pytest.mark.requires("pgbouncer")

UNAVAILABLE = 7
"""The exit code of a command that can't use its database."""
PASSWORD = "not-for-messages"
SETTINGS = """
from support.shop.settings import BASE_DIR, EVERBELL, SECRET_KEY
INSTALLED_APPS = ["everbell.django"]
DATABASES = {{"default": {database}}}
SCHEDULED_JOBS = {{"tick": {{"function": "ticks.tick", "schedule": "every 1 second"}}}}
"""
TICKS = """
from pathlib import Path
def tick():
    Path("ticked").touch()
"""
WEB = """
from fastapi import FastAPI
from everbell import Everbell

jobs = Everbell()
web = FastAPI(lifespan=jobs.lifespan)

@jobs.job()
def answer():
    return 42

@web.post("/answer")
async def ask():
    run = await answer.run_now()
    return await run.result(60)
"""


class Project:
    """A Django project whose DATABASES has the parts of a URL. Its job writes the file `ticked`."""

    def __init__(self, home: Path, url: str) -> None:
        parts = urlsplit(url)
        database = {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": parts.hostname,
            "PORT": parts.port,
            "NAME": parts.path.removeprefix("/"),
            "USER": parts.username,
            "PASSWORD": PASSWORD,
        }
        home.mkdir(exist_ok=True)
        (home / "settings.py").write_text(SETTINGS.format(database=database))
        (home / "ticks.py").write_text(TICKS)
        self.home = home
        self.env = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "settings",
            "PYTHONPATH": python_path(home),
            "SHOP_DIR": str(home),
        }

    def manage(self, *words: str, code: int = 0) -> str:
        """Run a command, check its exit code, and return what it has printed on one line."""
        done = program.run_django("support.shop.manage", list(words), self.home, self.env)
        printed = " ".join(f"{done.stdout} {done.stderr}".split())
        assert done.returncode == code, printed
        return printed

    @contextlib.contextmanager
    def runner(self):
        command = [sys.executable, "-m", "support.shop.manage", "scheduled_jobs_runner"]
        with subprocess.Popen(command, cwd=self.home, env=self.env) as process:
            try:
                yield
            finally:
                process.terminate()


def assert_names_djangos_database(printed: str, url: str) -> None:
    assert url.partition("@")[2] in printed
    assert "DATABASES" in printed
    assert "database.url" not in printed
    assert PASSWORD not in printed


@with_pgbouncer
def test_migrate_and_the_runner_work_in_transaction_mode(postgres_server, tmp_path):
    with pgbouncer(postgres_server, "pool_mode = transaction") as url:
        project = Project(tmp_path, url)

        project.manage("migrate")

        with project.runner():
            until((tmp_path / "ticked").exists, 60, "the job runs")


@with_pgbouncer
def test_migrate_names_a_pooler_in_statement_mode(postgres_server, tmp_path):
    # Django's own migrations need transactions too, so none of them may be left.
    database = postgres_server.new_database()
    Project(tmp_path / "direct", postgres_server.url(database)).manage("migrate")

    with pgbouncer(postgres_server, "pool_mode = statement", database=database) as url:
        printed = Project(tmp_path / "pooled", url).manage("migrate", code=1)

    assert "is a pooler in statement mode" in printed
    assert_names_djangos_database(printed, url)


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        ("postgresql://postgres@127.0.0.1:{closed_port}/shop", "can't be reached"),
        ("postgresql://postgres@127.0.0.1:{port}/missing", "does not exist"),
        ("postgresql://password_role@127.0.0.1:{port}/postgres", "refuses the password"),
    ],
    ids=["unreachable", "missing", "password"],
)
def test_doctor_names_the_host_and_djangos_setting(postgres_server, tmp_path, template, problem):
    url = template.format(port=postgres_server.port, closed_port=free_port())

    printed = Project(tmp_path, url).manage("everbell", "doctor", code=UNAVAILABLE)

    assert problem in printed
    assert_names_djangos_database(printed, url)


@with_pgbouncer
def test_a_node_inside_fastapi_runs_a_job_in_transaction_mode(postgres_server, tmp_path):
    (tmp_path / "web.py").write_text(WEB)
    database = postgres_server.migrated_database()

    with (
        pgbouncer(postgres_server, "pool_mode = transaction", database=database) as url,
        WebServer("uvicorn --port {port} web:web", tmp_path, url) as server,
    ):
        answer = server.request("/answer")
        server.stop()

    assert answer == "42"
    assert rows(postgres_server.url(database), "SELECT state FROM nodes") == [("left",)]
