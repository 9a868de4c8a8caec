"""Policies and dismissals mean the same, wherever a run waits."""

from dataclasses import replace as with_fields
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from everbell.core.health.health import Examiner
from everbell.domain.errors import ConflictError
from everbell.domain.job import Job
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, Retry
from everbell.domain.run import Run
from everbell.domain.runs.waiting import Wait
from everbell.engine.running import claims
from everbell.ports.work import WorkFilter
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.runs import runs
from everbell.usecases.work import undone_work
from everbell.usecases.work.selection import Cursor, WorkSelection
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

SOON = "@at 2027-01-15T08:00:05Z"


def warning_to(small, notes):
    """Return services that append their warnings to ``notes``."""
    return with_fields(small.services, warn=lambda text: notes.append(str(text)))


async def handle(action, services, **options):
    """Retry or dismiss all failed work."""
    return await action(
        services, LOCAL, WorkSelection(), Cursor(services.clock.now_us()), **options
    )


async def failed_count(small):
    return (await small.store.count_failed(WorkFilter())).total


async def skipped_by_a_hold(small):
    job = await small.job("once", schedule=SOON)
    hold = await holds.add(small.services, LOCAL, "all")
    await passes(10)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(3)
    return job


@on_small_cluster()
async def test_a_bulk_retry_leaves_out_a_job_that_never_ran(small):
    await skipped_by_a_hold(small)

    handled = await handle(undone_work.retry, small.services)

    assert handled.amount == 0
    assert handled.left_out == {"never_ran": 1}


@on_small_cluster()
async def test_a_bulk_retry_sends_a_job_that_never_ran_on_request(small):
    await skipped_by_a_hold(small)
    await handle(undone_work.retry, small.services)  # leaves it out

    await handle(undone_work.retry, small.services, include=["never_ran"])
    await passes(3)

    assert len(small.calls) == 1
    assert await failed_count(small) == 0


class Failure(NamedTuple):
    job: Job
    run: Run


async def fail_once(small):
    """Let a one-time job fail. A manual retry of it fails after ten seconds."""
    small.script["once", "work"] = [(0, FAILED), (10, FAILED)]
    job = await small.job("once", schedule=SOON)
    [run] = await small.ended(job)
    return Failure(job, run)


@on_small_cluster()
async def test_cancelling_a_failed_run_suggests_a_dismissal(small):
    failure = await fail_once(small)

    with pytest.raises(ConflictError) as refused:
        await runs.cancel(small.services, LOCAL, failure.run.id)

    assert f"failed dismiss {failure.run.id}" in refused.value.hint


@pytest.mark.parametrize("is_held", [True, False], ids=["waiting", "running"])
@on_small_cluster()
async def test_cancelling_a_retried_run_points_to_its_retry(small, is_held):
    failure = await fail_once(small)
    if is_held:
        await holds.add(small.services, LOCAL, "all")
    retry = await runs.retry(small.services, LOCAL, failure.run.id)
    await passes(4)

    with pytest.raises(ConflictError) as refused:
        await runs.cancel(small.services, LOCAL, failure.run.id)

    assert f"run cancel {retry.id}" in refused.value.hint


@on_small_cluster()
async def test_a_dismissal_cancels_a_waiting_retry(small):
    failure = await fail_once(small)
    hold = await holds.add(small.services, LOCAL, "all")
    await runs.retry(small.services, LOCAL, failure.run.id)
    await passes(4)
    notes = []

    await handle(undone_work.dismiss, warning_to(small, notes))
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await small.ended(failure.job, count=2)

    assert len(small.calls) == 1
    assert await failed_count(small) == 0
    assert notes == []


@on_small_cluster()
async def test_a_dismissal_warns_of_a_running_retry_and_outlasts_its_failure(small):
    failure = await fail_once(small)
    retry = await runs.retry(small.services, LOCAL, failure.run.id)
    await passes(4)
    notes = []

    await handle(undone_work.dismiss, warning_to(small, notes))
    await small.ended(failure.job, count=2)

    assert len(small.calls) == 2
    assert await failed_count(small) == 0
    [note] = notes
    assert retry.id in note


@on_small_cluster()
async def test_an_edit_names_the_run_that_would_do_the_work_twice(small):
    small.script["once", "work"] = [(0, FAILED)]
    job = await small.job("once", schedule=SOON, retry=Retry(max=1, delay_s=60))
    notes = []
    await passes(10)
    later = replace(job.definition, schedule="@at 2027-01-16T08:00:00Z")

    await jobs.change(warning_to(small, notes), LOCAL, job.id, lambda _: Draft(definition=later))
    [run] = await small.ended(job, seconds=99)

    assert any(f"run cancel {run.id}" in note for note in notes)
    assert await failed_count(small) == 0


@pytest.mark.parametrize(("policy", "late_runs"), [("latest", 1), ("all", 5)])
@on_small_cluster()
async def test_a_slow_node_keeps_one_late_run_unless_the_job_wants_all(small, policy, late_runs):
    small.script["job", "work"] = [(38, DONE), (0, DONE)]
    job = await small.job("job", schedule="*/6 * * * * *", misfire=Misfire(policy=policy))
    await passes(10.5)

    for _ in range(5):
        async with small.cluster.lives[0].engine.parts.decision_lock:  # delays the next decision
            await passes(3)
        await passes(3)

    assert [run.state for run in await small.rows(job)].count("queued") == late_runs


@pytest.mark.parametrize("pauses", [False, True])
@pytest.mark.parametrize("kept", [0, 1000], ids=["in the queue", "on the node"])
@on_small_cluster()
async def test_a_hold_only_pauses_a_retry_if_it_says_so(small, kept, pauses, monkeypatch):
    monkeypatch.setattr(claims, "RETRIES_KEPT", kept)

    small.script["job", "work"] = [(0, FAILED), (0, DONE)]
    job = await small.job("job", overlap="allow", retry=Retry(max=1, delay_s=10, jitter=0))
    await small.start(job)
    await passes(5)
    assert [run.state for run in await small.rows(job)] == ["claimed" if kept else "queued"]

    hold = await holds.add(small.services, LOCAL, "all", pause_retries=pauses)
    notes = await holds.warnings_of(small.services, LOCAL, hold)
    await passes(20)

    assert bool(notes) != pauses  # a hold warns of the retries that it lets through
    assert len(small.calls) == (1 if pauses else 2)


async def put_off_for_an_hour(small):
    """Return a job whose receiver has just responded with 429 and `Retry-After: 3600`."""
    small.script["job", "check"] = [(0, replace(FAILED, code=429, retry_after_s=3600))]
    definition = Definition(
        name="job",
        action=HttpAction(url="https://old.example/"),
        schedule="* * * * *",
        retry=Retry(max=2, cap_s=5),
    )
    [job] = await jobs.create(small.services, LOCAL, [Draft(definition=definition)])
    await passes(70)
    return job


async def problems_by_job(small):
    return await Examiner(small.store, small.clock.now_us()).search(None)


@pytest.mark.parametrize("waited_s", [0, 300, 720])
@on_small_cluster()
async def test_a_wait_for_retry_after_is_named(small, waited_s):
    job = await put_off_for_an_hour(small)
    await passes(waited_s)

    answer = await why(small.services, job)

    assert answer.wait is Wait.RETRY_AFTER
    assert "Retry-After" in answer.verdict.text + answer.blocked


@pytest.mark.parametrize("waited_s", [0, 300])
@on_small_cluster()
async def test_a_short_wait_for_retry_after_needs_no_attention(small, waited_s):
    await put_off_for_an_hour(small)

    await passes(waited_s)

    assert not await problems_by_job(small)


@on_small_cluster()
async def test_a_long_wait_for_retry_after_needs_attention(small):
    job = await put_off_for_an_hour(small)
    [run] = await small.rows(job)

    await passes(720)

    problems = await problems_by_job(small)
    assert "Retry-After" in problems[job.id].cause
    assert problems[job.id].hint == f"everbell run cancel {run.id}"


@on_small_cluster()
async def test_a_new_url_warns_of_the_run_that_waits_for_the_old_one(small):
    job = await put_off_for_an_hour(small)
    [run] = await small.rows(job)
    await passes(720)
    moved = replace(job.definition, action=HttpAction(url="https://new.example/"))
    notes = []

    await jobs.change(warning_to(small, notes), LOCAL, job.id, lambda _: Draft(definition=moved))

    assert "old URL" in notes[0]
    assert f"run cancel {run.id}" in notes[0]


@pytest.mark.parametrize("run_on", ["", "role=db"])
@on_small_cluster(roles=(("scheduler",),))
async def test_without_a_worker_a_slot_stays_undecided_and_says_why(small, run_on):
    job = await small.job("once", schedule=SOON, run_on=run_on)
    await passes(10)

    answer = await why(small.services, job)

    assert await small.rows(job) == []
    assert "role `worker`" in answer.verdict.text
