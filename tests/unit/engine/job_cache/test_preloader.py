"""The jobs of a burst are cached before they are claimed, and that changes nothing else."""

import pytest

from everbell.engine.job_cache import catalog as catalog_module
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import on_small_cluster

COUNT = 5


async def burst_in_two_seconds(small):
    """Return jobs, and the node's catalog, at a time when their slot is near but not claimed."""
    burst = [await small.job(f"job{number}", schedule="@every 20s") for number in range(COUNT)]
    catalog = small.cluster.lives[0].engine.catalog
    slot_in_s = (burst[0].next_slot_us - small.services.clock.now_us()) / 1e6
    await passes(slot_in_s - 5)
    assert catalog.job_ids() == []
    await passes(3.5)
    assert [await small.rows(job) for job in burst] == [[]] * COUNT
    return burst, catalog


@on_small_cluster()
async def test_jobs_are_cached_before_their_claim_and_a_later_change_still_counts(small):
    burst, catalog = await burst_in_two_seconds(small)
    assert sorted(catalog.job_ids()) == [job.id for job in burst]
    await jobs.delete(small.services, LOCAL, burst[0].id)
    await passes(5)
    assert len(small.calls) == COUNT - 1


@on_small_cluster()
async def test_nothing_is_loaded_ahead_into_a_full_cache(small, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(catalog_module, "BYTES_MAX", 0)

    _, catalog = await burst_in_two_seconds(small)
    assert catalog.job_ids() == []
    await passes(5)
    assert len(small.calls) == COUNT
