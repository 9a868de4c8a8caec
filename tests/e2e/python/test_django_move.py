"""A Django project keeps its jobs when it moves to PostgreSQL, or restores a backup.

`migrate` is Django's command, and `everbell migrate` moves Everbell's data between databases.
The project declares the job `clear-sessions`. The added job `token` succeeds only if its secret can
be decrypted, for which Django's SECRET_KEY is the only key.
"""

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
MANAGE = shlex.join([sys.executable, "-m", MODULE])
EVERBELL_FILE = "db-everbell.sqlite3"
LEFT_BEHIND = "weren't moved"
"""Part of the warning that the jobs are still in the previous database."""
RUN_THE_JOB_TOKEN = """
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
        """Use the shop's settings, followed by this code."""
        (self.home / "own_settings.py").write_text(f"from support.shop.settings import *\n{line}")

    def set_databases(self, server: PostgresServer, database: str) -> None:
        """Change Django's setting DATABASES to PostgreSQL."""
        self.env["SHOP_POSTGRES"] = f"{server.port}/{database}"

    def manage(self, words: str, *, fails: bool = False, stdin: Path | None = None) -> str:
        """Run `manage.py`, check whether it fails, and return its output."""
        done = program.run_django(MODULE, shlex.split(words), self.home, self.env, stdin)
        output = done.stdout + done.stderr
        assert bool(done.returncode) == fails, output
        assert "DROP" not in output, "no advice may destroy data"
        return output

    def add_job_with_secret(self) -> None:
        (self.home / "token").write_text("swordfish")
        self.manage("everbell secret set TOKEN", stdin=self.home / "token")
        self.manage(
            "everbell job create token --env 'T=${secret.TOKEN}' -- sh -c 'test $T = swordfish'"
        )

    def run_job_with_secret(self) -> str:
        """Check that the job succeeds on a new node, and return the output."""
        return self.manage(f"shell -c {shlex.quote(RUN_THE_JOB_TOKEN)}")

    def jobs(self) -> dict[str, bool]:
        """Return whether each job is enabled, by its UUID."""
        jobs = json.loads(self.manage("everbell job list --json"))["data"]
        return {job["uuid"]: job["enabled"] for job in jobs}


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


@pytest.fixture
def jobs(project: Project) -> dict[str, bool]:
    """The project's jobs before a move, including `token`."""
    project.add_job_with_secret()
    return project.jobs()


def advised_move(output: str) -> str:
    """Return the first `everbell migrate ...` that a message advises."""
    # A command repeats how it was typed, but a line in the log can't.
    manage = f"(?:manage.py|{re.escape(MANAGE)})"
    return re.findall(rf"`{manage} (everbell migrate [^`]+)`", output)[0]


def assert_the_move_is_complete(project: Project, move_output: str, jobs: dict[str, bool]) -> None:
    # The move advises Django's next step, and none of those for a standalone node.
    assert f"{MANAGE} migrate" in move_output
    for standalone_advice in (".everbell", "database.url", "everbell start", "missing"):
        assert standalone_advice not in move_output

    # Django's `migrate` recognizes the database as its own, and finds its jobs there.
    output = project.manage("migrate")
    assert LEFT_BEHIND not in output
    assert "belongs to" not in output
    assert "jobs created" not in output
    assert project.jobs() == jobs

    # The secret has arrived, and a node starts without a warning.
    assert LEFT_BEHIND not in project.run_job_with_secret()

    # The project still owns its job, so removing it from the settings retires it.
    project.configure("SCHEDULED_JOBS = {}")
    assert "retired: clear-sessions" in project.manage("migrate")


def test_jobs_can_move_before_the_setting_changes(project, jobs, postgres_server):
    database = postgres_server.new_database()

    # The move asks for the change of the setting, and commands fail until that is done.
    move_output = project.manage(f"everbell migrate --to {postgres_server.url(database)}")
    assert "DATABASES" in move_output
    assert "DATABASES" in project.manage("everbell job list", fails=True)
    project.set_databases(postgres_server, database)

    assert_the_move_is_complete(project, move_output, jobs)


@pytest.mark.deep
def test_if_the_setting_changes_first_a_command_advises_the_move(project, jobs, postgres_server):
    project.set_databases(postgres_server, postgres_server.new_database())

    error = project.manage("everbell job list", fails=True)
    move_output = project.manage(advised_move(error))

    assert_the_move_is_complete(project, move_output, jobs)


@pytest.mark.deep
def test_if_djangos_migrate_runs_first_it_advises_how_to_make_room(project, jobs, postgres_server):
    database = postgres_server.new_database()
    project.set_databases(postgres_server, database)

    # Django's `migrate` fills the new database, and warns with a statement and a command.
    warning = project.manage("migrate")
    [set_schema_aside] = re.findall(r"`(ALTER [^`]+)`", warning)
    move = advised_move(warning)

    # The command alone fails, and repeats the statement. After the statement, it works.
    assert set_schema_aside in project.manage(move, fails=True)
    postgres_server.sql(set_schema_aside, database)
    move_output = project.manage(move)

    assert_the_move_is_complete(project, move_output, jobs)


@pytest.mark.parametrize("url", ["", "sqlite:///tests.db"])
def test_a_database_for_tests_causes_no_warning_and_no_record(project, url):
    project.configure(f"EVERBELL_TEST_DATABASE_URL = {url!r}")
    (project.home / "test_node.py").write_text(NODE_IN_A_TEST)

    output = project.manage("test test_node")

    assert LEFT_BEHIND not in output
    assert not (project.home / ".everbell-database").exists()


def test_two_projects_in_one_directory_warn_only_when_a_file_is_new(project):
    # Only the first `migrate` of the second project warns.
    project.configure("DATABASES['default']['NAME'] = BASE_DIR / 'blog.sqlite3'")
    assert LEFT_BEHIND in project.manage("migrate")
    assert LEFT_BEHIND not in project.manage("migrate")

    # The first project doesn't warn either.
    project.configure("")
    assert LEFT_BEHIND not in project.manage("migrate")


def test_the_backup_of_another_project_causes_a_warning(project):
    project.manage("everbell backup copy.db")
    project.configure("DATABASES['default']['NAME'] = BASE_DIR / 'blog.sqlite3'")
    project.manage("migrate")

    assert "another database" in project.manage("everbell restore copy.db --dry-run")


def delete_the_job(project: Project) -> None:
    project.manage("everbell job delete token --yes")


def delete_the_file(project: Project) -> None:
    (project.home / EVERBELL_FILE).unlink()


def damage_the_file(project: Project) -> None:
    (project.home / EVERBELL_FILE).write_text("damaged" * 1000)


@pytest.mark.parametrize("lose_data", [delete_the_job, delete_the_file, damage_the_file])
def test_a_backup_is_restored_with_only_djangos_key(project, lose_data):
    project.add_job_with_secret()
    project.manage("everbell backup copy.db")
    lose_data(project)

    output = project.manage("everbell restore copy.db --activate --yes")

    assert "decrypt" not in output
    assert "another database" not in output

    # There is no file with keys, neither in the project nor beside the backup.
    backup_files = [path.name for path in project.home.glob("copy.db*")]
    assert not (project.home / ".everbell").exists()
    assert backup_files == ["copy.db"]
    project.run_job_with_secret()


def test_no_runner_starts_on_a_copy_until_the_advised_command(project):
    project.add_job_with_secret()
    project.manage("everbell backup copy.db")
    delete_the_file(project)
    project.manage("everbell restore copy.db --yes")

    refusal = project.manage("scheduled_jobs_runner", fails=True)

    assert " everbell restore --activate`" in refusal
    project.manage("everbell restore --activate")
    project.run_job_with_secret()


def test_a_restore_names_djangos_key_if_that_has_changed(project):
    project.add_job_with_secret()
    project.manage("everbell backup copy.db")

    project.configure("SECRET_KEY = 'another'")
    assert "SECRET_KEY_FALLBACKS" in project.manage("everbell restore copy.db --dry-run")

    project.configure("SECRET_KEY_FALLBACKS = [SECRET_KEY]\nSECRET_KEY = 'another'")
    assert "decrypt" not in project.manage("everbell restore copy.db --dry-run")


def test_a_restored_postgresql_is_prepared_with_only_djangos_key(project, postgres_server):
    project.set_databases(postgres_server, postgres_server.new_database())
    project.manage("migrate")

    project.manage("everbell restore --after-pg-restore --hold --yes")

    holds = json.loads(project.manage("everbell hold list --json"))["data"]
    assert holds
