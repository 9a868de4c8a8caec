"""A Django project keeps its jobs when it moves to PostgreSQL, or restores a backup."""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
from pathlib import Path

import pytest

from support.offline.loopback_only import python_path
from support.processes import program
from support.servers.postgres_server import PostgresServer

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(240)]

MODULE = "support.shop.manage"
MANAGE = (sys.executable, "-m", MODULE)
RUN_A_JOB = """
import asyncio
from everbell.django.registry import project_jobs
from django.core.management import call_command

async def main():
    async with project_jobs().running():
        await asyncio.to_thread(call_command, "everbell", "job", "run", "token", "--wait")

asyncio.run(main())
"""
NODE_IN_A_TEST = """
from django.test import TransactionTestCase
from everbell.django.registry import project_jobs

class Node(TransactionTestCase):
    async def test_starts(self):
        async with project_jobs().running():
            pass
"""


class Project:
    """The shop in its own directory, at first on SQLite."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.env = {
            **os.environ,
            "DJANGO_SETTINGS_MODULE": "own_settings",
            "PYTHONPATH": python_path(home),
            "SHOP_DIR": str(home),
        }
        self.configure("")
        self.manage("migrate")

    def configure(self, line: str) -> None:
        (self.home / "own_settings.py").write_text(f"from support.shop.settings import *\n{line}")

    def manage(self, words: str, *, fails: bool = False, stdin: Path | None = None) -> str:
        done = program.run_django(MODULE, shlex.split(words), self.home, self.env, stdin)
        output = done.stdout + done.stderr
        assert bool(done.returncode) == fails, output
        assert "DROP" not in output
        return output

    def add_job_with_secret(self) -> None:
        (self.home / "token").write_text("swordfish")
        self.manage("everbell secret set TOKEN", stdin=self.home / "token")
        self.manage(
            "everbell job create token --env 'T=${secret.TOKEN}' -- sh -c 'test $T = swordfish'"
        )

    def jobs(self) -> dict[str, bool]:
        jobs = json.loads(self.manage("everbell job list --json"))["data"]
        return {job["uuid"]: job["enabled"] for job in jobs}


def advised(output: str) -> str:
    # A command repeats how it was typed, but a line in the log can't.
    manage = f"(?:manage.py|{re.escape(shlex.join(MANAGE))})"
    return re.findall(rf"`{manage} (everbell migrate [^`]+)`", output)[0]


@pytest.mark.parametrize("order", ["data first", "setting first", "hurried"])
def test_all_jobs_arrive_and_the_project_still_owns_them(
    tmp_path: Path, postgres_server: PostgresServer, order: str
) -> None:
    project = Project(tmp_path)
    project.add_job_with_secret()
    jobs = project.jobs()
    database = postgres_server.new_database()

    if order == "data first":
        moved = project.manage(f"everbell migrate --to {postgres_server.url(database)}")
        assert "DATABASES" in moved
        assert "DATABASES" in project.manage("everbell job list", fails=True)
    project.env["SHOP_POSTGRES"] = f"{postgres_server.port}/{database}"
    if order == "setting first":
        moved = project.manage(advised(project.manage("everbell job list", fails=True)))
    if order == "hurried":
        warning = project.manage("migrate")
        (statement,) = re.findall(r"`(ALTER [^`]+)`", warning)
        assert statement in project.manage(advised(warning), fails=True)
        postgres_server.sql(statement, database)
        moved = project.manage(advised(warning))

    assert f"{shlex.join(MANAGE)} migrate" in moved
    assert not re.search(r"\.everbell|database\.url|everbell start|missing", moved)
    assert not re.search("weren't moved|belongs to|jobs created", project.manage("migrate"))
    assert project.jobs() == jobs
    assert "weren't moved" not in project.manage(f"shell -c {shlex.quote(RUN_A_JOB)}")
    project.configure("SCHEDULED_JOBS = {}")
    assert "retired: clear-sessions" in project.manage("migrate")


@pytest.mark.parametrize("url", ["", "sqlite:///tests.db"])
def test_a_database_for_tests_causes_no_warning_and_no_record(tmp_path: Path, url: str) -> None:
    project = Project(tmp_path)
    project.configure(f"EVERBELL_TEST_DATABASE_URL = {url!r}")
    (tmp_path / "test_node.py").write_text(NODE_IN_A_TEST)

    output = project.manage("test test_node")

    assert "weren't moved" not in output
    assert not (tmp_path / ".everbell-database").exists()


def test_two_projects_in_one_directory_warn_only_when_a_file_is_new(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.configure("DATABASES['default']['NAME'] = BASE_DIR / 'blog.sqlite3'")

    assert "weren't moved" in project.manage("migrate")
    assert "weren't moved" not in project.manage("migrate")
    project.configure("")
    assert "weren't moved" not in project.manage("migrate")


def test_the_backup_of_another_project_causes_a_warning(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.manage("everbell backup copy.db")
    project.configure("DATABASES['default']['NAME'] = BASE_DIR / 'blog.sqlite3'")
    project.manage("migrate")

    assert "another database" in project.manage("everbell restore copy.db --dry-run")


@pytest.mark.parametrize("loss", ["job", "file", "content"])
def test_a_backup_is_restored_with_only_djangos_key(tmp_path: Path, loss: str) -> None:
    project = Project(tmp_path)
    project.add_job_with_secret()
    project.manage("everbell backup copy.db")
    file = tmp_path / "db-everbell.sqlite3"
    {
        "job": lambda: project.manage("everbell job delete token --yes"),
        "file": file.unlink,
        "content": lambda: file.write_text("damaged" * 1000),
    }[loss]()

    output = project.manage("everbell restore copy.db --yes")

    assert "decrypt" not in output
    assert "another database" not in output
    assert not (tmp_path / ".everbell").exists()
    assert [path.name for path in tmp_path.glob("copy.db*")] == ["copy.db"]
    project.manage(f"shell -c {shlex.quote(RUN_A_JOB)}")


def test_a_restore_names_djangos_key_if_that_has_changed(tmp_path: Path) -> None:
    project = Project(tmp_path)
    project.add_job_with_secret()
    project.manage("everbell backup copy.db")
    project.configure("SECRET_KEY = 'another'")

    assert "SECRET_KEY_FALLBACKS" in project.manage("everbell restore copy.db --dry-run")
    project.configure("SECRET_KEY_FALLBACKS = [SECRET_KEY]\nSECRET_KEY = 'another'")
    assert "decrypt" not in project.manage("everbell restore copy.db --dry-run")


def test_a_restored_postgresql_is_prepared_with_only_djangos_key(
    tmp_path: Path, postgres_server: PostgresServer
) -> None:
    project = Project(tmp_path)
    project.env["SHOP_POSTGRES"] = f"{postgres_server.port}/{postgres_server.new_database()}"
    project.manage("migrate")

    project.manage("everbell restore --after-pg-restore --hold --yes")

    assert json.loads(project.manage("everbell hold list --json"))["data"]
