"""A move that is killed at any step, and the command that makes it."""

import json
import signal
import subprocess
import sys

import asyncpg
import pytest

from everbell.domain.errors import (
    ConfigError,
    ConflictError,
)
from everbell.ports.store import JobFilter, Page, RunFilter
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from support.contracts import making
from support.contracts.making import NOW, SEC
from support.databases.moving import fill, moved, usable
from support.processes import program

pytestmark = pytest.mark.timeout(120)
DAY = 86_400 * SEC
PAGE = Page(limit=1000)


@pytest.fixture
async def source(tmp_path):
    path = tmp_path / "everbell.db"
    await fill(path)
    return path


@pytest.fixture
def url(postgres_server):
    return postgres_server.url(postgres_server.new_database())


# A real process that kills itself, as the machine might, right before or after a step.
KILLED = """
import asyncio, os, signal, sys
from pathlib import Path
from everbell.usecases.database.migration import move
from everbell.stores.postgres.migration_target import PostgresMigrationTarget
from everbell.stores.sqlite.migration_source import SqliteMigrationSource
from everbell.telemetry.clock import SystemClock

path, url, step, when = sys.argv[1:]

def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)

def wrap(kind):
    real = getattr(kind, step)
    async def other(self, *args):
        when == "before" and die()
        await real(self, *args)
        die()
    setattr(kind, step, other)

tell = lambda name, rows, total: die() if step == "tell" and name == when else None
if step != "tell":
    wrap(SqliteMigrationSource if step in ("leave",) else PostgresMigrationTarget)

async def main():
    receiver = await PostgresMigrationTarget.open(url)
    await move(SqliteMigrationSource(Path(path)), receiver, SystemClock(), "killed", tell)

asyncio.run(main())
"""


@pytest.mark.parametrize(
    ("step", "when", "complete"),
    [
        ("begin", "after", False),
        ("tell", "jobs", False),
        ("tell", "ended_runs", False),
        ("commit", "before", False),
        ("commit", "after", False),
        ("leave", "before", False),
        ("leave", "after", True),
        ("done", "before", True),
        ("done", "after", True),
    ],
)
async def test_a_migration_killed_at_any_step_is_completed_by_the_next_call(
    source, url, step, when, complete
):
    command = [sys.executable, "-c", KILLED, str(source), url, step, when]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == -signal.SIGKILL, done.stderr
    if complete:
        with pytest.raises(ConfigError, match="was moved to"):
            await SqliteStore.open(source)
    else:
        # It is as if nothing had been; also a node may run again and change it meanwhile.
        store = await SqliteStore.open(source)
        await store.add_jobs([making.new_job("meanwhile")], NOW)
        await store.close()
    if step == "commit" and when == "after":
        with pytest.raises(ConfigError, match="holds an unfinished move"):
            await PostgresStore.open(url)
        with pytest.raises(ConflictError, match="unfinished move"):
            other = source.with_name("other.db")
            await fill(other)
            await moved(other, url, "other")
    result = await moved(source, url, "again")
    assert result.already == complete
    store = await PostgresStore.open(url)
    jobs, _ = await store.list_jobs(JobFilter(), PAGE)
    assert ("meanwhile" in {job.name for job in jobs}) is not complete
    assert len(await store.list_runs(RunFilter(), 1000)) > 8
    await store.close()


async def test_the_command_plans_moves_and_says_what_next(source, url):
    home = source.parent
    planned = program.run(["migrate", "--to", url, "--plan", "--json"], home)
    assert planned.returncode == 0, planned.stderr
    data = json.loads(planned.stdout)["data"]
    assert data["state"] == "planned"
    assert data["obstacle"] is None
    assert data["jobs"] == 5
    con = await asyncpg.connect(url)
    assert await con.fetchval("SELECT to_regnamespace('everbell')") is None, "a plan makes nothing"
    await con.close()
    done = program.run(["migrate", "--from", "sqlite:///everbell.db", "--to", url, "--json"], home)
    assert done.returncode == 0, done.stderr
    data = json.loads(done.stdout)["data"]
    assert data["state"] == "done"
    assert sum(table["rows"] for table in data["tables"]) == data["rows"]
    assert 'database.url = "postgresql://' in done.stderr
    again = program.run(["migrate", "--to", url, "--json"], home)
    assert json.loads(again.stdout)["data"]["state"] == "already done"
    planned = program.run(["migrate", "--to", url, "--plan", "--json"], home)
    assert json.loads(planned.stdout)["data"]["state"] == "already moved"


@pytest.mark.parametrize(
    ("words", "said", "code"),
    [
        (("--to", "mysql://u:pw-word@h/d"), "is not a valid database", 2),
        (("--to", "rqlite://u:pw-word@h:port"), "is not a valid database", 2),
        (("--to", "sqlite:///everbell.db"), "are the same database", 2),
        (("--to", "sqlite:///./everbell.db"), "is not empty", 6),
        (("--to", "sqlite:///nowhere/new.db"), "doesn't exist", 5),
        (("--to", "sqlite:///."), "is a directory", 6),
        (("--from", "sqlite:///nothing.db", "--to", "postgresql://h/d"), "no database", 5),
        ((), "--to is missing", 2),
        (("--from", "sqlite://", "--to", "postgresql://h/d"), "is not a valid database", 2),
        (("--to", "postgresql://u:pw-word@127.0.0.1:1/d"), "can't be reached", 7),
        (("--server", "http://h", "--to", "postgresql://h/d"), "not on a --server", 2),
    ],
)
async def test_bad_words_are_refused_with_what_to_do(source, words, said, code):
    done = program.run(["migrate", *words], source.parent)
    assert done.returncode == code, done.stderr
    assert said in done.stderr
    assert "hint: " in done.stderr
    assert "pw-word" not in done.stderr
    await usable(source)
