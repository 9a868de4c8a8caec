"""Several nodes undo at the same time what a clock that was ahead had decided."""

import asyncio
from functools import partial
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from everbell.domain.job import US
from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.engine.cluster.clock_correction import ClockCorrection
from support.contracts.making import NOW, SEC, add_job, claim, decision, new_run, node
from support.contracts.rewind import undo
from support.memory_store import MemoryStore
from support.virtual.engine_bench import (
    BASE_US,
    Bench,
    FakeExecutor,
    FakeStore,
    make_job,
    make_run,
    passes,
    virtually,
)
from support.virtual.small_cluster import on_small_cluster

LATER = NOW + 3600 * SEC
RIGHT = NOW + 1800 * SEC


def run_parts(flush=None):
    """Return the parts that hold runs; there are none."""
    finisher = Mock(flush=flush or AsyncMock())
    return {
        "claims": AsyncMock(claiming=asyncio.Lock()),
        "decision_lock": asyncio.Lock(),
        "finisher": finisher,
        "poll_now": Mock(),
    }


def corrected_clock():
    return Mock(times_set_back=1, now_us=lambda: RIGHT, is_behind_database=lambda: False)


def missed(until_us):
    return UnclaimedSlot(
        slot_us=NOW,
        state="missed",
        reason="misfire",
        until_us=until_us,
        count=(until_us - NOW) // SEC,
    )


class Store(MemoryStore):
    """Another node corrects the job, and decides it, between two questions of this one."""

    async def get_jobs(self, ids):
        if (await super().get_jobs(ids))[0].next_slot_us > RIGHT:
            await undo(Meanwhile(self), RIGHT)
            [job] = await super().get_jobs(ids)
            unclaimed_slots = (missed(RIGHT - SEC),)
            await self.decide(
                "other", [decision(job, unclaimed_slots=unclaimed_slots, next_us=RIGHT)], RIGHT
            )
        return await super().get_jobs(ids)


class Meanwhile:
    """The store as the other node sees it."""

    def __init__(self, store):
        self._store = store

    def __getattr__(self, name):
        return getattr(super(Store, self._store), name)


async def test_a_job_is_not_taken_back_behind_what_another_node_decided_by_the_right_clock():
    store = Store()
    job = await add_job(store, schedule="@every 1s")
    await store.decide(
        "n", [decision(job, unclaimed_slots=(missed(LATER),), next_us=LATER + SEC)], LATER
    )
    clock = corrected_clock()
    correction = ClockCorrection(clock, store, **run_parts(), heartbeat_s=2, lease_s=6)
    await correction.step()
    assert (await store.get_job(job.id)).next_slot_us == RIGHT


async def test_runs_that_an_unfinished_request_queues_by_the_wrong_time_are_corrected_too():
    store = MemoryStore()
    job = await add_job(store, schedule="@every 1s")
    follower = new_run(job, "then1", trigger="chain", due=LATER)
    flush = partial(store.enqueue, follower, LATER)
    clock = corrected_clock()
    correction = ClockCorrection(clock, store, **run_parts(flush), heartbeat_s=2, lease_s=6)
    await correction.step()
    assert (await store.get_run(follower.key)).due_us == RIGHT


@pytest.mark.parametrize("operation", ["decide", "take_queued"])
async def test_claims_are_returned_only_after_those_on_their_way_have_arrived(operation):
    parts = run_parts()
    clock = corrected_clock()
    correction = ClockCorrection(clock, MemoryStore(), **parts, heartbeat_s=2, lease_s=6)
    async with parts["decision_lock"] if operation == "decide" else parts["claims"].claiming:
        step = asyncio.create_task(correction.step())
        await asyncio.sleep(0)
        parts["claims"].return_early.assert_not_called()
    await step
    parts["claims"].return_early.assert_awaited_once_with(RIGHT)


async def test_a_lease_that_is_ahead_ends_only_if_its_node_stops_renewing_it():
    store = MemoryStore()
    clock = corrected_clock()
    correction = ClockCorrection(clock, store, **run_parts(), heartbeat_s=2, lease_s=6)
    await store.heartbeat(node("silent", lease=LATER + 6 * SEC, heartbeat_us=LATER))
    for second, dead in ((1, []), (4, []), (7, ["silent"]), (10, [])):
        clock.monotonic.return_value = second
        beat_us = LATER + second * SEC
        await store.heartbeat(node("alive", lease=beat_us + 6 * SEC, heartbeat_us=beat_us))
        await correction.step()
        assert await store.declare_dead(RIGHT + SEC) == dead


@on_small_cluster()
async def test_a_new_node_corrects_what_a_command_did_by_a_wrong_clock_while_no_node_ran(small):
    await small.cluster.stop(small.cluster.lives[0], 1)
    small.clock.leap(86_400 * US)
    job = await small.job("ahead", schedule="@every 1s")
    small.clock.leap(-86_400 * US)
    await small.job("a later change")
    small.boot()
    await passes(5)

    assert [run.state for run in await small.rows(job)][:3] == ["succeeded"] * 3


@on_small_cluster()
async def test_a_claim_by_a_wrong_clock_is_corrected_if_it_is_found_only_after_the_correction(
    small,
):
    """The reply to the claim was lost, so the correction didn't know of it."""
    job = await small.job("a", schedule="@every 10s")
    engine, later_us = small.cluster.lives[0].engine, job.next_slot_us + 3600 * US
    wrong = decision(job, claims=(claim(later_us),), next_us=later_us + 10 * US)
    await small.services.store.decide(engine.node_id, [wrong], later_us)
    engine.parts.claims.lost.expect()
    await passes(25)

    assert [run.state for run in await small.rows(job)] == ["succeeded"] * 2


def test_a_retry_keeps_its_delay_if_the_correction_takes_several_steps():
    async def story():
        bench = Bench(FakeStore(make_job()), FakeExecutor())
        later_us = BASE_US + 3600 * US
        bench.start([replace(make_run(), attempt=2, claimed_us=later_us, due_us=later_us + 9 * US)])
        for _ in range(2):
            await bench.claims.return_early(BASE_US)
        return [run.due_us for run in bench.inflight.select("waiting")]

    assert virtually(story()) == [BASE_US + 9 * US]


@pytest.mark.parametrize("has_ntp", [False, True])
async def test_a_node_behind_the_database_returns_claims_but_corrects_only_with_ntp(has_ntp):
    store = MemoryStore()
    job = await add_job(store, cursor=None)
    earlier_us = job.created_us - 3600 * SEC
    clock = Mock(
        times_set_back=1,
        now_us=lambda: earlier_us,
        is_behind_database=lambda: True,
        is_synchronized=lambda: has_ntp,
    )
    parts = run_parts()
    await ClockCorrection(clock, store, **parts, heartbeat_s=2, lease_s=6).step()
    parts["claims"].return_early.assert_awaited_once_with(earlier_us)
    [stored] = await store.get_jobs([job.id])
    assert (stored.created_us < job.created_us) == has_ntp
