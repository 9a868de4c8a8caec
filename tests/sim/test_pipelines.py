"""Backfills and repeats of a pipeline, judged by which steps really start, and when.

The pipeline is `extract`, `transform` and `report`. Each is daily, and needs the one before it.
Days count back from today, so day 1 is yesterday. No scheduled run comes due during these tests.
"""

from dataclasses import replace

import pytest

from everbell.core.ledger import note_deletion
from everbell.core.pipelines.advice import remedies_of
from everbell.domain.errors import ConflictError, LimitError, ValidationError
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, Needs, Then
from everbell.domain.times import DAY_US, HOUR_US, US
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from everbell.usecases.work import backfill_passes, backfill_pipeline, marks
from everbell.usecases.work.backfill import BackfillRequest
from everbell.usecases.work.selection import WorkSelection
from support.databases import direct
from support.sim.agent_site import with_agent
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.period_export import URL
from support.virtual.small_cluster import DONE, FAILED, WORK, on_small_cluster

STEPS = ("extract", "transform", "report")
LAST_SLOT_US = (BASE_US - 12 * HOUR_US) // HOUR_US * HOUR_US
DAILY = f"0 {LAST_SLOT_US // HOUR_US % 24} * * *"
AGAIN = ("downstream", "succeeded")


async def pipeline(small, wait_s=600, **report_fields):
    """Store the three jobs, which take five seconds each, and return them."""
    for name in STEPS:
        small.script[name, "work"] = [(5, DONE)]
    extract = await small.job("extract", schedule=DAILY)
    transform = await small.job("transform", schedule=DAILY, needs=Needs(("extract",), wait_s))
    needs = Needs(("transform",), wait_s)
    return (
        extract,
        transform,
        await small.job("report", schedule=DAILY, needs=needs, **report_fields),
    )


async def done_pipeline(small, days=2, **fields):
    """Return the jobs of a pipeline that has run for some days. Those calls are forgotten."""
    steps = await pipeline(small, **fields)
    await backfill(small, steps[-1], days, "upstream")
    await small.ended(steps[-1], days)
    small.given.clear()
    small.begun.clear()
    return steps


async def backfill(small, job, days, *include, last_day=1, **fields):
    from_us = LAST_SLOT_US - (days - 1) * DAY_US
    to_us = LAST_SLOT_US - (last_day - 1) * DAY_US
    request = BackfillRequest(from_us=from_us, to_us=to_us, include=include, **fields)
    return await backfill_pipeline.run(small.services, LOCAL, job, request)


def days_of(small, name):
    """Return the days for which a job has really started, in that order."""
    slots_us = (work.run.key.slot_us for work in small.given if work.job_name == name)
    return [(LAST_SLOT_US - slot_us) // DAY_US + 1 for slot_us in slots_us]


def started_s(small, name):
    return [at_s for job_name, at_s in small.begun if job_name == name]


async def repeat(small, job):
    """Repeat the job's latest run with `run retry --repeat`."""
    return await runs.retry(small.services, LOCAL, (await small.rows(job))[-1].id, repeat=True)


# --- a repeated slot ------------------------------------------------------------------------------


@on_small_cluster()
async def test_a_step_waits_while_the_slot_that_it_needs_is_repeated(small):
    extract, transform, _ = await done_pipeline(small, days=1)

    await repeat(small, extract)
    await repeat(small, transform)
    await passes(20)

    assert started_s(small, "transform")[0] >= started_s(small, "extract")[0] + 5


@on_small_cluster()
async def test_a_step_that_was_queued_before_the_repeat_waits_too(small):
    extract, transform, _ = await done_pipeline(small, days=1)
    hold = await holds.add(small.services, LOCAL, "job", transform.id)
    await repeat(small, transform)

    await repeat(small, extract)
    await holds.release(small.services, LOCAL, hold.id)
    await passes(20)

    assert started_s(small, "transform")[0] >= started_s(small, "extract")[0] + 5


@pytest.mark.parametrize("how", ["retry", "backfill"])
@on_small_cluster()
async def test_a_failed_repeat_blocks_the_next_step_until_failed_work_is_retried(small, how):
    extract, transform, _ = await done_pipeline(small, days=1)
    small.script["extract", "work"] = [(5, FAILED), (5, DONE)]
    await (repeat(small, extract) if how == "retry" else backfill(small, extract, 1, "succeeded"))
    await repeat(small, transform)
    await passes(30)
    assert days_of(small, "transform") == []

    await small.retry_failed()
    await passes(20)

    assert days_of(small, "extract") == [1, 1]
    assert days_of(small, "transform") == [1]


@on_small_cluster()
async def test_a_failed_repeat_can_be_retried_without_asking_for_a_repeat(small):
    extract, _, _ = await done_pipeline(small, days=1)
    small.script["extract", "work"] = [(0, FAILED), (0, DONE)]
    failed = await repeat(small, extract)
    await passes(2)

    await runs.retry(small.services, LOCAL, failed.id)
    await passes(2)

    assert days_of(small, "extract") == [1, 1]


@on_small_cluster()
async def test_a_retry_that_is_cancelled_before_its_start_changes_nothing(small):
    extract, transform, _ = await done_pipeline(small, days=1)
    await holds.add(small.services, LOCAL, "job", extract.id)
    retry = await repeat(small, extract)
    await runs.cancel(small.services, LOCAL, retry.id)

    await repeat(small, transform)
    await passes(10)

    assert days_of(small, "transform") == [1]


# --- long queues ----------------------------------------------------------------------------------


@on_small_cluster()
async def test_no_step_gives_up_while_the_queue_moves(small):
    *_, report = await pipeline(small, wait_s=10)

    await backfill(small, report, 9, "upstream")
    await passes(70)

    assert days_of(small, "report") == [9, 8, 7, 6, 5, 4, 3, 2, 1]


@pytest.mark.parametrize("obstacle", ["hang", "hold"])
@on_small_cluster()
async def test_later_steps_give_up_if_the_queue_stands_still(small, obstacle):
    extract, _, report = await pipeline(small, wait_s=10)
    small.script["extract", "work"] = [(3600, DONE)]
    if obstacle == "hold":
        await holds.add(small.services, LOCAL, "job", extract.id)

    await backfill(small, report, 3, "upstream")

    rows = await small.ended(report, 3, seconds=45)
    assert [(row.state, row.reason) for row in rows] == [("failed", "needs")] * 3


EVERY_10_S = "*/10 * * * * *"


async def backfill_last_minutes(small, job, *include):
    """Backfill the twelve slots before a job that runs every ten seconds existed."""
    request = BackfillRequest(from_us=BASE_US - 119 * US, to_us=BASE_US, include=include)
    await backfill_pipeline.run(small.services, LOCAL, job, request)


def slots_s(small, name):
    """Return the slots that have really started, in seconds since the start of the test."""
    keys = (work.run.key for work in small.given if work.job_name == name)
    return [(key.slot_us - BASE_US) // US for key in keys]


@pytest.mark.parametrize("overlap", ["skip", "queue"])
@pytest.mark.parametrize("lasts_s", [3, 7])
@on_small_cluster()
async def test_a_backfill_costs_a_job_none_of_its_scheduled_runs(small, overlap, lasts_s):
    small.script["sync", "work"] = [(lasts_s, DONE)]
    job = await small.job("sync", schedule=EVERY_10_S, overlap=overlap)

    await backfill_last_minutes(small, job)
    await passes(329)

    assert [slot for slot in slots_s(small, "sync") if slot > 0] == list(range(10, 330, 10))
    assert [slot for slot in slots_s(small, "sync") if slot <= 0] == list(range(-110, 10, 10))


@pytest.mark.parametrize("overlap", ["skip", "queue"])
@on_small_cluster()
async def test_a_scheduled_run_goes_before_the_waiting_runs_of_a_backfill(small, overlap):
    small.script["sync", "work"] = [(4, DONE)]
    job = await small.job("sync", schedule=EVERY_10_S, overlap=overlap)

    await backfill_last_minutes(small, job)
    await passes(18)

    assert slots_s(small, "sync") == [-110, -100, -90, 10, -80]


@on_small_cluster()
async def test_a_job_that_may_read_its_period_in_its_own_code_keeps_the_order(small):
    small.script["sync", "work"] = [(2, DONE)]
    job = await small.job("sync", schedule=EVERY_10_S, misfire=Misfire("all"))

    await backfill_last_minutes(small, job)
    await passes(35)

    assert slots_s(small, "sync") == list(range(-110, 40, 10))


@on_small_cluster()
async def test_the_periods_of_a_job_keep_their_order(small):
    small.script["export", "check"] = [(2, DONE)]
    export = Definition(
        name="export", action=HttpAction(url=URL, template=True), schedule=EVERY_10_S
    )
    [job] = await jobs.create(small.services, LOCAL, [Draft(definition=export)])

    await backfill_last_minutes(small, job)
    await passes(35)

    assert slots_s(small, "export") == list(range(-110, 40, 10))


@on_small_cluster()
async def test_a_job_that_is_slower_than_its_schedule_still_finishes_its_backfill(small):
    small.script["sync", "work"] = [(15, DONE)]
    job = await small.job("sync", schedule=EVERY_10_S)

    await backfill_last_minutes(small, job)
    await passes(700)

    assert [slot for slot in slots_s(small, "sync") if slot <= 0] == list(range(-110, 10, 10))


@on_small_cluster()
async def test_a_scheduled_step_waits_for_a_period_that_is_behind_a_backfill(small):
    small.script["export", "check"] = [(3, DONE)]
    export = Definition(
        name="export", action=HttpAction(url=URL, template=True), schedule=EVERY_10_S
    )
    [job] = await jobs.create(small.services, LOCAL, [Draft(definition=export)])
    await small.job("load", schedule=EVERY_10_S, needs=Needs(("export",), 6))
    await small.job("report", schedule=EVERY_10_S, needs=Needs(("load",), 6))

    await backfill_last_minutes(small, job)
    await passes(58)

    assert slots_s(small, "report") == [10, 20, 30, 40, 50]


# --- a pipeline for a range of days ---------------------------------------------------------------


@on_small_cluster()
async def test_two_roots_with_jitter_and_other_times_are_filled_first(small):
    earlier = f"0 {(LAST_SLOT_US // HOUR_US - 3) % 24} * * *"
    await small.job("orders", schedule=DAILY, jitter_s=600)
    await small.job("stock", schedule=earlier)
    report = await small.job("report", schedule=DAILY, needs=Needs(("orders", "stock")))

    await backfill(small, report, 2, "upstream")
    await passes(10)

    assert (
        sorted(name for name, _ in small.begun) == ["orders"] * 2 + ["report"] * 2 + ["stock"] * 2
    )


@on_small_cluster()
async def test_a_repeat_from_one_step_on_leaves_earlier_steps_alone(small):
    _, transform, _ = await done_pipeline(small)

    await backfill(small, transform, 2, *AGAIN)
    await passes(30)

    assert days_of(small, "extract") == []
    assert days_of(small, "report") == [2, 1]
    assert started_s(small, "report")[0] >= started_s(small, "transform")[0] + 5


@pytest.mark.parametrize("pause_s", [0, 7, 60])
@on_small_cluster()
async def test_the_same_request_twice_repeats_each_step_once(small, pause_s):
    extract, _, _ = await done_pipeline(small)

    await backfill(small, extract, 2, *AGAIN)
    await passes(pause_s)
    await backfill(small, extract, 2, *AGAIN)
    await passes(40)

    assert [days_of(small, name) for name in STEPS] == [[2, 1]] * 3


@pytest.mark.parametrize(("pause_s", "reason"), [(30, "second fix"), (3700, "")])
@on_small_cluster()
async def test_another_reason_or_a_later_hour_repeats_the_work(small, pause_s, reason):
    *_, report = await done_pipeline(small, days=1)
    await backfill(small, report, 1, "succeeded")
    await passes(pause_s)

    await backfill(small, report, 1, "succeeded", reason=reason)
    await passes(10)

    assert days_of(small, "report") == [1, 1]


@on_small_cluster()
async def test_a_failed_day_blocks_only_itself_and_the_same_request_completes_it(small):
    extract, _, _ = await done_pipeline(small)
    small.script["extract", "work"] = [(5, FAILED), (5, DONE)]
    await backfill(small, extract, 2, *AGAIN)
    await passes(40)
    assert days_of(small, "report") == [1]

    await backfill(small, extract, 2, *AGAIN)
    await passes(40)

    assert days_of(small, "extract") == [2, 1, 2]
    assert days_of(small, "report") == [1, 2]


@on_small_cluster()
async def test_retrying_failed_work_completes_an_older_day_of_a_pass(small):
    extract, _, _ = await done_pipeline(small, wait_s=15)
    small.script["extract", "work"] = [(5, FAILED), (5, DONE)]
    await backfill(small, extract, 2, *AGAIN)
    await passes(60)

    await small.retry_failed()
    await passes(30)

    assert days_of(small, "extract") == [2, 1, 2]
    assert days_of(small, "report") == [1, 2]


@on_small_cluster()
async def test_the_advice_for_the_latest_day_of_a_pass_repairs_its_older_days_too(small):
    _, transform, report = await done_pipeline(small, misfire=Misfire("all"))
    small.script["transform", "work"] = [(5, FAILED), (5, FAILED), (5, DONE)]
    await backfill(small, transform, 2, *AGAIN)
    await passes(20)

    latest = max(await small.rows(report), key=lambda run: run.key)
    repair = await remedies_of(small.store, report, latest)
    await small.retry_failed(WorkSelection(from_us=repair.selection.since_us))
    await passes(30)

    assert days_of(small, "report") == [2, 1]


@on_small_cluster()
async def test_repeating_an_earlier_step_in_the_same_hour_repeats_the_later_ones_again(small):
    extract, transform, _ = await done_pipeline(small, days=1)
    await backfill(small, transform, 1, *AGAIN)
    await passes(20)

    await backfill(small, extract, 1, *AGAIN)
    await passes(30)

    assert [days_of(small, name) for name in STEPS] == [[1], [1, 1], [1, 1]]


@on_small_cluster()
async def test_a_day_that_was_marked_as_done_is_computed_again(small):
    extract, transform, _ = await pipeline(small)
    small.script["transform", "work"] = [(5, FAILED), (5, DONE)]
    await backfill(small, extract, 1, "downstream")
    await passes(15)
    await marks.mark_slot(small.services, LOCAL, transform, LAST_SLOT_US)
    await passes(10)
    small.begun.clear()

    await backfill(small, extract, 1, *AGAIN)
    await passes(20)

    assert [name for name, _ in small.begun] == list(STEPS)


@on_small_cluster()
async def test_the_plan_of_a_repeat_names_the_jobs_that_are_chained_to_a_step(small):
    await small.job("mail")
    await small.job("charge", delivery="at_most_once")
    small.script["mail", "work"] = [(1, DONE)]
    extract, _, _ = await done_pipeline(small, days=1, then=(Then("mail"), Then("charge")))
    notes = []
    services = replace(small.services, warn=lambda text: notes.append(str(text)))

    request = BackfillRequest(LAST_SLOT_US, LAST_SLOT_US, include=AGAIN, dry_run=True)
    await backfill_pipeline.run(services, LOCAL, extract, request)

    assert notes == ["each repeat of `report` also starts `mail` again, which is chained to it"]


@on_small_cluster()
async def test_a_cancelled_run_of_an_old_day_outlasts_the_purge_to_block_its_next_step(small):
    extract, _, _ = await pipeline(small)
    [queued, *_] = await backfill(small, extract, 60, *AGAIN, last_day=60)
    await runs.cancel(small.services, LOCAL, queued.slots[0].run.id)
    await passes(10)

    await small.store.purge(small.clock.now_us() - 30 * DAY_US, 1000)

    assert [run.state for run in await small.rows(extract)] == ["cancelled"]


@on_small_cluster()
async def test_days_before_the_history_run_only_as_a_repeat(small):
    *_, report = await pipeline(small)
    with pytest.raises(ValidationError, match="days ago"):
        await backfill(small, report, 60, "upstream", last_day=59)

    await backfill(small, report, 60, "upstream", "succeeded", last_day=59)
    await passes(30)

    assert days_of(small, "report") == [60, 59]


@on_small_cluster()
async def test_a_needed_run_whose_record_is_deleted_counts_as_done(small):
    await small.job("extract", schedule=EVERY_10_S)
    load = await small.job("load", schedule=EVERY_10_S, needs=Needs(("extract",)))
    await passes(25)
    now_us = small.clock.now_us()
    await note_deletion(small.store, now_us, now_us)
    await direct.execute(small.store, "DELETE FROM runs")
    small.given.clear()

    request = BackfillRequest(BASE_US + 10 * US, BASE_US + 10 * US, include=("succeeded",))
    await backfill_pipeline.run(small.services, LOCAL, await small.store.get_job(load.id), request)
    await passes(3)

    assert slots_s(small, "load") == [10]


@pytest.mark.parametrize(
    ("report_fields", "most", "error"),
    [({"overlap": "replace"}, 100, ConflictError), ({}, 2, LimitError)],
)
@on_small_cluster()
async def test_nothing_starts_if_one_job_refuses(small, report_fields, most, error):
    extract, _, _ = await pipeline(small, **report_fields)

    with pytest.raises(error):
        await backfill(small, extract, 3, "downstream", most=most)
    await passes(10)

    assert small.begun == []


@on_small_cluster()
async def test_a_job_that_runs_at_most_once_is_not_repeated_unless_it_is_named(small):
    extract, _, _ = await done_pipeline(small, days=1, delivery="at_most_once")

    await backfill(small, extract, 1, *AGAIN)
    await passes(30)

    assert [days_of(small, name) for name in STEPS] == [[1], [1], []]


@pytest.mark.parametrize("named", [0, 2])
@on_small_cluster()
async def test_cancelling_a_pass_starts_no_further_step(small, named):
    steps = await done_pipeline(small, days=3)
    await backfill(small, steps[0], 3, *AGAIN)
    await passes(2)

    await backfill_passes.cancel(small.services, LOCAL, steps[named])
    await passes(60)

    assert [days_of(small, name) for name in STEPS] == [[3], [], []]


@on_small_cluster()
async def test_the_days_that_a_cancelled_pass_has_not_begun_are_still_done(small):
    extract, _, report = await done_pipeline(small, days=3)
    await backfill(small, extract, 3, *AGAIN)
    await passes(2)
    await backfill_passes.cancel(small.services, LOCAL, extract)
    await passes(2)
    small.given.clear()

    await backfill(small, report, 3, "upstream")
    await passes(30)

    assert [days_of(small, name) for name in STEPS] == [[3], [], []]


@on_small_cluster()
async def test_cancelling_one_run_of_a_pass_does_not_release_its_next_step(small):
    extract, _, _ = await done_pipeline(small)
    first, *_ = await backfill(small, extract, 2, *AGAIN)

    await runs.cancel(small.services, LOCAL, first.slots[-1].run.id)
    await passes(40)

    assert days_of(small, "report") == [2]


@with_agent
async def test_no_step_on_an_agent_gives_up_while_the_queue_moves(site):
    site.duration_s = 5
    on_agent = {"action": WORK, "schedule": "0 0 * * *", "run_on": "host=a0"}
    steps = [
        Definition(name="extract", **on_agent),
        Definition(name="report", needs=Needs(("extract",), 15), **on_agent),
    ]
    drafts = [Draft(definition=step) for step in steps]
    _, report = await jobs.create(site.services, LOCAL, drafts, are_checked=True)
    now_us = site.services.clock.now_us()

    request = BackfillRequest(from_us=now_us - 9 * DAY_US, to_us=now_us, include=("upstream",))
    await backfill_pipeline.run(site.services, LOCAL, report, request)
    await passes(180)

    assert [run.state for run in await site.runs_of(report)] == ["succeeded"] * 9
