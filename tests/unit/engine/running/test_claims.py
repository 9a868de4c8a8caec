"""What a node does about claims that it can't be sure of."""

from __future__ import annotations

import asyncio
import dataclasses
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError, StoreUnknownOutcome
from everbell.domain.job import US, Retry
from everbell.domain.run import RunKey
from everbell.engine.running.lost_claims import SEARCH_PAUSES_S
from everbell.ports.observer import Change
from everbell.ports.store import Decided
from everbell.shapes.job import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why_run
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
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster


class ClaimStore(FakeStore):
    """Answers a list of claims late, as it was when asked."""

    def __init__(self, *jobs):
        super().__init__(*jobs)
        self.claims = []
        self.cancelled = []

    async def list_runs(self, where, limit, before=None):
        answer = list(self.claims)
        await passes(5)
        return answer

    async def request_cancel(self, key, now_us, reason):
        self.cancelled.append(key)
        raise NotFoundError("gone")


def test_a_claim_that_ended_while_claims_were_listed_is_not_started_again():
    async def story():
        bench = Bench(ClaimStore(make_job()), FakeExecutor(lasts_s=1))
        bench.store.claims = [make_run()]
        bench.start([make_run()])
        await bench.claims.lost.find()
        await passes(10)
        return bench.executor.started

    assert len(virtually(story())) == 1


def test_a_claim_whose_acknowledgement_was_lost_is_started_also_beside_an_open_end():
    async def story():
        bench = Bench(ClaimStore(make_job()), FakeExecutor(lasts_s=1))
        await bench.finisher.stop()
        bench.store.claims = [make_run(slot_us=BASE_US + 1)]
        bench.start([make_run()])
        await passes(2)
        assert bench.finisher.unstored_jobs() == {1}
        await bench.claims.lost.find()
        await passes(10)
        return [run.key.slot_us for run in bench.executor.started]

    assert virtually(story()) == [BASE_US, BASE_US + 1]


@pytest.mark.parametrize("delay_s", [0.3, 5, 60])
@on_small_cluster()
async def test_a_claim_that_is_committed_after_the_connection_broke_is_started(small, delay_s):
    store = small.cluster.lives[0].engine.dependencies.store
    decide, sent = store.decide, []

    async def broken(*args):
        if not sent:
            sent.append(args)
            raise StoreUnknownOutcome("connection reset")
        return [Decided(outcome="stale")]  # the first statement still locks the job

    store.decide = broken
    job = await small.job("once", schedule="@every 1s", repeat=False)
    await passes(1 + delay_s)
    await decide(*sent[0])

    [run] = await small.ended(job)
    assert run.state == "succeeded"
    assert run.attempt == 1


@pytest.mark.parametrize("delay_s", [0.2, 0.5, 1.5])
@on_small_cluster()
async def test_a_change_that_is_slow_to_commit_starts_no_slot_twice(small, delay_s):
    job = await small.job("a", schedule="@every 1s", overlap="allow")
    small.script["a", "work"] = [(0.9, DONE)]
    await passes(2.6)
    begun_us = small.clock.now_us()
    await passes(delay_s)
    slow = dataclasses.replace(
        small.services, clock=Mock(wraps=small.clock, now_us=lambda: begun_us)
    )
    draft = Draft(definition=replace(job.definition, description="changed"))
    await jobs.change(slow, LOCAL, job.id, lambda _: draft)
    await passes(3.7 - delay_s)

    assert [(work.run.key.slot_us - job.created_us) // US for work in small.given] == [
        1,
        2,
        3,
        4,
        5,
        6,
    ]


async def reading_its_job():
    """Start a run, and return one second into the ten that reading its job takes."""
    store, run = FakeStore(make_job()), make_run()
    bench = Bench(store, FakeExecutor())
    store.slow_s = 10
    bench.start([run])
    await passes(1)
    return bench, store, run


@pytest.mark.parametrize("change", ["disabled", "revoked"])
def test_a_run_that_is_stopped_while_its_job_is_read_does_not_start(change):
    async def story():
        bench, store, run = await reading_its_job()
        store.still_claimed = AsyncMock(return_value=[] if change == "revoked" else [run.key])
        store.list_holds = store.cancel_flags = AsyncMock(return_value=[])
        store.slow_s = 0
        store.jobs[1] = replace(make_job(), enabled=change != "disabled")
        await bench.claims.verify()
        await passes(20)
        assert bench.executor.started == []
        assert store.finished == []
        assert bench.broken == []
        assert store.handed == ([run] if change == "disabled" else [])
        assert bench.inflight.tokens() == {}
        assert bench.parts.admission.capacity.taken(run.project_id) == 0

    virtually(story())


def test_a_run_that_was_due_by_a_wrong_clock_is_returned_while_its_job_is_read():
    async def story():
        bench, store, run = await reading_its_job()
        await bench.claims.return_early(run.due_us - 3600 * US)
        await passes(20)
        assert bench.executor.started == []
        assert store.handed == [run]

    virtually(story())


def test_a_run_that_is_cancelled_while_its_job_is_read_ends_instead_of_being_returned():
    async def story():
        bench, store, run = await reading_its_job()
        store.slow_s = 0
        bench.claims.cancel([run.key])
        await bench.claims.return_all()
        await passes(20)
        assert bench.executor.started == []
        assert store.handed == []
        assert [finish.state for finish in store.finished] == ["cancelled"]

    virtually(story())


@on_small_cluster()
async def test_a_run_whose_job_is_disabled_here_while_its_secrets_are_read_does_not_start(small):
    async def slowly(job_definition, project):
        await passes(10)
        return Mock(definition=job_definition, values=(), redaction=None)

    engine = small.cluster.lives[0].engine
    engine.catalog.has_secrets = lambda _: True
    engine.parts.attempts._preparation._secrets.fill = slowly
    job = await small.job("a", schedule="@every 1m")
    await passes(61)
    assert engine.parts.inflight.running
    await jobs.change(
        small.services,
        LOCAL,
        job.id,
        lambda it: Draft(definition=job.definition, enabled=False),
    )
    await passes(20)

    assert small.given == []


@on_small_cluster()
async def test_a_run_starts_although_the_last_poll_is_too_old_whenever_its_secrets_arrive(small):
    async def slowly(job_definition, project):
        await passes(0.2)
        engine.watcher._polled_s -= 2
        return Mock(definition=job_definition, values=(), redaction=None)

    engine = small.cluster.lives[0].engine
    engine.catalog.has_secrets = lambda _: True
    engine.parts.attempts._preparation._secrets.fill = slowly
    await small.job("a", schedule="@every 1m")
    await passes(70)

    assert len(small.given) == 1


def test_decisions_that_may_still_be_committed_are_checked_for_a_clock_that_was_ahead():
    async def story():
        bench, times = Bench(ClaimStore(make_job()), FakeExecutor()), []
        bench.on_stored_time = times.append
        bench.run_loop._plan_jobs([], 1, ())
        bench.claims.lost.expect()
        for _ in range(len(SEARCH_PAUSES_S) + 2):
            await bench.claims.lost.find()
        return times

    assert virtually(story()) == [BASE_US] * (len(SEARCH_PAUSES_S) + 1) + [0]


@on_small_cluster()
async def test_a_manual_run_starts_although_the_last_poll_is_too_old_whenever_its_input_arrives(
    small,
):
    read = small.store.read_inputs

    async def slowly(*arguments):
        await passes(0.2)
        small.cluster.lives[0].engine.watcher._polled_s -= 2
        return await read(*arguments)

    small.store.read_inputs = slowly
    await small.start(await small.job("a"))
    await passes(10)

    assert len(small.calls) == 1


def test_claims_that_are_being_handed_back_are_not_adopted():
    async def story():
        bench = Bench(ClaimStore(make_job()), FakeExecutor())
        bench.store.claims = [make_run(slot_us=BASE_US + US)]
        bench.start([make_run(slot_us=BASE_US + US)])
        bench.inflight.give_up(bench.store.claims)
        await bench.claims.lost.find()
        await passes(10)
        return bench.executor.started

    assert virtually(story()) == []


def test_claims_listed_or_won_under_a_dead_name_are_dropped():
    async def story():
        bench = Bench(ClaimStore(make_job()), FakeExecutor())
        bench.store.claims = [make_run()]
        search = asyncio.get_running_loop().create_task(bench.claims.lost.find())
        await passes(1)
        bench.node_id = "n2"
        await search
        assert not bench.run_loop._accept("n1", [make_run()])
        await passes(10)
        return bench.executor.started

    assert virtually(story()) == []


def test_replacing_survives_runs_that_vanish():
    async def story():
        bench = Bench(ClaimStore(make_job()), FakeExecutor())
        bench.store.claims = [make_run(slot_us=BASE_US + 1), make_run()]
        await bench.claims.cancel_older_runs(1, 10, BASE_US + 1)
        return bench.store.cancelled

    assert virtually(story()) == [RunKey(BASE_US, 1)]


def test_what_is_replaced_does_not_start_though_the_answer_was_lost():
    async def story():
        bench = Bench(ClaimStore(make_job()), FakeExecutor())
        bench.store.claims = [make_run(slot_us=BASE_US + 1), make_run()]

        async def no_answer(key, now_us, reason):
            raise StoreUnknownOutcome("lost")

        bench.store.request_cancel = no_answer
        bench.start([replace(make_run(), attempt=2, due_us=BASE_US + 9 * US)])
        await bench.claims.cancel_older_runs(1, 10, BASE_US + 1)
        await passes(20)
        return bench

    bench = virtually(story())
    assert bench.executor.started == []
    assert [one.state for one in bench.store.finished] == ["cancelled"]


@pytest.mark.parametrize("node", ["lives", "stops", "dies", "dies, and a reply is lost"])
@on_small_cluster()
async def test_a_cancelled_retry_ends_without_waiting_for_its_time(small, node):
    job = await small.job("a", schedule="@every 1s", repeat=False, retry=Retry(max=1, delay_s=600))
    small.script["a", "work"] = [(0, FAILED)]
    await passes(3)
    store = small.services.store
    [run] = await small.rows(job)
    flagged = await store.request_cancel(run.key, small.clock.now_us())
    assert flagged.state == "claimed", "only its node may end it"
    assert flagged.attempt == 2, "only its node may end it"
    assert "being cancelled" in await why_run(small.services, flagged, job)
    if node == "stops":
        await small.cluster.stop(small.cluster.lives[0], 1)
    elif node.startswith("dies"):
        recover = store.recover

        async def without_reply(*args):
            await recover(*args)
            raise StoreUnknownOutcome("connection reset")

        store.recover = recover if node == "dies" else without_reply
        small.cluster.crash(small.cluster.lives[0], "kill")
        small.boot()
    else:
        small.cluster.changed(Change(cancelled=(run.key,)))
    await passes(15)

    run = await store.get_run(run.key)
    assert run.state == "cancelled"
    assert len(small.given) == 1
    assert run.reason == f"cancelled before attempt {run.attempt}"
