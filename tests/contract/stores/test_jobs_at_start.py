"""A starting node finds its own jobs without reading the others."""

import pytest

from everbell.core.lookup import all_jobs
from everbell.ports.store import JobFilter
from support.contracts.making import add_jobs, new_job
from support.costs.metered import MeteredPostgres, MeteredSqlite

OTHER_JOBS = 1000
SEARCHES = {
    "boot": JobFilter(tag="@reboot"),
    "labeled": JobFilter(run_on="host=a", owner="labels:a"),
}


async def check_searches(store, analyze=lambda: None):
    await add_jobs(
        store,
        new_job("boot", tags=("first", "@reboot")),
        new_job("labeled", run_on="host=a", owner="labels:a"),
        new_job("mentions", description="@reboot", tags=("@REBOOT",), run_on="host=a"),
        *(new_job(f"other {number}") for number in range(OTHER_JOBS)),
    )
    analyze()

    for name, where in SEARCHES.items():
        store.take_costs()
        assert [job.name async for job in all_jobs(store, where)] == [name]
        assert store.take_costs().total() < OTHER_JOBS, name


async def test_on_sqlite(sqlite_file):
    store = await MeteredSqlite.open(sqlite_file)
    try:
        await check_searches(store)
    finally:
        await store.close()


@pytest.mark.parametrize("has_fresh_statistics", [True, False])
async def test_on_postgres(postgres_server, has_fresh_statistics):
    database = postgres_server.migrated_database()

    def analyze():
        postgres_server.sql("ANALYZE everbell.jobs, everbell.definitions", database)

    store = await MeteredPostgres.open(postgres_server.url(database))
    try:
        if has_fresh_statistics:
            await check_searches(store, analyze)
        else:
            analyze()
            await check_searches(store)
    finally:
        await store.close()
