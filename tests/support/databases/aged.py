"""Gives a database the jobs and the past of an installation that has run for a while.

To try one by hand, run `everbell init`, and then
`python -m support.databases.aged server|application FILE_OR_POSTGRES_URL [SCALE]`.
"""

import asyncio
import sys
import time
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import apsw
import psycopg

from everbell.domain.jobs.actions import Action, CommandAction, HttpAction
from everbell.domain.remembered import request_topic
from everbell.domain.times import DAY_US, HOUR_US, MINUTE_US, US
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import new_job

COMMAND = CommandAction(argv=("echo", "done"))
CALLBACK = HttpAction(url="http://127.0.0.1:8000/work")
LINE = "copied 1,204 files to the archive, " * 7 + "done\n"
"""The output of each run."""
FAILS_EVERY = 499
"""One in so many runs has failed. It is a prime, so that no job fails each time."""


class Group(NamedTuple):
    """Jobs with one schedule, named ``NAME-0``, ``NAME-1`` and so on."""

    name: str
    jobs: int
    schedule: str
    period_us: int
    offset_us: int = 0
    """The time of the schedule's first slot since the epoch."""
    action: Action = COMMAND


class AgedInstallation(NamedTuple):
    groups: tuple[Group, ...]
    days: int = 30
    """The length of the history."""
    reminders: int = 0
    """Deferred runs of the job `reminder` that still wait, each for its own time."""
    keys: int = 0
    """Idempotency keys, with their responses."""


def _scaled(amount, scale):
    return max(1, round(amount * scale))


def daily_callbacks(name, jobs, hour, minute=0, second=0):
    offset_us = hour * HOUR_US + minute * MINUTE_US + second * US
    return Group(name, jobs, f"{second} {minute} {hour} * * *", DAY_US, offset_us, CALLBACK)


def server(scale=1.0):
    """200 commands with 1.4 million runs."""
    return AgedInstallation(
        groups=(
            Group("minutely", _scaled(25, scale), "* * * * *", MINUTE_US),
            Group("frequent", _scaled(35, scale), "*/5 * * * *", 5 * MINUTE_US),
            Group("hourly", _scaled(40, scale), "0 * * * *", HOUR_US),
            Group("nightly", _scaled(100, scale), "0 2 * * *", DAY_US, 2 * HOUR_US),
        )
    )


def application(scale=1.0):
    """50,000 daily callbacks with 1.5 million runs, and 10,000 waiting reminders."""
    return AgedInstallation(
        groups=tuple(
            daily_callbacks(f"digest{hour}", _scaled(5000, scale), hour) for hour in range(10)
        ),
        reminders=_scaled(10_000, scale),
        keys=_scaled(60_000, scale),
    )


def is_postgres(target):
    return "://" in str(target)


def connect(target):
    """Return a plain connection to SQLite's file or PostgreSQL's URL, for use in ``with``."""
    if is_postgres(target):
        options = "-c search_path=everbell -c jit=off"
        return closing(psycopg.connect(target, autocommit=True, options=options))
    connection = apsw.Connection(str(target))
    connection.set_busy_timeout(30_000)  # a running node may be writing
    connection.execute("PRAGMA synchronous = OFF")
    return closing(connection)


async def age(target, installation, now_us, *, partition_days=31):
    """Add an installation to the first project of a database.

    On PostgreSQL, the days before the last ``partition_days`` share one partition.
    """
    created_us = now_us - installation.days * DAY_US
    if is_postgres(target):
        store = await PostgresStore.open(target)
        await store._days._make(now_us // DAY_US - day for day in range(partition_days))
    else:
        store = await SqliteStore.open(Path(target), synchronous="off")
    try:
        with connect(target) as connection:
            writer = _Writer(connection, is_postgres(target), now_us)
            for group in installation.groups:
                next_us = now_us + group.period_us - (now_us - group.offset_us) % group.period_us
                fields = {"schedule": group.schedule, "action": group.action, "cursor": next_us}
                new = [new_job(f"{group.name}-{number}", **fields) for number in range(group.jobs)]
                jobs = await store.add_jobs(new, created_us)
                writer.plan(jobs, range(next_us - group.period_us, created_us, -group.period_us))
            writer.add_history()
            reminder = new_job("reminder", cursor=None, action=CALLBACK, overlap="allow")
            [job] = await store.add_jobs([reminder], created_us)
            writer.add_reminders(job, installation.reminders)
            writer.add_keys(job, installation.keys, created_us)
    finally:
        await store.close()


def add_reminders(url, count):
    """Let reminders wait in a PostgreSQL database that has a project, and analyze them."""
    installation = AgedInstallation(groups=(), reminders=count)
    asyncio.run(age(url, installation, time.time_ns() // 1000, partition_days=0))
    with connect(url) as connection:
        connection.execute("ANALYZE runs")


def analyze(connection):
    connection.execute("ANALYZE")


def analyze_as_empty(connection):
    """Store what ANALYZE stores for a new partition, and for a table whose rows were deleted."""
    connection.execute(
        "UPDATE pg_class SET reltuples = 0, relpages = (relkind = 'i' OR NOT relispartition)::int"
        " WHERE relnamespace = 'everbell'::regnamespace AND relkind IN ('r', 'i')"
    )


def _numbers(count):
    """Return a table whose column ``n`` counts from 0."""
    return f"""(
        WITH RECURSIVE counted (n) AS (
            SELECT CAST(0 AS bigint) WHERE {count} > 0
            UNION ALL SELECT n + 1 FROM counted WHERE n + 1 < {count}
        ) SELECT n FROM counted
    ) numbers"""


class _Writer:
    """Inserts rows with SQL, because real runs would take hours."""

    def __init__(self, connection, is_postgres, now_us):
        self._execute = connection.execute
        self._ended_runs = "ended_runs" if is_postgres else "runs"
        self._bytes = "bytea" if is_postgres else "blob"
        self._now_us = now_us
        self._execute("CREATE TEMP TABLE planned (slot bigint, job bigint, has_failed boolean)")

    def plan(self, jobs, slots_us):
        """Note the past slots of jobs, newest first. The newest has succeeded."""
        self._execute(f"""
            INSERT INTO planned
            SELECT {slots_us.start} + n * {slots_us.step}, id,
                n > 0 AND (n * 31 + id * 7919) % {FAILS_EVERY} = 0
            FROM {_numbers(len(slots_us))}, jobs WHERE id BETWEEN {jobs[0].id} AND {jobs[-1].id}
        """)

    def add_history(self):
        # In the order of time, so that each job's rows are spread as in a real database.
        self._execute(f"""
            INSERT INTO {self._ended_runs} (
                slot_us, job_id, trigger_id, project_id, version, cause, token, node,
                due_us, claimed_us, started_us, finished_us, output_bytes, state, code, error
            )
            SELECT slot, job, '', 1, 1, 'schedule', 1, 'earlier',
                slot, slot - 500000, slot + 2000, slot + 40000, {len(LINE)},
                CASE WHEN has_failed THEN 'failed' ELSE 'succeeded' END,
                CASE WHEN has_failed THEN 1 ELSE 0 END,
                CASE WHEN has_failed THEN 'exit code 1' ELSE '' END
            FROM planned ORDER BY slot, job
        """)
        self._execute(f"""
            INSERT INTO output (slot_us, job_id, trigger_id, attempt, start, stream, at_us, data)
            SELECT slot, job, '', 1, 0, 'stdout', slot + 3000, CAST('{LINE}' AS {self._bytes})
            FROM planned ORDER BY slot, job
        """)

    def add_reminders(self, job, count):
        slot = f"{self._now_us + 2 * DAY_US} + n * {7 * US}"
        self._execute(f"""
            INSERT INTO runs (
                slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, input
            )
            SELECT {slot}, {job.id}, 'at-' || n, 1, 1, 'queued', 'manual', {slot},
                '{{"data":{{"cart":' || n || '}}}}'
            FROM {_numbers(count)}
        """)

    def add_keys(self, job, count, since_us):
        route = f"POST /jobs/{job.id}/runs"
        at = f"{since_us} + n * {(self._now_us - since_us) // max(count, 1)}"
        value = f"CAST('{'x' * 100}' AS {self._bytes})"
        self._execute(f"""
            INSERT INTO remembered (scope, key, value, at_us)
            SELECT '{request_topic(1, route)}', 'cart-' || n, {value}, {at} FROM {_numbers(count)}
        """)
        self._execute(f"""
            INSERT INTO request_answers (credential_id, route, key, at_us, key_id, sealed)
            SELECT 1, '{route}', 'cart-' || n, {at}, 'earlier', {value} FROM {_numbers(count)}
        """)


if __name__ == "__main__":
    kind, database, *scale = sys.argv[1:]
    chosen = {"server": server, "application": application}[kind](*map(float, scale))
    asyncio.run(age(database, chosen, time.time_ns() // 1000))
