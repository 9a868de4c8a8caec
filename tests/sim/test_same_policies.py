"""Policies and dismissals mean the same, wherever a run waits."""

from dataclasses import replace as with_fields

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.errors import ConflictError
from everbell.domain.job import Definition, HttpAction, Misfire, Retry
from everbell.domain.runs.waiting import Wait
from everbell.engine import claims
from everbell.ports.work import WorkFilter
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.runs import failed_work, runs
from everbell.usecases.runs.failed_work import Cursor, Selection
from support.contracts.making import node
from support.engine_bench import passes
from support.small_cluster import DONE, FAILED, run_on_small_cluster

SOON = "@at 2027-01-15T08:00:05Z"


def warning_to(small, notes):
    return with_fields(small.services, warn=notes.append)


async def handle(action, services, **options):
    return await action(services, LOCAL, Selection(), Cursor(services.clock.now_us()), **options)


async def undone(small):
    return (await small.store.count_failed(WorkFilter())).total


async def skipped_by_a_hold(small):
    job = await small.job("once", schedule=SOON)
    hold = await holds.add(small.services, LOCAL, "all")
    await passes(10)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(3)
    return job


def test_a_bulk_retry_sends_a_job_that_never_ran_only_on_request():
    async def tell(small):
        await skipped_by_a_hold(small)
        handled = await handle(failed_work.retry, small.services)
        assert (handled.amount, handled.left_out) == (0, {"never_ran": 1})
        await handle(failed_work.retry, small.services, include=["never_ran"])
        await passes(3)
        assert (len(small.calls), await undone(small)) == (1, 0)

    run_on_small_cluster(tell)


def test_beside_a_node_of_1_3_such_a_job_is_left_for_a_later_scan():
    async def tell(small):
        now_us, notes = small.clock.now_us(), []
        older = node("older", lease=now_us * 2, roles=("api",), heartbeat_us=now_us, format=4)
        await small.store.heartbeat(older)
        await skipped_by_a_hold(small)
        await handle(failed_work.scan, warning_to(small, notes))
        assert await undone(small) == 0
        assert "scan again after the upgrade" in notes[0]
        await small.store.leave("older", now_us)
        assert (await handle(failed_work.scan, small.services)).amount == 1

    run_on_small_cluster(tell)


@pytest.mark.parametrize("has_started", [False, True])
def test_a_dismissal_cancels_a_waiting_retry_and_outlasts_a_running_one(has_started):
    async def tell(small):
        small.script["once", "work"] = [(0, FAILED), (10, FAILED)]
        [first] = await small.ended(job := await small.job("once", schedule=SOON))
        with pytest.raises(ConflictError) as refused:
            await runs.cancel(small.services, LOCAL, first.id)
        assert f"failed dismiss {first.id}" in refused.value.hint
        hold = None if has_started else await holds.add(small.services, LOCAL, "all")
        retry, notes = await runs.retry(small.services, LOCAL, first.id), []
        await passes(4)
        with pytest.raises(ConflictError) as refused:
            await runs.cancel(small.services, LOCAL, first.id)
        assert f"run cancel {retry.id}" in refused.value.hint

        await handle(failed_work.dismiss, warning_to(small, notes))
        if hold:
            await holds.release(small.services, LOCAL, hold.id, "skip")
        await small.ended(job, 2)
        assert (len(small.calls), await undone(small)) == (1 + has_started, 0)
        assert [retry.id in note for note in notes] == ([True] if has_started else [])

    run_on_small_cluster(tell)


def test_an_edit_names_the_run_that_would_do_the_work_twice():
    async def tell(small):
        small.script["once", "work"] = [(0, FAILED)]
        job, notes = await small.job("once", schedule=SOON, retry=Retry(max=1, delay_s=60)), []
        await passes(10)
        later = replace(job.definition, schedule="@at 2027-01-16T08:00:00Z")
        await jobs.change(
            warning_to(small, notes), LOCAL, job.id, lambda _: Draft(definition=later)
        )
        [run] = await small.ended(job, seconds=99)
        assert any(f"run cancel {run.id}" in note for note in notes)
        assert await undone(small) == 0

    run_on_small_cluster(tell)


@pytest.mark.parametrize(("policy", "late_runs"), [("latest", 1), ("all", 5)])
def test_a_slow_node_keeps_one_late_run_unless_the_job_wants_all(policy, late_runs):
    async def tell(small):
        small.script["job", "work"] = [(38, DONE), (0, DONE)]
        job = await small.job("job", schedule="*/6 * * * * *", misfire=Misfire(policy=policy))
        await passes(10.5)
        for _ in range(5):
            async with small.cluster.lives[0].engine.parts.deciding:
                await passes(3)
            await passes(3)
        assert [run.state for run in await small.rows(job)].count("queued") == late_runs

    run_on_small_cluster(tell)


@pytest.mark.parametrize("pauses", [False, True])
@pytest.mark.parametrize("kept", [0, 1000], ids=["in the queue", "on the node"])
def test_a_hold_only_pauses_a_retry_if_it_says_so(kept, pauses, monkeypatch):
    monkeypatch.setattr(claims, "RETRIES_KEPT", kept)

    async def tell(small):
        small.script["job", "work"] = [(0, FAILED), (0, DONE)]
        job = await small.job("job", overlap="allow", retry=Retry(max=1, delay_s=10, jitter=0))
        await small.start(job)
        await passes(5)
        assert [run.state for run in await small.rows(job)] == ["claimed" if kept else "queued"]
        hold = await holds.add(small.services, LOCAL, "all", pause_retries=pauses)
        assert bool(await holds.retry_notes(small.store, hold)) != pauses
        await passes(20)
        assert len(small.calls) == (1 if pauses else 2)

    run_on_small_cluster(tell)


def test_a_wait_for_retry_after_is_named_and_needs_attention():
    async def tell(small):
        small.script["job", "check"] = [(0, replace(FAILED, code=429, retry_after_s=3600))]
        action, retry = HttpAction(url="https://old.example/"), Retry(max=2, cap_s=5)
        wanted = Definition(name="job", action=action, schedule="* * * * *", retry=retry)
        [job] = await jobs.create(small.services, LOCAL, [Draft(definition=wanted)])
        await passes(70)
        [run] = await small.rows(job)
        for seconds, needs_attention in ((0, False), (300, False), (420, True)):
            await passes(seconds)
            answer = await why(small.services, job)
            assert answer.wait is Wait.RETRY_AFTER
            assert "Retry-After" in answer.verdict.text + answer.blocked
            found = await Examiner(small.store, small.clock.now_us()).search(None)
            assert bool(found) == needs_attention
        assert "Retry-After" in found[job.id].cause
        assert found[job.id].hint == f"everbell run cancel {run.id}"

        moved, notes = replace(wanted, action=HttpAction(url="https://new.example/")), []
        await jobs.change(
            warning_to(small, notes), LOCAL, job.id, lambda _: Draft(definition=moved)
        )
        assert "old URL" in notes[0]
        assert f"run cancel {run.id}" in notes[0]

    run_on_small_cluster(tell)


@pytest.mark.parametrize("run_on", ["", "role=db"])
def test_without_a_worker_a_slot_stays_undecided_and_says_why(run_on):
    async def tell(small):
        job = await small.job("once", schedule=SOON, run_on=run_on)
        await passes(10)
        assert await small.rows(job) == []
        assert "role `worker`" in (await why(small.services, job)).verdict.text

    run_on_small_cluster(tell, roles=(("scheduler",),))
