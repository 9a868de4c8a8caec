"""The cost of a page of jobs, in SQLite's steps or in PostgreSQL's rows and pages."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import apsw
import pytest

from everbell.domain.remembered import ATTENTION
from everbell.domain.times import DAY_US, HOUR_US
from everbell.ports.store import JobFilter, Page
from everbell.stores.sqlite import SqliteStore
from everbell.usecases.jobs import job_status
from everbell.usecases.offload import InPlace
from support.contracts.making import NOW
from support.costs.metered import MeteredPostgres, MeteredSqlite
from support.databases import aged
from support.servers.postgres_server import PostgresServer

pytestmark = pytest.mark.system

PAGE = 10
FEW_JOBS = 100
MANY_JOBS = 10 * FEW_JOBS
TWO_DAYS_LATER = NOW + 2 * DAY_US
LISTS = {
    "by id": JobFilter(),
    "by name": JobFilter(order="name"),
    "by next run": JobFilter(order="next"),
    "by attention": JobFilter(order="attention"),
    "of a project": JobFilter(project_ids=(1,)),
    "of a project, by name": JobFilter(project_ids=(1,), order="name"),
    "a search": JobFilter(search="daily"),
    "a search, by name": JobFilter(search="daily", order="name"),
    "a kind": JobFilter(kind="http"),
    "one name": JobFilter(name="daily-7"),
    "enabled jobs": JobFilter(enabled=True, without_alerts=True, order="name"),
    "failing jobs": JobFilter(failing=True, project_ids=(1,), order="attention"),
    "running jobs": JobFilter(running=True, order="name"),
    "running jobs of a project": JobFilter(running=True, project_ids=(1,)),
    "jobs that need attention": JobFilter(failing=True, also_failing=(1, 3), order="attention"),
    "held jobs": JobFilter(held=True, project_ids=(1,)),
    "jobs by their last state": JobFilter(last_state="running", project_ids=(1,)),
    "alerts": JobFilter(notifies=True),
    "jobs with followers": JobFilter(with_followers=True),
    "jobs with exclusions": JobFilter(with_exclusions=True),
    "jobs with a parent": JobFilter(with_parent=True),
    "jobs of a limit": JobFilter(limit="db"),
}


def add_trouble(connection):
    """Make each job a suspect for several reasons. Two days later, its slot is overdue too."""
    for hours, state in enumerate(("missed", "queued", "running"), start=1):
        slot_us = NOW + hours * HOUR_US
        connection.execute(f"""
            INSERT INTO runs (
                slot_us, job_id, trigger_id, project_id, version, state, cause, due_us
            )
            SELECT {slot_us}, id, '', 1, 1, '{state}', 'schedule', {slot_us} FROM jobs
        """)
    empty = "x''" if isinstance(connection, apsw.Connection) else "''"
    connection.execute(f"""
        INSERT INTO remembered (scope, key, value, at_us)
        SELECT '{ATTENTION}', CAST(id AS text), {empty}, {NOW} FROM jobs
    """)
    connection.execute("UPDATE jobs SET failures = 1 WHERE id % 2 = 0")


def fill(target, jobs, set_statistics=lambda _: None):
    installation = aged.AgedInstallation(
        groups=(aged.daily_callbacks("daily", jobs, hour=2),), days=2
    )
    with aged.connect(target) as connection:
        connection.execute("INSERT INTO projects VALUES (1, 'uuid', 'default', '', 0, 0)")
        asyncio.run(aged.age(target, installation, NOW, partition_days=0))
        add_trouble(connection)
        set_statistics(connection)
    return target


async def read_statuses(store, jobs, now_us):
    clock = SimpleNamespace(now_us=lambda: now_us)
    await job_status.of_jobs(SimpleNamespace(store=store, clock=clock, offload=InPlace()), jobs)


async def cost_of_statuses(metered, target, now_us):
    store = await metered.open(target)
    try:
        jobs = await store.get_jobs(range(1, PAGE + 1))
        store.take_costs()
        await read_statuses(store, jobs, now_us)
        return store.take_costs()
    finally:
        await store.close()


def verbs_that_grow(metered, few, many, now_us):
    """Return what the status of a page costs with few and many jobs, for the calls that differ."""
    with_few = asyncio.run(cost_of_statuses(metered, few, now_us))
    with_many = asyncio.run(cost_of_statuses(metered, many, now_us))
    noise = 100  # a larger index has more levels
    return {
        verb: (with_few[verb], cost)
        for verb, cost in with_many.items()
        if cost > 2 * with_few[verb] + noise
    }


def test_the_status_of_a_page_reads_no_other_jobs_on_sqlite(tmp_path, sqlite_file):
    def database(jobs):
        path = tmp_path / f"{jobs}.db"
        path.write_bytes(sqlite_file.read_bytes())
        return fill(path, jobs)

    few = database(FEW_JOBS)
    many = database(MANY_JOBS)

    assert verbs_that_grow(MeteredSqlite, few, many, NOW) == {}
    assert verbs_that_grow(MeteredSqlite, few, many, TWO_DAYS_LATER) == {}


async def count_statements(path, page_size):
    """Return how many statements read the status of so many overdue jobs."""
    store = await SqliteStore.open(path, inline=True)
    try:
        jobs = await store.get_jobs(range(1, page_size + 1))
        trace = Mock(return_value=True)
        store._writer._transaction.db.exec_trace = trace
        await read_statuses(store, jobs, TWO_DAYS_LATER)
        return trace.call_count
    finally:
        await store.close()


def test_a_longer_page_needs_no_more_statements(sqlite_file):
    fill(sqlite_file, FEW_JOBS)

    of_short_page = asyncio.run(count_statements(sqlite_file, PAGE))
    of_long_page = asyncio.run(count_statements(sqlite_file, FEW_JOBS))

    assert of_short_page > 0
    assert of_long_page == of_short_page


@pytest.fixture(scope="module")
def server():
    started = PostgresServer(settings=["autovacuum=off"])  # it would replace the statistics
    yield started
    started.close()


@pytest.fixture(scope="module", params=[aged.analyze, aged.analyze_as_empty])
def urls(request, server):
    """Two databases on PostgreSQL, with ``few`` and with ``many`` jobs."""
    few = fill(server.url(server.migrated_database()), FEW_JOBS, request.param)
    many = fill(server.url(server.migrated_database()), MANY_JOBS, request.param)
    return SimpleNamespace(few=few, many=many)


@pytest.mark.requires("postgres")
@pytest.mark.parametrize("now_us", [NOW, TWO_DAYS_LATER], ids=["on time", "overdue"])
def test_the_status_of_a_page_reads_no_other_jobs_on_postgresql(urls, now_us):
    assert verbs_that_grow(MeteredPostgres, urls.few, urls.many, now_us) == {}


async def costs_of_lists(url):
    store = await MeteredPostgres.open(url)
    try:
        costs = {}
        for name, where in LISTS.items():
            await store.list_jobs(where, Page(limit=200, max_bytes=1_000_000))
            costs[name] = store.take_costs()["list_jobs"]
        return costs
    finally:
        await store.close()


@pytest.mark.requires("postgres")
def test_a_list_on_postgresql_reads_each_job_only_a_few_times(urls):
    costs = asyncio.run(costs_of_lists(urls.many))

    too_costly = {name: cost for name, cost in costs.items() if cost > 50 * MANY_JOBS}
    assert too_costly == {}
