"""The cache of jobs keeps its limit, loses no job, and forgets those that are gone."""

import asyncio
import json
import tracemalloc

import pytest

from everbell.domain.run import Run, RunKey
from everbell.engine.job_cache import catalog as catalog_module
from everbell.engine.job_cache import catalog_cleanup
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.job_cache.catalog_cleanup import CatalogCleanup
from everbell.engine.job_cache.entry_size import entry_bytes
from everbell.stores.sqlite import SqliteStore
from support.contracts.making import add_job, add_jobs, new_job, project
from support.virtual.engine_bench import BASE_US, SimClock, passes
from support.virtual.small_cluster import on_small_cluster

DATA = "x" * 50_000


@pytest.fixture
def room_for_three(monkeypatch):
    monkeypatch.setattr(catalog_module, "BYTES_MAX", int(3.9 * len(DATA)))


async def catalog_of(count):
    store = SqliteStore.in_memory()
    await add_jobs(store, *(new_job(f"job{number}", data=DATA) for number in range(count)))
    return Catalog(store, {}), store


def versions(*job_ids):
    return [(job_id, 1) for job_id in job_ids]


@pytest.mark.usefixtures("room_for_three")
async def test_the_job_that_was_needed_longest_ago_is_evicted():
    catalog, _ = await catalog_of(5)
    for job_id in (1, 2, 3, 1, 4, 5):
        await catalog.load(versions(job_id))
        assert catalog.size_bytes <= catalog_module.BYTES_MAX
    assert sorted(catalog.job_ids()) == [1, 4, 5]
    catalog.forget([1, 4, 5])
    assert catalog.size_bytes == 0


@pytest.mark.usefixtures("room_for_three")
async def test_a_batch_stays_until_its_task_loads_another():
    catalog, _ = await catalog_of(12)
    await catalog.load(versions(1, 2, 3, 4, 5))
    await asyncio.create_task(catalog.load(versions(6, 7, 8, 9, 10)))
    assert {1, 2, 3, 4, 5} <= set(catalog.job_ids())
    job, _ = await catalog.read(Run(key=RunKey(1, 11), project_id=1, version=1, state="claimed"))
    assert job.id == 11, "it has no room, but isn't deleted"
    await catalog.load(versions(12))
    assert catalog.size_bytes <= catalog_module.BYTES_MAX


@on_small_cluster(workers=2)
async def test_all_jobs_run_once_although_none_fits_into_the_cache(small, monkeypatch):
    monkeypatch.setattr(catalog_module, "BYTES_MAX", 0)

    jobs = [await small.job(f"job{number}", schedule="@every 10s") for number in range(8)]
    for job in jobs:
        await small.start(job)
    await passes(25)
    for job in jobs:
        assert [run.state for run in await small.rows(job)] == ["succeeded"] * 3
    assert len(small.calls) == 3 * len(jobs)


@pytest.fixture
def frequent_cleanup(monkeypatch):
    """Nodes clean their caches every 10 s."""
    monkeypatch.setattr(CatalogCleanup, "period_s", 10.0)


@pytest.mark.usefixtures("frequent_cleanup")
@on_small_cluster()
async def test_a_node_forgets_finished_jobs_and_those_that_another_process_deleted(small):
    catalog = small.cluster.lives[0].engine.catalog
    recurring = await small.job("recurring", schedule="@every 3s")
    deleted = await small.job("deleted", schedule="@every 3s")
    one_time = await small.job("once", schedule="@every 3s", repeat=False)
    await passes(5)
    assert sorted(catalog.job_ids()) == [recurring.id, deleted.id, one_time.id]
    await small.store.delete_job(deleted.id)
    await passes(10)
    assert catalog.job_ids() == [recurring.id]


async def test_nothing_is_left_of_a_deleted_project(monkeypatch):
    monkeypatch.setattr(catalog_cleanup, "PAGE", 2)
    catalog, store = await catalog_of(3)
    await catalog.load(versions(1, 2))
    catalog.reject(catalog.latest(1), "can't be planned")
    catalog.unsupported.update((2, 3))
    for job_id in (1, 2, 3):
        await store.delete_job(job_id)
    await store.delete_project(1)
    cleanup = CatalogCleanup(SimClock(BASE_US), catalog)
    while await cleanup.step() < cleanup.period_s:
        pass
    assert catalog.job_ids() == []
    assert catalog.unusable == {}
    assert catalog.size_bytes == 0
    assert await catalog.project(1) is None


async def test_a_second_project_is_noticed_after_the_first_has_left_the_cache():
    store = SqliteStore.in_memory()
    catalog = Catalog(store, {})
    await add_job(store)
    second = await store.add_project(project("second"))
    await catalog.project(1)
    catalog.forget_unused_projects()
    await catalog.project(second.id)
    assert catalog.has_several_projects


@pytest.mark.parametrize(
    "data",
    ["1,2,3\n" * 10_000, "a" * 60_000 + "\U0001f514", [[]] * 20_000, [{"id": "abc"}] * 5000],
    ids=["commas", "wide", "lists", "objects"],
)
def test_the_estimate_of_a_large_job_is_near_its_memory(data):
    text = json.dumps(data)
    tracemalloc.start()
    try:
        decoded = json.loads(text)
        real_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 0.5 < entry_bytes(new_job("large", data=decoded).definition) / real_bytes < 2
