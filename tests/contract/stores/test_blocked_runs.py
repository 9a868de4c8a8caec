"""Blocked runs hide no free run and no alert, whatever they wait for, on any database."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from typing import Any

import msgspec
import pytest

from everbell.domain.job import Action, CommandAction, HttpAction, NotifyAction
from everbell.domain.projects.sharing import ALERT_PERMITS, Capacity
from everbell.domain.runs.lanes import Lane, lane_of
from everbell.domain.runs.waiting import Wait
from everbell.ports.store import BOUND_MAX, Store
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.queries import queue_claims
from everbell.stores.selection import SelectedRuns
from everbell.stores.sqlite.queries import queue
from support.contracts.making import NOW, SEC, add_jobs, hold, new_job, new_run, node, project
from support.effort import EFFORT

COMMAND = CommandAction(argv=("true",))
CALLBACK = HttpAction(url="http://blocked/")
MESSAGE = NotifyAction(to=("a@example.com",))
LONG = 11_000
"""More runs than one call reads on SQLite and rqlite."""
SHORT = queue_claims.PAGE * (queue_claims.PAGES_MAX + 2)
"""More runs than one call reads on PostgreSQL, unless its queries leave them out."""
FIRST_COPY = 1000
"""The id of the first copy of the blocked job."""


def roomy(lane: Lane) -> Capacity:
    return Capacity(100, 100)


def rationed(lane: Lane) -> Capacity:
    capacity = Capacity(100, 100)
    capacity.ration(lane, 0)
    return capacity


def used_by_the_lane(count: int, **limits: Any) -> Callable[[Lane], Capacity]:
    def create(lane: Lane) -> Capacity:
        capacity = Capacity(100, 100, **limits)
        capacity.take(lane, count)
        return capacity

    return create


class Cause(msgspec.Struct, frozen=True, kw_only=True):
    """How to block runs. ``capacity`` gets their lane; ``sql`` changes all their jobs or runs."""

    action: Action = COMMAND
    fields: dict[str, Any] = msgspec.field(default_factory=lambda: {"overlap": "allow"})
    capacity: Callable[[Lane], Capacity] = roomy
    sql: tuple[str, ...] = ()
    has_many_lanes: bool = False
    is_foreign: bool = False
    is_held: bool = False
    free_action: Action | None = HttpAction(url="http://free/")
    free_project: int = 1
    startable_count: int = 0
    """How many of the runs start before the others are blocked."""


OF_JOBS = f"WHERE id >= {FIRST_COPY}"
OF_RUNS = f"WHERE job_id >= {FIRST_COPY}"
ACTIVE_RUN_OF_EACH = f"""
    INSERT INTO runs (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, node)
    SELECT 1, id, '', 1, 1, 'running', 'schedule', 1, 'other' FROM jobs {OF_JOBS}
"""
RETRY_OF_EACH = f"""
    INSERT INTO runs
        (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, attempt)
    SELECT 1, id, '', 1, 1, 'queued', 'schedule', {NOW + SEC}, 2 FROM jobs {OF_JOBS}
"""
THREAD_OF_EACH = f"""
    INSERT INTO lingering
        (slot_us, job_id, trigger_id, attempt, node, project_id, job_name, started_us, cause)
    SELECT 1, id, '', 1, 'other', 1, 'blocked', 1, 'thread' FROM jobs {OF_JOBS}
"""
OF_FIRST = f" AND id = {FIRST_COPY}"
LIMIT_OF_THREAD = f"INSERT INTO lingering_limits VALUES (1, {FIRST_COPY}, '', 1, 'db')"
LIMITED = {"overlap": "allow", "limits": ("db",)}
FULL_LANE = Cause(action=CALLBACK, capacity=rationed)
OVERLOADED = Cause(capacity=lambda _: Capacity(0, 0), free_action=None)
FULL_JOB = Cause(fields={"overlap": "queue"}, sql=(ACTIVE_RUN_OF_EACH,))
NOT_DUE = Cause(sql=(f"UPDATE runs SET due_us = {NOW + SEC} {OF_RUNS}",))
ORPHANED = Cause(sql=(f"UPDATE runs SET state = 'running', node = 'gone' {OF_RUNS}",))

OF_WAIT = {
    Wait.WORKERS: Cause(capacity=used_by_the_lane(100), has_many_lanes=True),
    Wait.WORKER_SHARE: Cause(
        capacity=used_by_the_lane(90, is_contested=lambda: True), has_many_lanes=True
    ),
    Wait.PROJECT_RUNS: Cause(capacity=used_by_the_lane(5, project_most=5), free_project=2),
    Wait.THREADS: Cause(capacity=rationed),
    Wait.CONNECTIONS: Cause(
        action=CALLBACK, capacity=used_by_the_lane(100), has_many_lanes=True, free_action=COMMAND
    ),
    Wait.RESERVE: Cause(action=CALLBACK, capacity=used_by_the_lane(95)),
    Wait.RATE: FULL_LANE,
    Wait.BREAKER: FULL_LANE,
    Wait.ALERT_PLACES: Cause(
        action=MESSAGE, capacity=used_by_the_lane(ALERT_PERMITS * 9 // 10), free_project=2
    ),
    Wait.MEMORY: OVERLOADED,
    Wait.CPU: OVERLOADED,
    Wait.NODE_QUEUE: FULL_LANE,
    Wait.MACHINE: Cause(fields={"overlap": "allow", "run_on": "host=elsewhere"}),
    Wait.FUNCTION: Cause(is_foreign=True),
    Wait.NODE: FULL_LANE,
    Wait.REPAIR: FULL_JOB,
    Wait.OVERLAP: FULL_JOB,
    Wait.QUEUE: FULL_JOB,
    Wait.SHARED_LIMIT: Cause(fields=LIMITED, sql=(ACTIVE_RUN_OF_EACH + OF_FIRST,)),
    Wait.NEEDED_JOBS: NOT_DUE,
    Wait.RETRY_AFTER: NOT_DUE,
    Wait.NODE_DIED: ORPHANED,
    Wait.AGENT_SILENT: ORPHANED,
}
CAUSES = {wait.code: OF_WAIT[wait] for wait in Wait} | {
    "hold": Cause(is_held=True),
    "disabled": Cause(sql=(f"UPDATE jobs SET enabled = false {OF_JOBS}",)),
    "quarantine": Cause(sql=(f"UPDATE jobs SET quarantined = 'broken' {OF_JOBS}",)),
    "thread": Cause(fields={"overlap": "queue"}, sql=(THREAD_OF_EACH,)),
    "limit_of_thread": Cause(fields=LIMITED, sql=(THREAD_OF_EACH + OF_FIRST, LIMIT_OF_THREAD)),
    "retry": Cause(fields={"overlap": "queue"}, sql=(RETRY_OF_EACH,)),
    "retry_beside_a_run": Cause(
        fields={"overlap": "queue", "max_running": 2},
        sql=(ACTIVE_RUN_OF_EACH, RETRY_OF_EACH.replace("SELECT 1,", "SELECT 2,")),
    ),
    "limit_of_retry": Cause(fields=LIMITED, sql=(RETRY_OF_EACH + OF_FIRST,)),
    "retries_above_a_limit": Cause(
        fields=LIMITED, sql=(f"UPDATE runs SET attempt = 2 {OF_RUNS}",), startable_count=1
    ),
    "limit_that_fills": Cause(fields=LIMITED, startable_count=1),
    "full_alerts": Cause(action=MESSAGE, fields={"overlap": "queue"}, sql=(ACTIVE_RUN_OF_EACH,)),
}
# Causes that look the same to a database are tested once, under the first name.
DISTINCT = [
    name
    for place, (name, cause) in enumerate(CAUSES.items())
    if cause not in list(CAUSES.values())[:place]
]
ALWAYS_LONG = {"shared_limit", "hold"}


def on_each_database(names: list[str], usual_on_rqlite: Iterable[str] = ALWAYS_LONG) -> Any:
    """Parametrize ``store`` and ``name``. rqlite runs SQLite's code, so it usually gets fewer."""
    cases = [("sqlite-inline", name) for name in names]
    cases += [
        pytest.param("postgres", name, marks=pytest.mark.requires("postgres")) for name in names
    ]
    for name in names:
        marks = [pytest.mark.requires("rqlite")]
        if name not in usual_on_rqlite:
            marks.append(pytest.mark.deep)
        cases.append(pytest.param("rqlite", name, marks=marks))
    return pytest.mark.parametrize(("store", "name"), cases, indirect=["store"])


async def execute(store: Any, *statements: str) -> None:
    if isinstance(store, PostgresStore):
        connection = await store._pool.take()
        try:
            await connection.execute(";".join(statements))
        finally:
            store._pool.release(connection)
    else:
        await store._writer.call(lambda sql: [sql.execute(text) and None for text in statements])


def numbers(count: int) -> str:
    return f"""(
        WITH RECURSIVE series (n) AS (
            SELECT 0 UNION ALL SELECT n + 1 FROM series WHERE n + 1 < {count}
        )
        SELECT n FROM series
    ) numbers"""


async def add_blocked(store: Store, cause: Cause, job_count: int, run_count: int) -> Lane:
    """Add copies of a job, and queued runs that are due before all others; return their lane."""
    [job] = await add_jobs(store, new_job("blocked", action=cause.action, **cause.fields))
    if cause.is_held:
        await store.add_hold(hold("job", job.id))
    same = "project_id version enabled held limited max_active needs_worker run_on line"
    columns = {name: name for name in (*same.split(), "created_us", "updated_us")}
    columns["id"] = f"{FIRST_COPY} + n"
    columns["lane_hash"] = "lane_hash + n" if cause.has_many_lanes else "lane_hash"
    if not isinstance(store, PostgresStore):  # which has these in another table
        columns |= dict.fromkeys(("uuid", "name", "folded_name"), "'copy' || n")
    # Not a join: with the statistics of an emptied table, PostgreSQL would try each pair of rows.
    job_id = f"{FIRST_COPY} + n % {job_count}"
    await execute(
        store,
        f"INSERT INTO jobs ({', '.join(columns)}) SELECT {', '.join(columns.values())}"
        f" FROM {numbers(job_count)} CROSS JOIN jobs WHERE id = {job.id}",
        f"INSERT INTO job_limits (project_id, name, job_id)"
        f" SELECT 1, 'db', id FROM jobs {OF_JOBS} AND limited",
        f"""INSERT INTO runs (
            slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, line, lane_hash
        )
        SELECT {NOW - SEC} + n, {job_id}, '', 1, 1, 'queued', 'schedule', {NOW - SEC} + n,
            (SELECT line FROM jobs WHERE id = {job_id}),
            (SELECT lane_hash FROM jobs WHERE id = {job_id})
        FROM {numbers(run_count)}""",
        *cause.sql,
    )
    return lane_of(1, job.definition)


@pytest.fixture
async def two_projects(store: Store) -> None:
    for name in ("p", "q"):
        await store.add_project(project(name))
    await store.heartbeat(node("other"))


@pytest.mark.usefixtures("two_projects")
@pytest.mark.parametrize("shape", ["many_jobs", "one_job"])
@on_each_database(DISTINCT)
@pytest.mark.system
async def test_a_free_run_and_an_alert_behind_blocked_runs_are_taken(
    store: Store, monkeypatch: pytest.MonkeyPatch, name: str, shape: str
) -> None:
    cause = CAUSES[name]
    run_count = LONG if EFFORT > 1 or name in ALWAYS_LONG else SHORT
    job_count = run_count if shape == "many_jobs" else 1
    lane = await add_blocked(store, cause, job_count, run_count)
    if isinstance(store, PostgresStore):
        await analyze_as_empty(store)  # the worst case, whatever autovacuum has seen before
    capacity = cause.capacity(lane)
    if cause.is_foreign:
        capacity.without_jobs = frozenset(range(FIRST_COPY, FIRST_COPY + job_count))
    expected = [FIRST_COPY] * cause.startable_count
    for job_name, action in {"free": cause.free_action, "alert": MESSAGE}.items():
        if action is not None:
            [job] = await add_jobs(store, new_job(job_name, cause.free_project, action=action))
            await store.enqueue(new_run(job, trigger="chain"), NOW)
            expected.append(job.id)

    examined = set()
    take = SelectedRuns.take
    monkeypatch.setattr(SelectedRuns, "take", lambda *both: examined.add(both[1]) or take(*both))
    taken = []
    for _ in range(math.ceil(run_count / queue.SCAN_MAX)):
        taken += await store.take_queued("n1", NOW, 50, capacity=capacity, labels=("host=here",))
        if store.is_queue_searched:
            break
    assert store.is_queue_searched
    assert sorted(run.key.job_id for run in taken) == sorted(expected)
    # The database has passed over all blocked runs but those of the first page.
    assert len(examined) <= queue.PAGE + len(expected)


@pytest.mark.usefixtures("two_projects")
@on_each_database(["retry", "limit_of_retry"], usual_on_rqlite=["retry"])
async def test_a_retry_is_found_behind_the_runs_that_it_blocks(store: Store, name: str) -> None:
    cause = CAUSES[name]
    await add_blocked(store, cause, 1, SHORT)
    [retry] = await store.take_queued("n1", NOW + SEC, 50)
    assert retry.attempt == 2


@pytest.mark.usefixtures("two_projects")
@on_each_database(["shared_limit", "limit_of_thread", "thread", "overlap", "hold", "retry"])
async def test_an_agent_is_offered_a_free_run_behind_blocked_runs(store: Store, name: str) -> None:
    cause = CAUSES[name]
    bound = msgspec.structs.replace(cause, fields=cause.fields | {"run_on": "host=a"})
    await add_blocked(store, bound, 2 * BOUND_MAX, 2 * BOUND_MAX)
    [free] = await add_jobs(store, new_job("free", run_on="host=a"))
    await store.enqueue(new_run(free), NOW)
    assert [run.key.job_id for run in await store.bound_queue(["host=a"], NOW)] == [free.id]


async def analyze_as_empty(store: PostgresStore) -> None:
    """Let the statistics say that there are no jobs and no runs."""
    await execute(
        store,
        "SET LOCAL session_replication_role = replica",  # so that no reference is checked
        *(
            f"CREATE TEMP TABLE old_{name} ON COMMIT DROP AS TABLE {name}"
            for name in ("jobs", "runs")
        ),
        *(f"DELETE FROM {name}" for name in ("jobs", "runs")),
        "ANALYZE jobs, runs",
        *(f"INSERT INTO {name} TABLE old_{name}" for name in ("jobs", "runs")),
    )


@pytest.mark.parametrize(("cause", "reads_max"), [("quarantine", 2), ("retries_above_a_limit", 10)])
async def test_each_job_is_read_a_few_times_although_the_statistics_say_that_there_are_none(
    url: str, con: Any, cause: str, reads_max: int
) -> None:
    job_count = 500
    store = await PostgresStore.open(url, connections=1)

    async def job_rows_read() -> int:
        await execute(store, "SELECT pg_stat_force_next_flush()")
        query = "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = $1"
        return await con.fetchval(query, "jobs")

    try:
        await add_blocked(store, CAUSES[cause], job_count, job_count)
        await analyze_as_empty(store)
        before = await job_rows_read()
        assert len(await store.take_queued("n1", NOW, 50)) == CAUSES[cause].startable_count
        assert job_count <= await job_rows_read() - before <= reads_max * job_count
    finally:
        await store.close()


@pytest.mark.parametrize("was_analyzed", [False, True])
@pytest.mark.parametrize("cause", ["full_alerts", "retry", "retry_beside_a_run"])
async def test_the_queue_is_not_read_for_each_job_although_the_statistics_say_that_it_is_empty(
    url: str, con: Any, cause: str, was_analyzed: bool
) -> None:
    job_count = LONG if was_analyzed else 2000  # the order of rows only matters with many pages
    store = await PostgresStore.open(url, connections=1)

    try:
        await store.heartbeat(node("other"))
        await add_blocked(store, CAUSES[cause], job_count, job_count)
        if was_analyzed:  # an empty table keeps the statistics of its columns
            await execute(store, "ANALYZE jobs, runs")
        await analyze_as_empty(store)

        await store.take_queued("n1", NOW, 50)

        await execute(store, "SELECT pg_stat_force_next_flush()")
        # These indexes don't begin with the job, so a search for a job reads them whole.
        query = """
            SELECT sum(idx_scan) FROM pg_stat_user_indexes WHERE indexrelname IN (
                'runs_by_waiting_from', 'runs_queued', 'runs_queued_of', 'runs_in_lane',
                'runs_in_line'
            )
        """
        assert await con.fetchval(query) < job_count / 2
    finally:
        await store.close()


async def test_a_claim_does_not_visit_each_job_of_its_limit(url: str, con: Any) -> None:
    job_count = 1000
    store = await PostgresStore.open(url, connections=1)

    async def scans_of_runs() -> int:
        await execute(store, "SELECT pg_stat_force_next_flush()")
        query = "SELECT seq_scan + idx_scan FROM pg_stat_user_tables WHERE relname = $1"
        return await con.fetchval(query, "runs")

    try:
        await add_blocked(store, CAUSES["limit_that_fills"], job_count, 50)
        before = await scans_of_runs()
        assert len(await store.take_queued("n1", NOW, 50)) == 1
        assert await scans_of_runs() - before < job_count
    finally:
        await store.close()
