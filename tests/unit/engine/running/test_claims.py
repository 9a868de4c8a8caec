"""What a node does about claims (runs that the database assigned to it) that it can't be sure of.

Time is virtual, and starts at `BASE_US`, when `make_run()` is due. A `Bench` is a run loop with
fakes; `bench.start` gives it claims. `claims.lost.find` searches the database for claims that the
node doesn't know. `small` is a whole node, and `small.given` lists the attempts that it began.
"""

import asyncio
import dataclasses
import functools
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from everbell.domain.errors import NotFoundError, StoreUnknownOutcome
from everbell.domain.jobs.policies import Retry
from everbell.domain.times import US
from everbell.engine.running.lost_claims import SEARCH_PAUSES_S
from everbell.ports.observer import Change
from everbell.ports.store import Decided
from everbell.shapes.job_draft import Draft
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


def in_virtual_time(test):
    @functools.wraps(test)
    def run():
        virtually(test())

    return run


class ClaimStore(FakeStore):
    """Has one job. It takes 5 s to list `claims`, and finds no run that it is asked to cancel."""

    def __init__(self, claims):
        super().__init__(make_job())
        self.claims = claims
        self.cancelled = []

    async def list_runs(self, where, limit, before=None):
        await passes(5)
        return list(self.claims)

    async def request_cancel(self, key, now_us, reason):
        self.cancelled.append(key)
        raise NotFoundError("gone")


def bench_with(*, stored_claims):
    return Bench(ClaimStore(stored_claims), FakeExecutor(lasts_s=1))


# --- the search for lost claims ------------------------------------------------------------------


@in_virtual_time
async def test_a_claim_that_ended_while_claims_were_listed_is_not_started_again():
    bench = bench_with(stored_claims=[make_run()])
    bench.start([make_run()])

    await bench.claims.lost.find()
    await passes(10)

    assert len(bench.executor.started) == 1


@in_virtual_time
async def test_a_lost_claim_is_started_even_if_an_earlier_result_of_its_job_is_not_stored():
    known, lost = make_run(), make_run(slot_us=BASE_US + 1)
    bench = bench_with(stored_claims=[lost])
    await bench.finisher.stop()  # so that no result is stored
    bench.start([known])
    await passes(2)
    assert bench.finisher.unstored_jobs() == {known.key.job_id}

    await bench.claims.lost.find()
    await passes(10)

    started = [run.key for run in bench.executor.started]
    assert started == [known.key, lost.key]


@in_virtual_time
async def test_claims_that_are_being_handed_back_are_not_adopted():
    run = make_run(slot_us=BASE_US + US)
    bench = bench_with(stored_claims=[run])
    bench.start([run])
    bench.inflight.give_up([run])

    await bench.claims.lost.find()
    await passes(10)

    assert bench.executor.started == []


@in_virtual_time
async def test_claims_listed_or_won_under_a_dead_name_are_dropped():
    bench = bench_with(stored_claims=[make_run()])
    search = asyncio.get_running_loop().create_task(bench.claims.lost.find())
    await passes(1)

    bench.node_id = "n2"  # n1 was declared dead, and has rejoined
    await search
    is_accepted = bench.run_loop._accept("n1", [make_run()])
    await passes(10)

    assert not is_accepted
    assert bench.executor.started == []


@in_virtual_time
async def test_each_search_after_a_lost_response_reports_when_the_decisions_were_planned():
    """The node's clock needs that time: if it was ahead, decisions that commit late are undone."""
    bench, reported_us = bench_with(stored_claims=[]), []
    bench.on_stored_time = reported_us.append
    bench.run_loop._plan_jobs([], 1, ())  # the node plans at BASE_US
    bench.claims.lost.expect()  # the response to its decisions is lost
    searches = 1 + len(SEARCH_PAUSES_S)  # one at once, and one after each pause

    for _ in range(searches):
        await bench.claims.lost.find()
    assert reported_us == [BASE_US] * searches

    reported_us.clear()
    await bench.claims.lost.find()
    assert reported_us == [0], "after the last planned search, there is no time to report"


# --- slow commits --------------------------------------------------------------------------------


@pytest.mark.parametrize("delay_s", [0.3, 5, 60])
@on_small_cluster()
async def test_a_claim_that_is_committed_after_the_connection_broke_is_started(small, delay_s):
    store = small.cluster.lives[0].engine.dependencies.store
    decide, uncommitted = store.decide, []

    async def break_connection(*args):
        if not uncommitted:
            uncommitted.append(args)
            raise StoreUnknownOutcome("connection reset")
        return [Decided(outcome="stale")]  # the first statement still locks the job

    store.decide = break_connection
    job = await small.job("once", schedule="@every 1s", repeat=False)

    await passes(1 + delay_s)
    await decide(*uncommitted[0])

    [run] = await small.ended(job)
    assert run.state == "succeeded"
    assert run.attempt == 1


@pytest.mark.parametrize("delay_s", [0.2, 0.5, 1.5])
@on_small_cluster()
async def test_a_change_that_is_slow_to_commit_starts_no_slot_twice(small, delay_s):
    job = await small.job("a", schedule="@every 1s", overlap="allow")
    small.script["a", "work"] = [(0.9, DONE)]
    await passes(2.6)

    # The change reads the clock now, and commits `delay_s` later. The test lasts 6.3 s in all.
    begun_us = small.clock.now_us()
    await passes(delay_s)
    old_clock = Mock(wraps=small.clock, now_us=lambda: begun_us)
    slow_services = dataclasses.replace(small.services, clock=old_clock)
    draft = Draft(definition=replace(job.definition, description="changed"))
    await jobs.change(slow_services, LOCAL, job.id, lambda _: draft)
    await passes(3.7 - delay_s)

    started_slots_s = [(work.run.key.slot_us - job.created_us) // US for work in small.given]
    assert started_slots_s == [1, 2, 3, 4, 5, 6]


# --- changes while a run is prepared -------------------------------------------------------------


async def reading_its_job():
    """Start a run, and return one second into the ten that reading its job takes."""
    store, run = FakeStore(make_job()), make_run()
    bench = Bench(store, FakeExecutor())
    store.slow_s = 10
    bench.start([run])
    await passes(1)
    return bench, store, run


async def verify_claims(bench, *, still_claimed, is_enabled):
    """Let the node check its claims against a database in this state, and wait 20 s."""
    store = bench.store
    store.still_claimed = AsyncMock(return_value=still_claimed)
    store.list_holds = store.cancel_flags = AsyncMock(return_value=[])
    store.slow_s = 0
    store.jobs[1] = replace(make_job(), enabled=is_enabled)
    await bench.claims.verify()
    await passes(20)


def assert_left_the_node_unstarted(bench, run):
    assert bench.executor.started == []
    assert bench.store.finished == []
    assert bench.broken == []
    assert bench.inflight.tokens() == {}
    assert bench.parts.admission.capacity.taken(run.project_id) == 0


@in_virtual_time
async def test_a_run_whose_job_is_disabled_while_it_is_read_is_returned():
    bench, store, run = await reading_its_job()

    await verify_claims(bench, still_claimed=[run.key], is_enabled=False)

    assert store.handed == [run]
    assert_left_the_node_unstarted(bench, run)


@in_virtual_time
async def test_a_run_whose_claim_is_revoked_while_its_job_is_read_is_dropped():
    bench, store, run = await reading_its_job()

    await verify_claims(bench, still_claimed=[], is_enabled=True)

    assert store.handed == []
    assert_left_the_node_unstarted(bench, run)


@in_virtual_time
async def test_a_run_that_was_due_by_a_wrong_clock_is_returned_while_its_job_is_read():
    bench, store, run = await reading_its_job()

    await bench.claims.return_early(now_us=run.due_us - 3600 * US)
    await passes(20)

    assert bench.executor.started == []
    assert store.handed == [run]


@in_virtual_time
async def test_a_run_that_is_cancelled_while_its_job_is_read_ends_instead_of_being_returned():
    bench, store, run = await reading_its_job()
    store.slow_s = 0

    bench.claims.cancel([run.key])
    await bench.claims.return_all()
    await passes(20)

    assert bench.executor.started == []
    assert store.handed == []
    [result] = store.finished
    assert result.state == "cancelled"


def while_secrets_are_read(engine, step):
    """Pretend that each job has secrets, and await `step()` whenever a run reads them."""

    async def read_secrets(job_definition, project):
        await step()
        return Mock(definition=job_definition, values=(), redaction=None)

    engine.catalog.has_secrets = lambda _: True
    engine.parts.attempts._preparation._secrets.fill = read_secrets


async def outdate_last_poll(engine):
    """Make the node's last poll for changes 2 s older. After 1 s, runs must wait for a new poll."""
    await passes(0.2)
    engine.watcher._polled_s -= 2


@on_small_cluster()
async def test_a_run_whose_job_is_disabled_while_its_secrets_are_read_does_not_start(small):
    engine = small.cluster.lives[0].engine
    while_secrets_are_read(engine, lambda: passes(10))
    job = await small.job("a", schedule="@every 1m")
    await passes(61)
    assert engine.parts.inflight.running

    disabled = Draft(definition=job.definition, enabled=False)
    await jobs.change(small.services, LOCAL, job.id, lambda _: disabled)
    await passes(20)

    assert small.given == []


@on_small_cluster()
async def test_a_run_starts_even_if_each_read_of_its_secrets_outdates_the_last_poll(small):
    engine = small.cluster.lives[0].engine
    while_secrets_are_read(engine, lambda: outdate_last_poll(engine))

    await small.job("a", schedule="@every 1m")
    await passes(70)

    assert len(small.given) == 1


@on_small_cluster()
async def test_a_manual_run_starts_even_if_each_read_of_its_input_outdates_the_last_poll(small):
    read_inputs = small.store.read_inputs

    async def read_slowly(*arguments):
        await outdate_last_poll(small.cluster.lives[0].engine)
        return await read_inputs(*arguments)

    small.store.read_inputs = read_slowly

    await small.start(await small.job("a"))
    await passes(10)

    assert len(small.calls) == 1


# --- cancelled runs ------------------------------------------------------------------------------


@in_virtual_time
async def test_replacing_an_older_run_that_has_vanished_raises_no_error():
    older, newer = make_run(), make_run(slot_us=BASE_US + 1)
    bench = bench_with(stored_claims=[newer, older])

    await bench.claims.cancel_older_runs(job_id=1, limit=10, until_us=newer.key.slot_us)

    assert bench.store.cancelled == [older.key]


@in_virtual_time
async def test_a_replaced_retry_does_not_start_even_if_the_response_to_the_cancel_is_lost():
    older, newer = make_run(), make_run(slot_us=BASE_US + 1)
    bench = bench_with(stored_claims=[newer, older])
    bench.store.request_cancel = AsyncMock(side_effect=StoreUnknownOutcome("lost"))
    bench.start([replace(older, attempt=2, due_us=BASE_US + 9 * US)])

    await bench.claims.cancel_older_runs(job_id=1, limit=10, until_us=newer.key.slot_us)
    await passes(20)

    assert bench.executor.started == []
    [result] = bench.store.finished
    assert result.state == "cancelled"


async def node_is_notified(small, run):
    small.cluster.changed(Change(cancelled=(run.key,)))


async def node_stops(small, run):
    await small.cluster.stop(small.cluster.lives[0], 1)


async def node_is_replaced(small, run):
    small.cluster.crash(small.cluster.lives[0], "kill")
    small.boot()


async def takeover_loses_its_response(small, run):
    recover = small.store.recover

    async def recover_without_response(*args):
        await recover(*args)
        raise StoreUnknownOutcome("connection reset")

    small.store.recover = recover_without_response
    await node_is_replaced(small, run)


@pytest.mark.parametrize(
    "event", [node_is_notified, node_stops, node_is_replaced, takeover_loses_its_response]
)
@on_small_cluster()
async def test_a_cancelled_retry_ends_without_waiting_for_its_time(small, event):
    job = await small.job("a", schedule="@every 1s", repeat=False, retry=Retry(max=1, delay_s=600))
    small.script["a", "work"] = [(0, FAILED)]
    await passes(3)
    [run] = await small.rows(job)

    # The node has claimed the retry, so the database only flags it.
    flagged = await small.store.request_cancel(run.key, small.clock.now_us())
    assert flagged.state == "claimed"
    assert flagged.attempt == 2
    assert "being cancelled" in await why_run(small.services, flagged, job)

    await event(small, run)
    await passes(15)

    ended = await small.store.get_run(run.key)
    assert ended.state == "cancelled"
    assert ended.reason == f"cancelled before attempt {ended.attempt}"
    assert len(small.given) == 1
