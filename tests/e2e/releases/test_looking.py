"""A command that only looks leaves the database of a release as it is; the others say so."""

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
SAYS, REFUSES = "note: upgrading ", "back it up, then upgrade it"
FILES = {
    "jobs.toml": '[[jobs]]\nname = "new"\naction = { kind = "command", argv = ["true"] }\n',
    "jobs.json": '[{"name": "new", "action": {"kind": "command", "argv": ["true"]}}]',
    "crontab": "0 3 * * * true\n",
    "sync.timer": "[Timer]\nOnCalendar=daily\n",
    "sync.service": "[Service]\nExecStart=true\n",
}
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
    "apply -f jobs.toml --plan", "backfill a --from 1d --dry-run",
    "import crontab crontab --dry-run", "import crontab crontab --watch --dry-run",
    "import keiji db.db --dry-run", "import machine --dry-run",
    "import scheduler0 . --dry-run", "import systemd sync.timer --as-node --dry-run",
    "migrate --to sqlite:///other.db --plan", "restore copy.db --dry-run",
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
    "job skip-next a", "limit delete db", "limit set db 3", "migrate --to sqlite:///other.db",
    "node drain n", "node remove n", "node resume n", "open", "person invite ann --role viewer",
    "person remove ann --yes", "person reset ann", "person role ann admin", "project create shop",
    "project delete shop --yes", "run cancel 1-1", "run retry 1-1", "secret delete A --yes",
    "secret rekey --yes", "secret rotate A -f crontab", "secret set B -f crontab",
    "sign-in revoke ann", "failed retry --yes", "failed dismiss --job a --yes", "failed scan",
    "job delete-finished --yes", "project rotate-secret default", "job undelete a",
)  # fmt: skip
NOT_RUN = (
    "start", "demo", "agent start", "node join", "config init", "credential init",
    "service install --dry-run", "service uninstall --dry-run",
)  # fmt: skip
"""These run until they are stopped, or set up a directory or the machine."""


@pytest.fixture(autouse=True)
def _empty_machine(cron_root, monkeypatch):
    monkeypatch.setattr("everbell.compat.crontab.files.ETC", cron_root)
    monkeypatch.setattr("everbell.compat.systemd.units.SYSTEM", (cron_root,))
    monkeypatch.setattr("everbell.cli.importing.import_systemd.DEFAULT", cron_root)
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


def test_every_command_is_tried_and_so_is_every_option_that_only_plans():
    def words_for(command, lines):
        names = tuple(f"{name} " for name, it in known.items() if it.callback is command.callback)
        return {word for line in lines if f"{line} ".startswith(names) for word in line.split()}

    known, missing = dict(commands(cli)), []
    for name, command in known.items():
        missing += [name] * (not words_for(command, LOOKS + CHANGES + NOT_RUN))
        plans = {it for one in command.params for it in one.opts} & {"--plan", "--dry-run"}
        missing += [f"{name} {it}" for it in plans - words_for(command, LOOKS + NOT_RUN)]
    assert missing == []


def set_up(directory, url=""):
    old = ReleasedNode(OLDER, directory, url)
    for name, text in FILES.items():
        (directory / name).write_text(text)
    with contextlib.closing(sqlite3.connect(directory / "db.db")) as db:
        db.executescript(OTHER_SCHEDULERS)
    old.commands(*SET_UP)
    return old


def schema(directory, file="everbell.db"):
    if (directory / file).exists():
        with contextlib.closing(sqlite3.connect(directory / file)) as db:
            return db.execute("PRAGMA user_version").fetchone()[0]
    return asyncio.run(check_server(load_settings(directory / "everbell.toml", {}))).schema


async def write_without_upgrade(directory):
    settings = load_settings(directory / "everbell.toml", {}).settings
    async with contextlib.AsyncExitStack() as stack:
        store = await open_store(settings, directory)
        stack.push_async_callback(store.close)
        await store.insert_meta("new", "value")


@pytest.mark.parametrize("database", ["sqlite", "postgres", "rqlite"])
def test_looking_changes_nothing(database, url, tmp_path):
    old = set_up(tmp_path / "node", url)
    before, refused = schema(old.directory), []
    for line in LOOKS:
        done = everbell(old.directory, os.environ, *shlex.split(line))
        assert SAYS not in done.stderr, line
        assert "--help" not in done.stderr, (line, done.stderr)
        assert "bug" not in done.stderr, (line, done.stderr)
        refused += [line] * (REFUSES in done.stderr)
    with contextlib.chdir(old.directory):
        offered = ShellComplete(cli, {}, "everbell", "").get_completions(["job", "edit"], "o")
    assert [it.value for it in offered] == ["ops"] * (database == "sqlite")
    assert schema(old.directory) == before
    if database != "postgres":  # which reads the old tables, and has no copy
        assert refused == []
    assert "stop" not in refused, "the older node is stopped before the tables are upgraded"
    with pytest.raises(DatabaseOutdated):
        asyncio.run(write_without_upgrade(old.directory))
    assert old.commands("job list -o name") == ["a\nops\n"]
    listed = everbell(old.directory, os.environ, "job", "list", "-o", "name")
    assert listed.stdout == ("" if "job list" in refused else "a\nops\n")
    done = everbell(old.directory, os.environ, "init")
    assert done.returncode == 0
    assert SAYS in done.stderr
    assert schema(old.directory) > before


@pytest.mark.parametrize("database", ["postgres"])
def test_finished_jobs_are_listed_from_the_tables_of_the_last_release(database, url, tmp_path):
    old = ReleasedNode(PREVIOUS, tmp_path / "node", url)
    old.commands("job create a --every 1h -- true")

    done = everbell(old.directory, os.environ, "job", "list", "--finished", "-o", "name")

    assert done.returncode == 0, done.stderr
    assert done.stdout == "", done.stderr


def test_a_command_that_changes_something_upgrades_and_says_so(tmp_path):
    old = set_up(tmp_path / "node")
    before, silent = schema(old.directory), {}
    for number, line in enumerate(CHANGES):
        directory = shutil.copytree(old.directory, tmp_path / str(number))
        done = everbell(directory, os.environ, *shlex.split(line))
        if SAYS not in done.stderr or REFUSES in done.stderr or schema(directory) == before:
            silent[line] = done.stderr
    assert silent == {}


def test_a_command_that_waits_for_a_run_sees_what_the_older_node_does(tmp_path):
    with contextlib.closing(set_up(tmp_path / "node")) as old:
        before = schema(old.directory)
        old.commands("job create slow -- sh -c 'sleep 1; echo late'")
        old.start()
        old.make("/jobs/slow/runs", {})
        done = everbell(old.directory, os.environ, "run", "watch", "--job", "slow")
        assert done.returncode == 0
        assert done.stdout == "late\n"
        assert schema(old.directory) == before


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
SCHEDULED_JOBS = {"tidy": {"command": "check", "schedule": "0 3 1 1 *"}}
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

    def python(release, *words):
        env = environment(release) | {"DJANGO_SETTINGS_MODULE": "settings"}
        done = subprocess.run(
            [sys.executable, *words], cwd=tmp_path, env=env, capture_output=True, text=True
        )
        assert not done.returncode, done.stderr
        return done

    python(OLDER, "-m", "django", "migrate")
    [file] = (it.name for it in tmp_path.glob("*everbell*") if it.suffix in {".db", ".sqlite3"})
    before = schema(tmp_path, file)
    assert "tidy" in python(None, "-c", DJANGO_LOOKS).stdout
    assert schema(tmp_path, file) == before
    assert "upgrading " in python(None, "-m", "django", "migrate").stderr
    assert schema(tmp_path, file) > before
