"""On virtual time: a retry doesn't repeat work by accident."""

import pytest

from everbell.domain.errors import ConflictError
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import runs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster


async def ended_run(small, *script):
    """Return the id of a manual run that has ended. Its job follows the script."""
    small.script["export", "work"] = list(script)
    job = await small.job("export", overlap="allow")
    run = await small.start(job)
    await small.ended(job)
    return run.id


async def retry(small, run_id, **options):
    await runs.retry(small.services, LOCAL, run_id, **options)
    await passes(2)


@pytest.mark.parametrize("lasts_s", [0, 60], ids=["done", "under way"])
@on_small_cluster()
async def test_a_second_retry_is_refused(small, lasts_s):
    run_id = await ended_run(small, (0, FAILED), (lasts_s, DONE))
    await retry(small, run_id)

    with pytest.raises(ConflictError):
        await retry(small, run_id)

    assert len(small.calls) == 2


@on_small_cluster()
async def test_repeat_does_the_work_again(small):
    run_id = await ended_run(small, (0, FAILED), (0, DONE))
    await retry(small, run_id)

    await retry(small, run_id, repeat=True)

    assert len(small.calls) == 3


@on_small_cluster()
async def test_repeat_starts_nothing_beside_a_run_that_is_doing_the_work(small):
    run_id = await ended_run(small, (0, FAILED), (60, DONE))
    await retry(small, run_id)

    await retry(small, run_id, repeat=True)

    assert len(small.calls) == 2


@on_small_cluster()
async def test_a_double_click_on_repeat_gives_one_run(small):
    run_id = await ended_run(small, (0, DONE), (60, DONE))

    await retry(small, run_id, repeat=True)
    await retry(small, run_id, repeat=True)

    assert len(small.calls) == 2


@on_small_cluster()
async def test_work_can_be_retried_as_often_as_it_fails(small):
    run_id = await ended_run(small, (0, FAILED))

    for _ in range(3):
        await retry(small, run_id)

    assert len(small.calls) == 4


@on_small_cluster()
async def test_retries_that_were_cancelled_at_the_same_instant_do_not_block_the_next(small):
    run_id = await ended_run(small, (0, FAILED), (0, DONE))
    for _ in range(8):
        queued = await runs.retry(small.services, LOCAL, run_id)
        await small.store.request_cancel(queued.key, 1)  # by a clock that is far behind

    await retry(small, run_id)

    assert len(small.calls) == 2
