"""Which failed work is listed, and what its target receives when the work is retried.

*Work* is what one request or slot asks for, however many runs attempt it. Its id is that of its
first run. Failed work is *listed* if no later run makes up for it, as with a run that has input.

Whole nodes run on a virtual clock that starts at 08:00:00, so the schedule "5 0 8 * * *" is due at
second 5. `small.script` has the (seconds, outcome) of a job's runs, and repeats the last one.
`small.given` has the calls that targets have received.
"""

import asyncio
import dataclasses
from collections import Counter

import pytest

from everbell.core.health import records
from everbell.core.health.health import Examiner
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Needs, OnFailure, Then
from everbell.domain.run_input import RunInput
from everbell.domain.times import US, iso
from everbell.domain.work.undone import FailedCount
from everbell.engine.upkeep import retention
from everbell.usecases.alerts.health_alerts import report_health
from everbell.usecases.context import LOCAL
from everbell.usecases.database.earlier_rows import upgrade_earlier_rows
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.runs import future_runs, runs
from everbell.usecases.runs.skipping import SkipRequest, skip
from everbell.usecases.work import undone_work
from everbell.usecases.work.backfill import BackfillRequest
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.callers.backfills import backfill
from support.databases import direct
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import BASE_US, DONE, FAILED, on_small_cluster

ALL = WorkSelection()


async def count_listed(small):
    return await undone_work.count(small.services, LOCAL, ALL)


async def retry_all(small, **options):
    """Do what `everbell failed retry` does, and return how much work it has retried."""
    cursor, amount = Cursor(small.clock.now_us()), 0
    while cursor:
        page = await undone_work.retry(small.services, LOCAL, ALL, cursor, **options)
        cursor, amount = page.next, amount + page.amount
        await passes(0.3)
    return amount


@on_small_cluster()
async def test_each_reminder_arrives_once_under_its_first_id_however_often_it_is_retried(
    small, monkeypatch
):
    monkeypatch.setattr(undone_work, "PAGE", 3)  # retries and the clean-up need several pages
    monkeypatch.setattr(retention, "PURGE_MAX", 3)

    # The reminders for eight users fail.
    job = await small.job("remind", overlap="allow")
    small.script["remind", "work"] = [(0, FAILED)]
    first_ids = {}
    for user in range(8):
        given = RunInput(data=user)
        run = await future_runs.run_at(small.services, LOCAL, job, BASE_US + US, given=given)
        first_ids[user] = run.id
    await small.ended(job, count=8)

    # Their retries fail too.
    assert await retry_all(small) == 8
    await small.ended(job, count=8 + 8)

    # The target works again, but a successful run without input makes up for no reminder.
    small.script["remind", "work"] = [(0.4, DONE)]
    await small.start(job)
    await small.ended(job, count=8 + 8 + 1)
    assert await count_listed(small) == FailedCount(failed=8)

    # One reminder is retried by its id. Two simultaneous bulk retries share the other seven.
    small.given.clear()
    await runs.retry(small.services, LOCAL, first_ids[5])
    amounts = await asyncio.gather(retry_all(small), retry_all(small))
    assert sum(amounts) == 7
    await small.ended(job, count=8 + 8 + 1 + 8)

    # Nothing is left to retry, and each user's reminder has arrived once, under its first id.
    assert await retry_all(small) == 0
    received = sorted((call.data, call.work_id) for call in small.given)
    assert received == list(first_ids.items())
    assert await count_listed(small) == FailedCount()

    # The hourly clean-up deletes the finished work from the store.
    small.cluster.lives[0].engine.retention.wake()
    await passes(1)
    assert await small.store.settled_work(limit=10) == {}


@on_small_cluster()
async def test_after_the_upgrade_the_work_of_a_successful_retry_of_1_2_is_not_repeated(small):
    job = await small.job("remind")
    small.script["remind", "work"] = [(0, FAILED), (0, DONE)]
    first = await runs.trigger(small.services, job, given=RunInput(data=1))
    await small.ended(job)
    await runs.retry(small.services, LOCAL, first.id)
    await small.ended(job, count=2)
    await drop_links_like_release_1_2(small)

    await upgrade_earlier_rows(small.store, small.clock, [b"k" * 32], small.services.entropy)

    assert await retry_all(small) == 0
    assert len(small.calls) == 2


@on_small_cluster()
async def test_the_work_of_a_parked_job_is_retried_only_if_stopped_jobs_are_included(small):
    job = await small.job("remind", on_failure=OnFailure(park_after=1))
    small.script["remind", "work"] = [(0, FAILED), (0, DONE)]
    await runs.trigger(small.services, job, given=RunInput(data=1))
    await small.ended(job)
    [job] = await small.store.get_jobs([job.id])
    assert job.enabled
    assert job.parked

    by_default = await undone_work.retry(small.services, LOCAL, ALL, Cursor(small.clock.now_us()))
    assert by_default.amount == 0
    assert by_default.left_out == {"stopped": 1}

    assert await retry_all(small, include=["stopped"]) == 1
    states = [run.state for run in await small.ended(job, count=2)]
    assert states == ["failed", "succeeded"]


@on_small_cluster()
async def test_work_that_fails_again_during_a_pass_waits_for_the_next_pass(small):
    job = await small.job("remind")
    small.script["remind", "work"] = [(1, FAILED)]
    await runs.trigger(small.services, job, given=RunInput(data=1))
    await small.ended(job)
    cursor = Cursor(small.clock.now_us())
    first_request = await undone_work.retry(small.services, LOCAL, ALL, cursor)
    assert first_request.amount == 1
    await small.ended(job, count=2)

    # A client repeats its request with the same cursor, for example after a lost response.
    repeated_request = await undone_work.retry(small.services, LOCAL, ALL, cursor)

    assert repeated_request.amount == 0
    assert await retry_all(small) == 1


@on_small_cluster()
async def test_40_retries_that_end_together_share_their_reads_and_writes(small, monkeypatch):
    calls = Counter()

    def counted_and_slow(method):
        async def call(*args, **options):
            calls[method.__name__] += 1
            await passes(0.01)
            return await method(*args, **options)

        return call

    job = await small.job("remind", overlap="allow")
    small.script["remind", "work"] = [(1, FAILED)]
    small.services.checks["notify"] = lambda _: None
    alert = Definition(name="ops", action=NotifyAction(to=("ops@example.com",)))
    await jobs.create(small.services, LOCAL, [jobs.Draft(definition=alert)])
    for user in range(40):
        await runs.trigger(small.services, job, given=RunInput(data=user))
    await small.ended(job, count=40)
    monkeypatch.setattr(records, "store_record", counted_and_slow(records.store_record))
    monkeypatch.setattr(Examiner, "facts", counted_and_slow(Examiner.facts))

    await retry_all(small)
    await small.ended(job, count=40 + 40)

    assert 0 < calls["store_record"] < 10  # writes of the job's health
    assert 0 < calls["facts"] < 10  # reads of it


@on_small_cluster()
async def test_only_work_that_no_other_run_makes_good_is_listed(small):
    second_2 = "2 0 8 * * *"
    # A later run makes up for the failures of `follower`, `recurring` and `no-input`.
    follower = await small.job("follower")
    await small.job("recurring", schedule=second_2, then=(Then("follower", "always"),))
    no_input = await small.job("no-input")
    # No run makes up for a one-time job, or for a run with input.
    await small.job("once", schedule=second_2, repeat=False)
    at = await small.job("at", schedule=f"@at {iso(BASE_US + 2 * US)}")
    with_input = await small.job("with-input")
    lost = await small.job("lost", delivery="at_most_once")

    # The first run of each job fails, except that of `lost`, whose node crashes.
    for name in ("follower", "recurring", "no-input", "once", "at", "with-input"):
        small.script[name, "work"] = [(0, FAILED), (0, DONE)]
    small.script["lost", "work"] = [(60, DONE), (0, DONE)]
    await small.start(no_input)
    for job in (with_input, lost):
        await runs.trigger(small.services, job, given=RunInput(args=("x",)))
    await small.ended(follower)
    small.cluster.crash(small.cluster.lives[0], "test")
    small.boot()
    await small.ended(lost)
    small.given.clear()

    # A backfill does the work of `at`, so a retry leaves that out.
    await backfill(small.services, LOCAL, at, BackfillRequest(BASE_US, BASE_US + 3 * US))
    assert await retry_all(small) == 2  # `once` and `with-input`
    assert await retry_all(small, include=["at_most_once"]) == 1  # `lost`
    await passes(2)

    ran_again = sorted(call.job_name for call in small.given)
    assert ran_again == ["at", "lost", "once", "with-input"]
    assert await count_listed(small) == FailedCount()


# --- moved runs: `job run-instead` skips a slot, and does its work at another time ----------------

NOW = pytest.param(None, id="moved to now")
LATER = pytest.param(BASE_US + 12 * US, id="moved to second 12")


async def keep_links(small):
    """Leave the links between a run and the work that it does."""


async def drop_links_like_release_1_2(small):
    await direct.execute(small.store, "DELETE FROM run_links")


with_and_without_links = pytest.mark.parametrize("links", [keep_links, drop_links_like_release_1_2])


async def move_a_needed_slot(small, to_us, outcome, links):
    """Move the slot of `calc` that `pay` needs, and wait until the moved run has this outcome."""
    calc = await small.job("calc", schedule="5 0 8 * * *")
    pay = await small.job("pay", schedule="8 0 8 * * *", needs=Needs(jobs=("calc",)))
    small.script["calc", "work"] = [(0, outcome), (0, DONE)]
    moved = await skip(small.services, LOCAL, calc, SkipRequest(instead=True, at_us=to_us))
    await links(small)
    await passes(15)
    return calc, pay, moved


async def assert_slot_is_done(small, calc, slot, by_run):
    """The target got the slot's work id, and neither `backfill` nor `why` would run it again."""
    *calls_of_calc, _call_of_pay = small.given
    work_ids = {call.work_id for call in calls_of_calc}
    assert work_ids == {slot.id}

    filled = await backfill(small.services, LOCAL, calc, BackfillRequest(BASE_US, BASE_US + 9 * US))
    assert filled.done == 1
    assert filled.slots == ()

    explained = await why(small.services, calc, slot.key.slot_us)
    assert f"run {by_run.id} (succeeded)" in str(explained.facts)
    assert "job run" not in explained.hint


@pytest.mark.parametrize("to_us", [NOW, LATER])
@with_and_without_links
@on_small_cluster()
async def test_the_success_of_a_moved_run_is_that_of_its_slot(small, to_us, links):
    calc, pay, moved = await move_a_needed_slot(small, to_us, DONE, links)

    [payment] = await small.ended(pay)

    assert payment.state == "succeeded"
    await assert_slot_is_done(small, calc, slot=moved.row, by_run=moved.run)


@pytest.mark.parametrize(
    ("to_us", "advice"),
    [
        pytest.param(None, "run retry {run_id}", id="moved to now"),
        pytest.param(BASE_US + 12 * US, "failed retry", id="moved to second 12"),
    ],
)
@with_and_without_links
@on_small_cluster()
async def test_a_job_that_needs_the_slot_of_a_failed_moved_run_waits(small, to_us, advice, links):
    _, pay, moved = await move_a_needed_slot(small, to_us, FAILED, links)

    [payment] = await small.rows(pay)
    explained = await why(small.services, pay)

    assert payment.state == "queued"
    assert advice.format(run_id=moved.run.id) in explained.hint


@pytest.mark.parametrize("to_us", [NOW, LATER])
@with_and_without_links
@on_small_cluster()
async def test_a_successful_retry_of_a_moved_run_is_the_success_of_its_slot(small, to_us, links):
    calc, pay, moved = await move_a_needed_slot(small, to_us, FAILED, links)

    retry = await runs.retry_downstream(small.services, LOCAL, moved.run.id)
    await links(small)
    [payment] = await small.ended(pay)

    assert payment.state == "succeeded"
    await assert_slot_is_done(small, calc, slot=moved.row, by_run=retry.run)


# --- a slot that was skipped because a manual run was active --------------------------------------


async def problem_codes(small):
    problems = await Examiner(small.store, small.clock.now_us()).search(None)
    return [problem.code for problem in problems.values()]


@on_small_cluster()
async def test_a_slot_that_gave_way_to_a_cancelled_manual_run_is_named_and_needs_attention(small):
    # The slot of second 3 is skipped, because a manual run is active.
    job = await small.job("monthly", schedule="3 0 8 * * *")
    small.script["monthly", "work"] = [(60, DONE), (0, DONE)]
    manual = await small.start(job)
    await passes(5)

    # Cancelling that run warns with the command for the slot.
    warnings = []
    await runs.cancel(dataclasses.replace(small.services, warn=warnings.append), LOCAL, manual.id)
    await small.ended(job, count=2)
    assert "retry --include never_ran --job monthly`" in warnings[0]

    # The slot is overdue after 600 seconds, and stays so when the history is deleted.
    await passes(610)
    assert await problem_codes(small) == ["missed"]
    await report_health(small.services)
    await small.store.purge(small.clock.now_us(), limit=10)
    assert await problem_codes(small) == ["missed"]

    # A successful manual run makes up for it.
    await small.start(job)
    await small.ended(job)
    assert await problem_codes(small) == []
