"""The daily search for undone slots reads each job a few times, however many jobs there are."""

from types import SimpleNamespace

from everbell.usecases.work.search import counts
from support.contracts.making import add_jobs, new_job
from support.costs.metered import MeteredSqlite

JOBS = 400


async def cost_of_search(store, project_ids):
    store.take_costs()
    await counts.visit_undone_slots(SimpleNamespace(store=store), project_ids, print)
    return store.take_costs().total()


async def test_the_cost_grows_in_proportion_to_the_jobs_of_a_project(sqlite_file, monkeypatch):
    monkeypatch.setattr(counts, "SEARCHED", 20)
    store = await MeteredSqlite.open(sqlite_file)
    try:
        await add_jobs(store, *(new_job(f"first {number}") for number in range(JOBS)))
        cost_of_few = await cost_of_search(store, (1,))
        await add_jobs(store, *(new_job(f"more {number}") for number in range(3 * JOBS)))
        assert await cost_of_search(store, (1,)) < 5 * cost_of_few
    finally:
        await store.close()


async def test_a_small_project_is_searched_without_the_jobs_of_others(sqlite_file, monkeypatch):
    monkeypatch.setattr(counts, "SEARCHED", 20)
    store = await MeteredSqlite.open(sqlite_file)
    try:
        await add_jobs(store, *(new_job(f"job {number}") for number in range(JOBS)))
        assert await cost_of_search(store, (2,)) < JOBS
    finally:
        await store.close()
