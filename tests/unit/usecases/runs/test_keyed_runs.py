"""Future runs with an application's key, on whole nodes in virtual time."""

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ConflictError
from everbell.domain.times import US
from everbell.ports.work import WorkFilter
from everbell.usecases.context import LOCAL, Actor
from everbell.usecases.idempotency import Plan
from everbell.usecases.runs import future_runs, keyed_runs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

APPLICATION = Actor(name="shop", scopes=("run",))


async def remind(small, job, in_s, plan=None):
    at_us = small.services.clock.now_us() + in_s * US
    return await future_runs.run_at(small.services, LOCAL, job, at_us, plan=plan, own_key="k")


@on_small_cluster()
async def test_the_scope_run_dismisses_the_failure_of_a_key(small):
    small.script["a", "work"] = [(0, FAILED)]
    job = await small.job("a")
    await remind(small, job, 5)
    await passes(10)
    assert await small.store.list_failed(WorkFilter(), 10)

    for _ in range(2):
        await keyed_runs.cancel(small.services, APPLICATION, job, "k")

    assert await small.store.list_failed(WorkFilter(), 10) == []


@on_small_cluster()
async def test_work_that_has_succeeded_cannot_be_cancelled(small):
    job = await small.job("a")
    await remind(small, job, 5)
    await passes(10)

    with pytest.raises(ConflictError):
        await keyed_runs.cancel(small.services, APPLICATION, job, "k")


@pytest.mark.parametrize("running_s", [0.5, 3, 20])
@on_small_cluster()
async def test_a_run_that_has_started_ends_although_its_key_is_requested_again(small, running_s):
    small.script["a", "work"] = [(30, DONE)]
    job = await small.job("a")
    first = await remind(small, job, 0)
    await passes(running_s)

    await remind(small, job, 3600)
    await passes(60)

    assert (await small.store.get_run(first.key)).state == "succeeded"


@on_small_cluster()
async def test_a_replay_whose_first_try_stored_nothing_does_not_undo_a_later_move(small):
    job = await small.job("a")
    plan = Plan(digest="", uuids=(), slot_us=small.services.clock.now_us(), trigger_id="abc")
    await passes(1)
    moved = await remind(small, job, 7200)

    with pytest.raises(ConflictError):
        await remind(small, job, 3600, replace(plan, replayed=True))

    assert (await small.store.get_run(moved.key)).state == "queued"
