"""Blocked runs hide no free run and no alert, whatever they wait for, on any database.

Each test fills the front of the queue with runs that can't start, for one of the `CAUSES`. They
belong to the *blocked jobs*: copies of one job in project 1, which SQL creates for speed. A *free*
run is one that the cause doesn't affect. A *lane* is the runs of a project that call the same
thing. A job, or a shared limit, has *permits*, and is full when runs, retries or threads hold all.
"""

import math
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Any

import msgspec
import pytest

from everbell.domain.jobs.actions import Action, CommandAction, HttpAction, NotifyAction
from everbell.domain.projects.sharing import ALERT_PERMITS, Capacity
from everbell.domain.runs.lanes import Lane, lane_of
from everbell.domain.runs.waiting import Wait
from everbell.ports.store import BOUND_MAX, Store
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.queries import queue_claims
from everbell.stores.selection import Candidate, SelectedRuns
from everbell.stores.sqlite.queries import queue
from support.contracts.making import NOW, SEC, add_jobs, hold, new_job, new_run, node, project
from support.effort import EFFORT

COMMAND = CommandAction(argv=("true",))
CALLBACK = HttpAction(url="http://blocked/")
ALERT = NotifyAction(to=("a@example.com",))
LONG = 11_000
"""More runs than one call reads on SQLite and rqlite."""
SHORT = queue_claims.PAGE * (queue_claims.PAGES_MAX + 2)
"""More runs than one call reads on PostgreSQL, unless its queries leave them out."""
CLAIM_MAX = 50
"""How many runs the node asks for in one call."""
FIRST_COPY = 1000
"""The id of the first blocked job. The others follow it."""

# --- causes: what the node has left ---------------------------------------------------------------


def idle_node(lane: Lane) -> Capacity:
    return Capacity(workers=100, connections=100)


def node_that_refuses_the_lane(lane: Lane) -> Capacity:
    capacity = idle_node(lane)
    capacity.ration(lane, 0)
    return capacity


def node_running(count: int, **limits: Any) -> Callable[[Lane], Capacity]:
    """A node with 100 workers and 100 connections, which runs ``count`` runs of the lane."""

    def create(lane: Lane) -> Capacity:
        capacity = Capacity(workers=100, connections=100, **limits)
        capacity.take(lane, count)
        return capacity

    return create


# --- causes: rows in the database -----------------------------------------------------------------

EACH_JOB = f"id >= {FIRST_COPY}"
FIRST_JOB = f"id = {FIRST_COPY}"
THREAD_HOLDS_THE_LIMIT = f"INSERT INTO lingering_limits VALUES (1, {FIRST_COPY}, '', 1, 'db')"


def active_run_for(jobs: str) -> str:
    """SQL that adds a run which is running on the node "other"."""
    return f"""
        INSERT INTO runs
            (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, node)
        SELECT 1, id, '', 1, 1, 'running', 'schedule', 1, 'other' FROM jobs WHERE {jobs}
    """


def retry_for(jobs: str, slot_us: int = 1) -> str:
    """SQL that adds a second attempt which is due in one second."""
    return f"""
        INSERT INTO runs
            (slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, attempt)
        SELECT {slot_us}, id, '', 1, 1, 'queued', 'schedule', {NOW + SEC}, 2 FROM jobs WHERE {jobs}
    """


def thread_for(jobs: str) -> str:
    """SQL that adds a thread which continues on the node "other" after its run has ended."""
    return f"""
        INSERT INTO lingering
            (slot_us, job_id, trigger_id, attempt, node, project_id, job_name, started_us, cause)
        SELECT 1, id, '', 1, 'other', 1, 'blocked', 1, 'thread' FROM jobs WHERE {jobs}
    """


def update_jobs(changes: str) -> str:
    return f"UPDATE jobs SET {changes} WHERE {EACH_JOB}"


def update_runs(changes: str) -> str:
    return f"UPDATE runs SET {changes} WHERE job_id >= {FIRST_COPY}"


# --- the table of causes --------------------------------------------------------------------------


class Cause(msgspec.Struct, frozen=True, kw_only=True):
    """How to block runs. With the defaults, they are commands that nothing blocks."""

    action: Action = COMMAND
    fields: dict[str, Any] = msgspec.field(default_factory=lambda: {"overlap": "allow"})
    """The other fields of the blocked jobs."""
    capacity: Callable[[Lane], Capacity] = idle_node
    """Returns what the node has left, given the lane of the blocked runs."""
    sql: tuple[str, ...] = ()
    """Statements to execute once the blocked jobs and runs exist."""
    has_lane_per_job: bool = False
    is_unknown_to_node: bool = False
    is_held: bool = False
    free_action: Action | None = HttpAction(url="http://free/")
    """What can still start; None = only alerts."""
    free_project: int = 1
    startable_count: int = 0
    """How many of the runs start before the others are blocked."""


ONE_AT_A_TIME = {"overlap": "queue"}
SHARED_LIMIT_OF_ONE = {"overlap": "allow", "limits": ("db",)}

CAUSES = {
    # The node has no room for the runs.
    "workers": Cause(capacity=node_running(100), has_lane_per_job=True),
    "worker_share": Cause(  # a project gets nine tenths if there are other projects
        capacity=node_running(90, is_contested=lambda: True), has_lane_per_job=True
    ),
    "project_runs": Cause(capacity=node_running(5, project_most=5), free_project=2),
    "threads": Cause(capacity=node_that_refuses_the_lane),
    "connections": Cause(
        action=CALLBACK, capacity=node_running(100), has_lane_per_job=True, free_action=COMMAND
    ),
    "reserve": Cause(action=CALLBACK, capacity=node_running(95)),  # 5 stay for other destinations
    "rate": Cause(action=CALLBACK, capacity=node_that_refuses_the_lane),
    "alert_places": Cause(
        action=ALERT, capacity=node_running(ALERT_PERMITS * 9 // 10), free_project=2
    ),
    "memory": Cause(capacity=lambda _: Capacity(workers=0, connections=0), free_action=None),
    # The runs need another node.
    "machine": Cause(fields={"overlap": "allow", "run_on": "host=elsewhere"}),
    "function": Cause(is_unknown_to_node=True),
    # Each job is full.
    "overlap": Cause(fields=ONE_AT_A_TIME, sql=(active_run_for(EACH_JOB),)),
    "full_alerts": Cause(action=ALERT, fields=ONE_AT_A_TIME, sql=(active_run_for(EACH_JOB),)),
    "thread": Cause(fields=ONE_AT_A_TIME, sql=(thread_for(EACH_JOB),)),
    "retry": Cause(fields=ONE_AT_A_TIME, sql=(retry_for(EACH_JOB),)),
    "retry_beside_a_run": Cause(
        fields={"overlap": "queue", "max_running": 2},
        sql=(active_run_for(EACH_JOB), retry_for(EACH_JOB, slot_us=2)),
    ),
    # The limit that all jobs share is full, or the first of the runs fills it.
    "shared_limit": Cause(fields=SHARED_LIMIT_OF_ONE, sql=(active_run_for(FIRST_JOB),)),
    "limit_of_thread": Cause(
        fields=SHARED_LIMIT_OF_ONE, sql=(thread_for(FIRST_JOB), THREAD_HOLDS_THE_LIMIT)
    ),
    "limit_of_retry": Cause(fields=SHARED_LIMIT_OF_ONE, sql=(retry_for(FIRST_JOB),)),
    "limit_that_fills": Cause(fields=SHARED_LIMIT_OF_ONE, startable_count=1),
    "retries_above_a_limit": Cause(
        fields=SHARED_LIMIT_OF_ONE, sql=(update_runs("attempt = 2"),), startable_count=1
    ),
    # The runs are not due, or a dead node still has them.
    "needed_jobs": Cause(sql=(update_runs(f"due_us = {NOW + SEC}"),)),
    "node_died": Cause(sql=(update_runs("state = 'running', node = 'gone'"),)),
    # The jobs may not run.
    "hold": Cause(is_held=True),
    "disabled": Cause(sql=(update_jobs("enabled = false"),)),
    "quarantine": Cause(sql=(update_jobs("quarantined = 'broken'"),)),
}
LOOKS_LIKE = {
    "breaker": "rate",
    "node_queue": "rate",
    "node": "rate",
    "cpu": "memory",
    "repair": "overlap",
    "other_input": "overlap",
    "delayed_run": "overlap",
    "refused": "needed_jobs",
    "start_order": "needed_jobs",
    "queue": "overlap",
    "retry_after": "needed_jobs",
    "agent_silent": "node_died",
}
"""Reasons to wait that a database can't distinguish from one of the `CAUSES`."""
ALWAYS_LONG = {"shared_limit", "hold"}
"""These causes always get a LONG queue. The others get one only with more EFFORT."""


def test_every_reason_to_wait_has_a_cause():
    tested_as = {LOOKS_LIKE.get(wait.code, wait.code) for wait in Wait}

    assert tested_as <= set(CAUSES)


# --- on every database ----------------------------------------------------------------------------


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
    """Execute SQL on a connection of the store."""
    if isinstance(store, PostgresStore):
        connection = await store._pool.take()
        try:
            await connection.execute(";".join(statements))
        finally:
            store._pool.release(connection)
    else:
        await store._writer.call(lambda sql: [sql.execute(text) and None for text in statements])


def numbers(count: int) -> str:
    """SQL for a table whose column ``n`` counts from 0."""
    return f"""(
        WITH RECURSIVE series (n) AS (
            SELECT 0 UNION ALL SELECT n + 1 FROM series WHERE n + 1 < {count}
        )
        SELECT n FROM series
    ) numbers"""


async def add_blocked(store: Store, cause: Cause, *, job_count: int, run_count: int) -> Lane:
    """Add copies of a job, and queued runs that are due before all others; return their lane."""
    [job] = await add_jobs(store, new_job("blocked", action=cause.action, **cause.fields))
    if cause.is_held:
        await store.add_hold(hold("job", job.id))

    same = "project_id version enabled held limited max_active needs_worker run_on line"
    columns = {name: name for name in (*same.split(), "created_us", "updated_us")}
    columns["id"] = f"{FIRST_COPY} + n"
    columns["lane_hash"] = "lane_hash + n" if cause.has_lane_per_job else "lane_hash"
    if not isinstance(store, PostgresStore):  # which has these in another table
        columns |= dict.fromkeys(("uuid", "name", "folded_name"), "'copy' || n")
    copy_the_job = f"""
        INSERT INTO jobs ({", ".join(columns)}) SELECT {", ".join(columns.values())}
        FROM {numbers(job_count)} CROSS JOIN jobs WHERE id = {job.id}
    """
    share_the_limit = f"""
        INSERT INTO job_limits (project_id, name, job_id)
        SELECT 1, 'db', id FROM jobs WHERE {EACH_JOB} AND limited
    """

    # Not a join: with the statistics of an emptied table, PostgreSQL would try each pair of rows.
    job_id = f"{FIRST_COPY} + n % {job_count}"
    queue_the_runs = f"""
        INSERT INTO runs (
            slot_us, job_id, trigger_id, project_id, version, state, cause, due_us, line, lane_hash
        )
        SELECT {NOW - SEC} + n, {job_id}, '', 1, 1, 'queued', 'schedule', {NOW - SEC} + n,
            (SELECT line FROM jobs WHERE id = {job_id}),
            (SELECT lane_hash FROM jobs WHERE id = {job_id})
        FROM {numbers(run_count)}
    """
    await execute(store, copy_the_job, share_the_limit, queue_the_runs, *cause.sql)
    return lane_of(1, job.definition)


async def add_free_run_and_alert(store: Store, cause: Cause) -> list[int]:
    """Queue an alert, and a free run if the cause leaves room for one; return their jobs' ids."""
    job_ids = []
    for job_name, action in {"free": cause.free_action, "alert": ALERT}.items():
        if action is not None:
            [job] = await add_jobs(store, new_job(job_name, cause.free_project, action=action))
            await store.enqueue(new_run(job, trigger="chain"), NOW)
            job_ids.append(job.id)
    return job_ids


async def analyze_as_empty(store: PostgresStore) -> None:
    """Let the statistics say that there are no jobs and no runs."""
    await execute(
        store,
        "SET LOCAL session_replication_role = replica",  # so that no reference is checked
        "CREATE TEMP TABLE old_jobs ON COMMIT DROP AS TABLE jobs",
        "CREATE TEMP TABLE old_runs ON COMMIT DROP AS TABLE runs",
        "DELETE FROM jobs",
        "DELETE FROM runs",
        "ANALYZE jobs, runs",
        "INSERT INTO jobs TABLE old_jobs",
        "INSERT INTO runs TABLE old_runs",
    )


def record_examined_runs(monkeypatch: pytest.MonkeyPatch) -> set[Candidate]:
    """Return a set that gets each run which the database hands to Python for a decision."""
    examined = set()
    take = SelectedRuns.take

    def record_and_take(self: SelectedRuns, candidate: Candidate) -> bool:
        examined.add(candidate)
        return take(self, candidate)

    monkeypatch.setattr(SelectedRuns, "take", record_and_take)
    return examined


async def search_queue(store: Store, capacity: Capacity, *, calls_max: int) -> list[int]:
    """Claim runs as a node does, until the queue is searched; return the ids of their jobs."""
    taken = []
    for _ in range(calls_max):
        taken += await store.take_queued(
            "n1", NOW, CLAIM_MAX, capacity=capacity, labels=("host=here",)
        )
        if store.is_queue_searched:
            break
    return [run.key.job_id for run in taken]


@pytest.fixture
async def two_projects(store: Store) -> None:
    """The projects 1 and 2, and the living node "other"."""
    for name in ("p", "q"):
        await store.add_project(project(name))
    await store.heartbeat(node("other"))


@pytest.mark.usefixtures("two_projects")
@pytest.mark.parametrize("jobs_max", [LONG, 1], ids=["many_jobs", "one_job"])
@on_each_database(list(CAUSES))
@pytest.mark.system
async def test_a_free_run_and_an_alert_behind_blocked_runs_are_taken(
    store: Store, monkeypatch: pytest.MonkeyPatch, name: str, jobs_max: int
) -> None:
    cause = CAUSES[name]
    run_count = LONG if EFFORT > 1 or name in ALWAYS_LONG else SHORT
    job_count = min(run_count, jobs_max)

    # The queue begins with the blocked runs, and ends with the free run and the alert.
    lane = await add_blocked(store, cause, job_count=job_count, run_count=run_count)
    if isinstance(store, PostgresStore):
        await analyze_as_empty(store)  # the worst case, whatever autovacuum has seen before
    free_job_ids = await add_free_run_and_alert(store, cause)

    # A node searches it, with at most one call for each SCAN_MAX runs.
    capacity = cause.capacity(lane)
    if cause.is_unknown_to_node:
        capacity.without_jobs = frozenset(range(FIRST_COPY, FIRST_COPY + job_count))
    examined = record_examined_runs(monkeypatch)
    calls_max = math.ceil(run_count / queue.SCAN_MAX)
    taken_job_ids = await search_queue(store, capacity, calls_max=calls_max)

    expected_job_ids = free_job_ids + [FIRST_COPY] * cause.startable_count
    assert store.is_queue_searched
    assert sorted(taken_job_ids) == sorted(expected_job_ids)
    # The database itself has skipped all blocked runs but those of the first page.
    assert len(examined) <= queue.PAGE + len(expected_job_ids)


@pytest.mark.usefixtures("two_projects")
@on_each_database(["retry", "limit_of_retry"], usual_on_rqlite=["retry"])
async def test_a_retry_is_found_behind_the_runs_that_it_blocks(store: Store, name: str) -> None:
    await add_blocked(store, CAUSES[name], job_count=1, run_count=SHORT)

    [taken] = await store.take_queued("n1", NOW + SEC, CLAIM_MAX)  # when the retry is due

    assert taken.attempt == 2


@pytest.mark.usefixtures("two_projects")
@on_each_database(["shared_limit", "limit_of_thread", "thread", "overlap", "hold", "retry"])
async def test_an_agent_is_offered_a_free_run_behind_blocked_runs(store: Store, name: str) -> None:
    cause = CAUSES[name]
    on_the_agent = msgspec.structs.replace(cause, fields=cause.fields | {"run_on": "host=a"})
    count = 2 * BOUND_MAX  # twice as many as `bound_queue` lists
    await add_blocked(store, on_the_agent, job_count=count, run_count=count)
    [free] = await add_jobs(store, new_job("free", run_on="host=a"))
    await store.enqueue(new_run(free), NOW)

    [offered] = await store.bound_queue(["host=a"], NOW)

    assert offered.key.job_id == free.id


# --- what a claim costs on PostgreSQL -------------------------------------------------------------

JOB_ROWS_READ = (
    "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables WHERE relname = 'jobs'"
)
SCANS_OF_RUNS = "SELECT seq_scan + idx_scan FROM pg_stat_user_tables WHERE relname = 'runs'"
# These indexes don't begin with the job, so a search for a job reads them whole.
SCANS_OF_QUEUE_INDEXES = """
    SELECT sum(idx_scan) FROM pg_stat_user_indexes WHERE indexrelname IN (
        'runs_by_waiting_from', 'runs_queued', 'runs_queued_of', 'runs_in_lane', 'runs_in_line'
    )
"""


@pytest.fixture
async def measured_store(url: str) -> AsyncIterator[PostgresStore]:
    """A store with only one connection, so that `read_counter` can flush all its statistics."""
    store = await PostgresStore.open(url, connections=1)
    yield store
    await store.close()


async def read_counter(store: PostgresStore, con: Any, query: str) -> int:
    await execute(store, "SELECT pg_stat_force_next_flush()")
    return await con.fetchval(query)


@pytest.mark.parametrize(
    ("name", "taken_count", "reads_per_job_max"),
    [("quarantine", 0, 2), ("retries_above_a_limit", 1, 10)],
)
async def test_each_job_is_read_a_few_times_although_the_statistics_say_that_there_are_none(
    con: Any, measured_store: PostgresStore, name: str, taken_count: int, reads_per_job_max: int
) -> None:
    job_count = 500
    await add_blocked(measured_store, CAUSES[name], job_count=job_count, run_count=job_count)
    await analyze_as_empty(measured_store)
    before = await read_counter(measured_store, con, JOB_ROWS_READ)

    taken = await measured_store.take_queued("n1", NOW, CLAIM_MAX)

    assert len(taken) == taken_count
    rows_read = await read_counter(measured_store, con, JOB_ROWS_READ) - before
    assert job_count <= rows_read <= reads_per_job_max * job_count


@pytest.mark.parametrize(
    ("job_count", "earlier_statements"),
    [
        pytest.param(2000, [], id="never analyzed"),
        # An empty table keeps the statistics of its columns. The order of rows, which they
        # describe, only matters with many pages.
        pytest.param(LONG, ["ANALYZE jobs, runs"], id="analyzed when full"),
    ],
)
@pytest.mark.parametrize("name", ["full_alerts", "retry", "retry_beside_a_run"])
async def test_the_queue_is_not_read_for_each_job_although_the_statistics_say_that_it_is_empty(
    con: Any, measured_store: PostgresStore, name: str, job_count: int, earlier_statements: list
) -> None:
    await measured_store.heartbeat(node("other"))
    await add_blocked(measured_store, CAUSES[name], job_count=job_count, run_count=job_count)
    for statement in earlier_statements:
        await execute(measured_store, statement)
    await analyze_as_empty(measured_store)

    await measured_store.take_queued("n1", NOW, CLAIM_MAX)

    scans = await read_counter(measured_store, con, SCANS_OF_QUEUE_INDEXES)
    assert scans < job_count / 2


async def test_a_claim_does_not_visit_each_job_of_its_limit(
    con: Any, measured_store: PostgresStore
) -> None:
    job_count = 1000
    await add_blocked(measured_store, CAUSES["limit_that_fills"], job_count=job_count, run_count=50)
    before = await read_counter(measured_store, con, SCANS_OF_RUNS)

    taken = await measured_store.take_queued("n1", NOW, CLAIM_MAX)

    assert len(taken) == 1
    scans = await read_counter(measured_store, con, SCANS_OF_RUNS) - before
    assert scans < job_count
