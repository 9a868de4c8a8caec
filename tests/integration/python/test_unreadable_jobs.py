"""After a rollback, this release copes with jobs that a later release has stored.

Such a job is unreadable: its definition has a field that this release doesn't know.
"""

import asyncio
import json
import os
import re

import pytest
from msgspec.structs import replace

from everbell import Everbell
from everbell.domain.cluster.formats import FORMAT
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.health import unreadable
from support.callers.cli import everbell
from support.contracts.making import add_job, node
from support.databases import aged


def make_unreadable(path, job_id):
    """Add the unknown field `priority` to a stored job."""
    with aged.connect(path) as db:
        newer = "json_set(definition, '$.priority', 7)"
        db.execute(f"UPDATE definitions SET definition = {newer} WHERE job_id = ?", (job_id,))


async def test_a_declared_job_waits_and_the_others_run(tmp_path, monkeypatch, caplog):
    monkeypatch.chdir(tmp_path)
    has_run = asyncio.Event()

    def application():
        app = Everbell("shop", database="sqlite:///shop.db")
        app.job("@daily", name="newer")(lambda: None)

        @app.job("@every 1s", name="plain")
        async def plain():
            has_run.set()

        return app

    async with application().running():
        pass  # stores both jobs
    make_unreadable(tmp_path / "shop.db", job_id=1)  # the job `newer`
    has_run.clear()

    async with application().running():
        await asyncio.wait_for(has_run.wait(), 30)

    assert "job newer waits for a newer Everbell" in caplog.text
    with aged.connect(tmp_path / "shop.db") as db:
        definition = db.execute("SELECT definition FROM definitions WHERE job_id = 1").get
    assert "priority" in definition


@pytest.fixture
async def store(sqlite_file):
    opened = await SqliteStore.open(sqlite_file)
    yield opened
    await opened.close()


async def unreadable_names(store):
    return [job.name for job in await unreadable.unreadable_jobs(store)]


async def test_all_jobs_are_read_only_once_after_a_rollback(store, sqlite_file, monkeypatch):
    # A listing reads only the first `ALWAYS_READ` jobs. It knows the others only from a search.
    monkeypatch.setattr(unreadable, "ALWAYS_READ", 1)
    await add_job(store, "first")
    second = await add_job(store, "second")
    third = await add_job(store, "third")
    make_unreadable(sqlite_file, second.id)

    # No node of a later release has used the database, so the search reads nothing.
    await unreadable.search_after_rollback(store)
    assert await unreadable_names(store) == []

    # After the heartbeat of such a node, the search reads all jobs.
    await store.heartbeat(replace(node("later"), format=FORMAT + 1))
    await unreadable.search_after_rollback(store)
    assert await unreadable_names(store) == ["second"]

    # Without a further heartbeat, it doesn't read them again. If it did, it would find `third`.
    make_unreadable(sqlite_file, third.id)
    await unreadable.search_after_rollback(store)
    assert await unreadable_names(store) == ["second"]


def test_an_import_replaces_its_unreadable_job_instead_of_adding_another(tmp_path):
    (tmp_path / "lines").write_text("MAILTO=\n0 3 * * * echo hi\n")
    assert everbell(tmp_path, os.environ, "init", ".").returncode == 0
    assert everbell(tmp_path, os.environ, "import", "crontab", "lines").returncode == 0
    database = next(tmp_path.glob("*.db"))
    make_unreadable(database, job_id=1)

    everbell(tmp_path, os.environ, "import", "crontab", "lines")

    listing = everbell(tmp_path, os.environ, "job", "list", "--json")
    [job] = json.loads(listing.stdout)["data"]
    assert job["schedule"] == "0 3 * * *"


@pytest.fixture
def typed(tmp_path):
    """Runs a command in an installation with the monthly job `patch`; returns all its output."""

    def run(*words):
        done = everbell(tmp_path, os.environ, *words)
        return " ".join((done.stdout + done.stderr).split())

    run("init", ".")
    run("job", "create", "patch", "--cron", "0 3 1 * *", "--", "true")
    return run


NAMED_BY = {"status": "patch its schedule can't be read", "doctor": "can't be read.*patch"}


@pytest.mark.parametrize("command", NAMED_BY)
def test_a_schedule_of_a_later_release_is_named_before_it_is_due(typed, tmp_path, command):
    with aged.connect(tmp_path / "everbell.db") as db:
        newer = "json_set(definition, '$.schedule', 'at each full moon')"
        db.execute(f"UPDATE definitions SET definition = {newer}")

    assert re.search(NAMED_BY[command], typed(command))


def test_job_get_shows_why_a_job_cannot_be_read(typed, tmp_path):
    make_unreadable(tmp_path / "everbell.db", job_id=1)

    assert "unknown field `priority`" in typed("job", "get", "patch")


def test_a_plan_says_that_it_cannot_read_the_stored_job(typed, tmp_path):
    make_unreadable(tmp_path / "everbell.db", job_id=1)
    job = {"name": "patch", "action": {"kind": "command", "argv": ["true"]}}
    (tmp_path / "jobs.json").write_text(json.dumps({"jobs": [job]}))

    plan = typed("apply", "-f", "jobs.json", "--plan", "--take-over")

    assert "can't read the stored job `patch`" in plan
