"""A move from SQLite to PostgreSQL that is killed at any step, and the command that makes it.

The steps are: `begin` prepares the target, the tables are copied, `commit` stores the copy, `leave`
marks the source as moved, and `done` lets nodes use the target. `moved` makes a whole move.
"""

import json
import signal
import subprocess
import sys

import asyncpg
import pytest

from everbell.cli.messages import EXIT_CONFLICT, EXIT_NOT_FOUND, EXIT_UNREACHABLE, EXIT_USAGE
from everbell.domain.errors import ConfigError, ConflictError
from everbell.ports.store import JobFilter, Page, RunFilter
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from support.contracts import making
from support.contracts.making import NOW
from support.databases.moving import fill, moved, usable
from support.processes import program

pytestmark = pytest.mark.timeout(120)

# What `fill` puts into the source.
SOURCE_JOBS = 5
SOURCE_RUNS_AT_LEAST = 9

KILLED_MOVE = """
import asyncio, os, signal, sys
from pathlib import Path
from everbell.usecases.database.migration import move
from everbell.stores.postgres.migration_target import PostgresMigrationTarget
from everbell.stores.sqlite.migration_source import SqliteMigrationSource
from everbell.system import SystemClock

path, url, kill_point = sys.argv[1:]

def reach(point):
    if point == kill_point:
        os.kill(os.getpid(), signal.SIGKILL)

def watch(owner, step):
    real_step = getattr(owner, step)
    async def watched_step(self, *args):
        reach(f"before {step}")
        await real_step(self, *args)
        reach(f"after {step}")
    setattr(owner, step, watched_step)

def on_progress(table, rows, total):
    reach(f"while copying {table}")

async def main():
    target = await PostgresMigrationTarget.open(url)
    await move(SqliteMigrationSource(Path(path)), target, SystemClock(), "killed", on_progress)

watch(PostgresMigrationTarget, "begin")
watch(PostgresMigrationTarget, "commit")
watch(SqliteMigrationSource, "leave")
watch(PostgresMigrationTarget, "done")
asyncio.run(main())
"""


@pytest.fixture
async def source(tmp_path):
    path = tmp_path / "everbell.db"
    await fill(path)
    return path


@pytest.fixture
def url(postgres_server):
    return postgres_server.url(postgres_server.new_database())


def kill_a_move(source, url, kill_point):
    """Start a move in a real process, which sends itself SIGKILL at that point."""
    command = [sys.executable, "-c", KILLED_MOVE, str(source), url, kill_point]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == -signal.SIGKILL, done.stderr


async def add_job(source, name):
    """Open and change the source, as a node would."""
    store = await SqliteStore.open(source)
    await store.add_jobs([making.new_job(name)], NOW)
    await store.close()


async def read_target(url):
    """Return the names of the jobs in PostgreSQL, and the number of runs."""
    store = await PostgresStore.open(url)
    jobs, _ = await store.list_jobs(JobFilter(), Page(limit=1000))
    runs = await store.list_runs(RunFilter(), 1000)
    await store.close()
    return {job.name for job in jobs}, len(runs)


@pytest.mark.parametrize(
    "kill_point",
    [
        "after begin",
        "while copying jobs",
        "while copying ended_runs",
        "before commit",
        "before leave",
    ],
)
async def test_after_an_early_kill_the_source_is_usable_and_is_copied_again(
    source, url, kill_point
):
    kill_a_move(source, url, kill_point)
    await add_job(source, "meanwhile")

    result = await moved(source, url, "again")

    job_names, run_count = await read_target(url)
    assert result.already is False
    assert "meanwhile" in job_names
    assert run_count >= SOURCE_RUNS_AT_LEAST


async def test_after_a_kill_that_follows_the_commit_the_target_accepts_only_its_source(source, url):
    kill_a_move(source, url, "after commit")
    await add_job(source, "meanwhile")

    # A node can't use the target.
    with pytest.raises(ConfigError, match="holds an unfinished move"):
        await PostgresStore.open(url)

    # Another database can't move into it.
    other = source.with_name("other.db")
    await fill(other)
    with pytest.raises(ConflictError, match="unfinished move"):
        await moved(other, url, "other")

    # The same source is copied again.
    result = await moved(source, url, "again")
    job_names, run_count = await read_target(url)
    assert result.already is False
    assert "meanwhile" in job_names
    assert run_count >= SOURCE_RUNS_AT_LEAST


@pytest.mark.parametrize("kill_point", ["after leave", "before done", "after done"])
async def test_after_a_late_kill_the_source_is_closed_and_the_copy_is_kept(source, url, kill_point):
    kill_a_move(source, url, kill_point)
    with pytest.raises(ConfigError, match="was moved to"):
        await SqliteStore.open(source)

    result = await moved(source, url, "again")

    job_names, run_count = await read_target(url)
    assert result.already is True
    assert "meanwhile" not in job_names
    assert run_count >= SOURCE_RUNS_AT_LEAST


def data_of(command):
    return json.loads(command.stdout)["data"]


async def test_the_command_plans_moves_and_says_what_next(source, url):
    def migrate(*words):
        return program.run(["migrate", *words, "--json"], source.parent)

    # A plan counts the jobs, and creates nothing in the target.
    planned = migrate("--to", url, "--plan")
    assert planned.returncode == 0, planned.stderr
    plan = data_of(planned)
    assert plan["state"] == "planned"
    assert plan["obstacle"] is None
    assert plan["jobs"] == SOURCE_JOBS
    con = await asyncpg.connect(url)
    assert await con.fetchval("SELECT to_regnamespace('everbell')") is None
    await con.close()

    # The move reports its rows, and the setting to change.
    done = migrate("--from", "sqlite:///everbell.db", "--to", url)
    assert done.returncode == 0, done.stderr
    report = data_of(done)
    rows_of_tables = sum(table["rows"] for table in report["tables"])
    assert report["state"] == "done"
    assert report["rows"] == rows_of_tables
    assert 'database.url = "postgresql://' in done.stderr

    # A second move and a second plan find nothing to do.
    second_move = data_of(migrate("--to", url))
    assert second_move["state"] == "already done"
    second_plan = data_of(migrate("--to", url, "--plan"))
    assert second_plan["state"] == "already moved"


@pytest.mark.parametrize(
    ("arguments", "message", "code"),
    [
        ("--to mysql://u:pw-word@h/d", "is not a valid database", EXIT_USAGE),
        ("--to rqlite://u:pw-word@h:port", "is not a valid database", EXIT_USAGE),
        ("--to sqlite:///everbell.db", "are the same database", EXIT_USAGE),
        ("--to sqlite:///./everbell.db", "is not empty", EXIT_CONFLICT),
        ("--to sqlite:///nowhere/new.db", "doesn't exist", EXIT_NOT_FOUND),
        ("--to sqlite:///.", "is a directory", EXIT_CONFLICT),
        ("--from sqlite:///nothing.db --to postgresql://h/d", "no database", EXIT_NOT_FOUND),
        ("", "--to is missing", EXIT_USAGE),
        ("--from sqlite:// --to postgresql://h/d", "is not a valid database", EXIT_USAGE),
        ("--to postgresql://u:pw-word@127.0.0.1:1/d", "can't be reached", EXIT_UNREACHABLE),
        ("--server http://h --to postgresql://h/d", "not on a --server", EXIT_USAGE),
    ],
)
async def test_bad_arguments_are_refused_with_a_hint(source, arguments, message, code):
    done = program.run(["migrate", *arguments.split()], source.parent)

    assert done.returncode == code, done.stderr
    assert message in done.stderr
    assert "hint: " in done.stderr
    assert "pw-word" not in done.stderr
    await usable(source)
