"""A command that only looks leaves the database of a release as it is; the others say so.

An older release sets up a directory, and the commands of this version run in it. A command that
looks reads an upgraded copy on SQLite and rqlite. On PostgreSQL, it reads the old tables, and
refuses if it can't. A command that changes something upgrades the tables, with a note.
"""

import asyncio
import contextlib
import os
import shlex
import shutil
import sqlite3
import subprocess
import sys

import click
import pytest
from click.shell_completion import ShellComplete

from everbell.bootstrap.storage import check_server, open_store
from everbell.cli.main import cli
from everbell.config.loader import load_settings
from everbell.domain.errors import DatabaseOutdated
from support.callers.cli import everbell
from support.versions.releases import PREVIOUS, RELEASES, ReleasedNode, environment

pytestmark = [pytest.mark.e2e]

OLDER = RELEASES[2]
"""Its tables differ from ours in every kind of database."""
UPGRADE_NOTE = "note: upgrading "
REFUSAL = "back it up, then upgrade it"
FILES = {
    "jobs.toml": '[[jobs]]\nname = "new"\naction = { kind = "command", argv = ["true"] }\n',
    "jobs.json": '[{"name": "new", "action": {"kind": "command", "argv": ["true"]}}]',
    "crontab": "0 3 * * * true\n",
    "sync.timer": "[Timer]\nOnCalendar=daily\n",
    "sync.service": "[Service]\nExecStart=true\n",
}
"""The files that the commands below read."""
OTHER_SCHEDULERS = """
CREATE TABLE task_models AS SELECT 1 AS id, '00000000-0000-4000-8000-000000000001' AS task_id,
    'task' AS name, '' AS description, 'interval:2,units:hours' AS schedule,
    '/bin/true' AS executable, 0 AS is_error, 0 AS is_disabled, NULL AS deleted_at;
CREATE TABLE projects (id); CREATE TABLE jobs (id); CREATE TABLE credentials (id);
"""
SET_UP = (
    "job create a --every 1h -- true", "job edit a --description second", "job run a",
    "alert create ops --to http://127.0.0.1:9/", "limit set db 2", "secret set A -f crontab",
    "credential create --name reader",
)  # fmt: skip
JOB_NAMES = "a\nops\n"
"""What `job list -o name` prints after SET_UP. The alert `ops` is a job too."""
LOOKS = (
    "agent list", "alert list", "backup copy.db", "cluster status", "completion bash",
    "config check", "config path", "config schema", "config show", "credential get reader",
    "credential list", "doctor", "export", "export --crontab", "hold list", "job get a",
    "job history a", "job list", "job list --failing", "job logs a", "job next a", "limit get db",
    "limit list", "logs a", "node list", "person list", "ping a", "project get default",
    "project list", "project secret default", "ps", "run get --job a", "run list",
    "run logs --job a", "run watch --job a --timeout 0.1", "schedule check @daily",
    "schedule explain @daily", "schedule next @daily", "secret get A", "secret list",
    "sign-in check --user ann", "sign-in list", "simulate --down 1h", "status", "stop", "verify",
    "report", "version", "why a",
    "apply -f jobs.toml --plan", "apply -f jobs.toml --dry-run", "backfill a --from 1d --dry-run",
    "import crontab crontab --dry-run", "import crontab crontab --watch --dry-run",
    "import keiji db.db --dry-run", "import machine --dry-run",
    "import scheduler0 . --dry-run", "import systemd sync.timer --as-node --dry-run",
    "migrate --to sqlite:///other.db --plan", "restore copy.db --dry-run",
    "project hosts default", "audit",
    "failed list", "failed retry --dry-run", "failed dismiss --job a --dry-run",
)  # fmt: skip
CHANGES = (
    "agent add web", "agent remove web", "alert create b --to http://127.0.0.1:9/",
    "alert delete ops --yes", "alert edit ops --per-hour 3", "alert test none",
    "apply -f jobs.toml", "backfill a --from 1d --yes", "compact", "credential create",
    "credential grant reader exec", "credential revoke reader --yes", "credential rotate reader",
    "hold all", "hold job a", "hold project default", "hold release 1 --missed skip",
    "import crontab crontab", "import crontab crontab --watch", "import machine",
    "import keiji db.db", "import scheduler0 .",
    "import systemd sync.timer --as-node", "init", "job create b -- true", "job delete a --yes",
    "job disable a", "job edit a --timeout 1m", "job enable a", "job erase-actions a --yes",
    "job import jobs.json", "job resolve a", "job restore a 1", "job run a", "job run-instead a",
    "job skip-next a", "job unskip a", "job expand-homes",
    "limit delete db", "limit set db 3", "migrate --to sqlite:///other.db",
    "node drain n", "node remove n", "node resume n", "open", "person invite ann --role viewer",
    "person remove ann --yes", "person reset ann", "person role ann admin", "project create shop",
    "project delete shop --yes", "run cancel 1-1", "run retry 1-1", "secret delete A --yes",
    "secret rekey --yes", "secret rotate A -f crontab", "secret set B -f crontab",
    "sign-in revoke ann", "failed retry --yes", "failed dismiss --job a --yes", "failed scan",
    "job delete-finished --yes", "project rotate-secret default", "job undelete a",
    "project allow default app", "project disallow default app", "run mark-done 1-1",
)  # fmt: skip
NOT_RUN = (
    "start", "demo", "agent start", "node join", "config init", "credential init",
    "service install --dry-run", "service uninstall --dry-run",
)  # fmt: skip
"""These run until they are stopped, or set up a directory or the machine."""


@pytest.fixture(autouse=True)
def _empty_machine(cron_root, monkeypatch):
    """Let the imports read a machine with one crontab line, instead of this one."""
    monkeypatch.setattr("everbell.compat.crontab.files.ETC", cron_root)
    monkeypatch.setattr("everbell.compat.systemd.units.SYSTEM", (cron_root,))
    monkeypatch.setattr("everbell.importing.timer_jobs.DEFAULT", cron_root)
    monkeypatch.setenv("HOME", str(cron_root))
    (cron_root / "etc").mkdir()
    (cron_root / "etc/crontab").write_text("0 3 * * * root true\n")


def commands(group, path=()):
    """Yield each command with its name; some have several names."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands(command, (*path, name))
        else:
            yield " ".join((*path, name)), command


@pytest.fixture(scope="module")
def all_commands():
    return dict(commands(cli))


def lines_that_call(command, lines, all_commands):
    """Return the lines that begin with any of the command's names."""
    names = [name for name, other in all_commands.items() if other.callback is command.callback]
    prefixes = tuple(f"{name} " for name in names)
    return [line for line in lines if f"{line} ".startswith(prefixes)]


def test_every_command_is_in_one_of_the_lists(all_commands):
    lines = LOOKS + CHANGES + NOT_RUN

    unlisted = [
        name
        for name, command in all_commands.items()
        if not lines_that_call(command, lines, all_commands)
    ]

    assert unlisted == []


@pytest.mark.parametrize("option", ["--plan", "--dry-run"])
def test_every_option_that_only_plans_is_listed_as_looking(all_commands, option):
    lines_with_option = [line for line in LOOKS + NOT_RUN if option in line.split()]

    unlisted = []
    for name, command in all_commands.items():
        has_option = any(option in parameter.opts for parameter in command.params)
        if has_option and not lines_that_call(command, lines_with_option, all_commands):
            unlisted.append(name)

    assert unlisted == []


def set_up_older_release(directory, url=""):
    """Return a node of that release, not started. Its `commands` run the release's code."""
    old = ReleasedNode(OLDER, directory, url)
    for name, text in FILES.items():
        (directory / name).write_text(text)
    with contextlib.closing(sqlite3.connect(directory / "db.db")) as db:
        db.executescript(OTHER_SCHEDULERS)
    old.commands(*SET_UP)
    return old


def run_this_version(directory, line):
    return everbell(directory, os.environ, *shlex.split(line))


def schema_version(directory, file="everbell.db"):
    if (directory / file).exists():
        with contextlib.closing(sqlite3.connect(directory / file)) as db:
            return db.execute("PRAGMA user_version").fetchone()[0]
    return asyncio.run(check_server(load_settings(directory / "everbell.toml", {}))).schema


def look_with_every_command(directory):
    """Run all LOOKS, check that none upgrades or crashes, and return those that were refused."""
    refused = set()
    for line in LOOKS:
        stderr = run_this_version(directory, line).stderr
        assert UPGRADE_NOTE not in stderr, line
        assert "--help" not in stderr, f"`{line}` has a usage error"
        assert "bug" not in stderr, f"`{line}` has crashed"
        if REFUSAL in stderr:
            refused.add(line)
    return refused


def complete_job_name(directory, prefix):
    """Return what a shell offers after `everbell job edit PREFIX`."""
    with contextlib.chdir(directory):
        offered = ShellComplete(cli, {}, "everbell", "").get_completions(["job", "edit"], prefix)
    return [item.value for item in offered]


async def write_without_upgrade(directory):
    settings = load_settings(directory / "everbell.toml", {}).settings
    async with contextlib.AsyncExitStack() as stack:
        store = await open_store(settings, directory)
        stack.push_async_callback(store.close)
        await store.insert_meta("new", "value")


@pytest.mark.parametrize(
    ("database", "may_be_refused", "completions"),
    [
        pytest.param("sqlite", set(), ["ops"], id="sqlite"),
        # `stop` must work, because the older node is stopped before the tables are upgraded.
        pytest.param("postgres", set(LOOKS) - {"stop"}, [], id="postgres"),
        pytest.param("rqlite", set(), [], id="rqlite", marks=pytest.mark.deep),
    ],
)
def test_looking_changes_nothing(database, may_be_refused, completions, url, tmp_path):
    old = set_up_older_release(tmp_path / "node", url)
    old_version = schema_version(old.directory)

    # Neither the commands nor the completion of a shell upgrade the tables.
    refused = look_with_every_command(old.directory)
    assert complete_job_name(old.directory, "o") == completions
    assert schema_version(old.directory) == old_version
    assert refused <= may_be_refused

    # A store that is opened without an upgrade can't write.
    with pytest.raises(DatabaseOutdated):
        asyncio.run(write_without_upgrade(old.directory))

    # The older release still reads its jobs. So does this version, unless it has to refuse.
    assert old.commands("job list -o name") == [JOB_NAMES]
    expected_names = "" if "job list" in refused else JOB_NAMES
    assert run_this_version(old.directory, "job list -o name").stdout == expected_names

    # An upgrade was due all along: `init` does it, and says so.
    init = run_this_version(old.directory, "init")
    assert init.returncode == 0
    assert UPGRADE_NOTE in init.stderr
    assert schema_version(old.directory) > old_version


@pytest.mark.parametrize("database", ["postgres"])
def test_finished_jobs_are_listed_from_the_tables_of_the_last_release(database, url, tmp_path):
    old = ReleasedNode(PREVIOUS, tmp_path / "node", url)
    old.commands("job create a --every 1h -- true")

    done = run_this_version(old.directory, "job list --finished -o name")

    assert done.returncode == 0, done.stderr
    assert done.stdout == "", done.stderr


def test_a_command_that_changes_something_upgrades_and_says_so(tmp_path):
    old = set_up_older_release(tmp_path / "node")
    old_version = schema_version(old.directory)

    for number, line in enumerate(CHANGES):
        fresh_copy = shutil.copytree(old.directory, tmp_path / str(number))

        stderr = run_this_version(fresh_copy, line).stderr

        assert UPGRADE_NOTE in stderr, line
        assert REFUSAL not in stderr, line
        assert schema_version(fresh_copy) != old_version, line


def test_a_command_that_waits_for_a_run_sees_what_the_older_node_does(tmp_path):
    with contextlib.closing(ReleasedNode(PREVIOUS, tmp_path / "node")) as old:
        old_version = schema_version(old.directory)
        old.commands("job create slow -- sh -c 'sleep 1; echo late'")
        old.start()
        old.make("/jobs/slow/runs", {})

        done = run_this_version(old.directory, "run watch --job slow")

        assert done.returncode == 0
        assert done.stdout == "late\n"
        assert schema_version(old.directory) == old_version


DJANGO_SETTINGS = """
SECRET_KEY, USE_TZ, ALLOWED_HOSTS, ROOT_URLCONF = "for-tests-only", True, ["*"], "urls"
INSTALLED_APPS = ["everbell.django"] + [
    f"django.contrib.{it}" for it in ("admin", "auth", "contenttypes", "messages", "sessions")
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [{
    "BACKEND": "django.template.backends.django.DjangoTemplates",
    "APP_DIRS": True,
    "OPTIONS": {"context_processors": [
        "django.template.context_processors.request",
        "django.contrib.auth.context_processors.auth",
        "django.contrib.messages.context_processors.messages",
    ]},
}]
STATIC_URL = "/static/"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
SCHEDULED_JOBS = {"tidy": {"command": "check", "schedule": "0 3 1 1 *", "timeout": 120}}
"""
DJANGO_URLS = """
from django.contrib import admin
from django.urls import path
urlpatterns = [path("admin/", admin.site.urls)]
"""
DJANGO_LOOKS = """
import contextlib, django
django.setup()
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command, execute_from_command_line
from django.test import Client
for line in ("list", "next", "check"):
    call_command("scheduled_jobs", line)
with contextlib.suppress(CommandError):  # it has no such tables
    call_command("scheduled_jobs", "import", "apscheduler", "--dry-run")
call_command("check")
call_command("migrate", "--plan")
call_command("list_unscheduled_commands")
with contextlib.suppress(SystemExit):
    call_command("everbell", "job", "list")
browser = Client()
browser.force_login(User.objects.create_superuser("ann"))
for path in ("", "1/change/", "1/preview/", "runs/", "hold/"):
    page = browser.get(f"/admin/everbell/job/{path}")
    assert page.status_code == 200 and b"schema version" not in page.content, path
assert b"tidy" in browser.get("/admin/everbell/job/").content
"""


def test_django_upgrades_with_migrate_and_not_when_it_looks(tmp_path):
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS)
    (tmp_path / "urls.py").write_text(DJANGO_URLS)

    def python(*words, release=None):
        """Run Python with a release of Everbell, or with this version."""
        env = environment(release) | {"DJANGO_SETTINGS_MODULE": "settings"}
        done = subprocess.run(
            [sys.executable, *words], cwd=tmp_path, env=env, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stderr
        return done

    # The older release creates Everbell's file.
    python("-m", "django", "migrate", release=OLDER)
    [file] = (it.name for it in tmp_path.glob("*everbell*") if it.suffix in {".db", ".sqlite3"})
    old_version = schema_version(tmp_path, file)

    # This version's commands and admin pages show the job, without an upgrade.
    assert "tidy" in python("-c", DJANGO_LOOKS).stdout
    assert schema_version(tmp_path, file) == old_version

    # This version's `migrate` upgrades the file, and says so.
    assert "upgrading " in python("-m", "django", "migrate").stderr
    assert schema_version(tmp_path, file) > old_version
