"""Whole nodes on virtual time: the slot and the period that an action receives.

A slot is a planned time of a job, and its period runs from the previous slot to this one. The job
`export` puts both ends into its URL. Periods adjoin if each starts where the previous one ends.
`small.given` has the request of each attempt. `small.script` has the seconds and the outcome of
each attempt; the last repeats, and an HTTP action counts as "check".
"""

import random
from datetime import date, datetime
from itertools import pairwise
from urllib.parse import parse_qs, urlsplit
from zoneinfo import ZoneInfo

import pytest
from msgspec.structs import replace

from everbell.domain.advice.run_values import template_notes
from everbell.domain.errors import ValidationError
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Misfire, Retry, Then
from everbell.domain.jobs.run_values import template_problems, with_run_values
from everbell.domain.times import DAY_US, US, iso
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from everbell.usecases.runs.skipping import SkipRequest, skip
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.databases import direct
from support.effort import EFFORT
from support.schedules.schedule_texts import ADDED
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

URL = "https://shop.example/export?from=${run.previous_slot}&to=${run.slot}"
EXPORT = HttpAction(url=URL, template=True)
ZONES = ("UTC", "Europe/Berlin", "America/Santiago", "Australia/Lord_Howe")


async def create(small, action=EXPORT, **fields):
    draft = Draft(definition=Definition(name="export", action=action, **fields))
    return (await jobs.create(small.services, LOCAL, [draft]))[0]


async def edit(small, job, **fields):
    draft = Draft(definition=replace(job.definition, **fields))
    return await jobs.change(small.services, LOCAL, job.id, lambda _: draft)


async def move_next_run(small, job):
    """Do what `job run-instead` does: skip the next slot, and run its work now."""
    current = await small.store.get_job(job.id)
    return (await skip(small.services, LOCAL, current, SkipRequest(instead=True))).run


def period(action):
    """Return the start and the end of the period in a URL that was filled in."""
    query = parse_qs(urlsplit(action.url).query)
    return datetime.fromisoformat(query["from"][0]), datetime.fromisoformat(query["to"][0])


def periods_by_slot(requests):
    return {request.slot_us: period(request.action) for request in requests}


def assert_adjoin(periods):
    for start, end in periods:
        assert start < end
    for (_, previous_end), (start, _) in pairwise(sorted(set(periods))):
        assert start == previous_end


async def cause_all_kinds_of_run(small, chance):
    """Create a job with a random schedule, and run each of its slots in one way or another."""
    # Scheduled runs. The first one fails, and is retried automatically.
    small.script["export", "check"] = [(0, FAILED), (0, DONE)]
    job = await create(
        small,
        schedule=chance.choice(["@every 17s", "*/20 * * * * *", "5,15,50 * * * * *"]),
        timezone=chance.choice(ZONES),
        jitter_s=chance.choice([0.0, 4.0]),
        misfire=Misfire(policy="latest"),
        overlap="queue",
        retry=Retry(max=1),
    )
    await passes(45)

    # An outage. Only its latest slot is caught up, and the others are missed.
    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(100)
    small.boot()
    await passes(30)

    # A moved run, and a manual retry of it.
    moved = await move_next_run(small, job)
    await passes(3)
    await runs.retry(small.services, LOCAL, moved.id, repeat=True)
    await passes(80)

    # A backfill of the missed slots.
    request = BackfillRequest(from_us=job.created_us, to_us=small.clock.now_us() - 5 * US)
    await backfill(small.services, LOCAL, await small.store.get_job(job.id), request)
    await passes(10)
    return job


@pytest.mark.parametrize("seed", range(6 * EFFORT))
@on_small_cluster()
async def test_the_periods_of_all_kinds_of_run_adjoin_and_survive_edits(small, seed):
    chance = random.Random(seed)

    job = await cause_all_kinds_of_run(small, chance)

    # The periods leave no gap, and only the automatic and the manual retry repeat one.
    original_runs = [work.run for work in small.given]
    triggers = {run.trigger for run in original_runs}
    periods = [period(work.action) for work in small.given]
    assert triggers >= {"schedule", "catch_up", "retry"}
    assert_adjoin(periods)
    assert len(periods) == len(set(periods)) + 2

    # After each of two edits of the schedule, a retry of any run has that run's original period.
    original_periods = periods_by_slot(small.given)
    for schedule in chance.sample(["@every 7s", "*/5 * * * * *", "0 5 1 * *"], 2):
        await edit(small, job, schedule=schedule, timezone=chance.choice(ZONES))
        small.given.clear()
        for run in original_runs:
            await runs.retry(small.services, LOCAL, run.id, repeat=True)
        await passes(20)

        retries = [work for work in small.given if work.run.trigger == "retry"]
        assert periods_by_slot(retries) == original_periods


@on_small_cluster()
async def test_a_backfill_from_before_the_job_follows_the_edited_schedule(small):
    hourly = await create(small, schedule="0 * * * *")
    job = await edit(small, hourly, schedule="0 2 * * *")
    request = BackfillRequest(from_us=job.created_us - DAY_US, to_us=job.created_us)

    await backfill(small.services, LOCAL, job, request)
    await passes(5)

    [(start, end)] = [period(work.action) for work in small.given]
    assert (end - start).days == 1


@on_small_cluster()
async def test_an_automatic_retry_after_an_edit_keeps_its_period(small):
    small.script["export", "check"] = [(0, FAILED), (0, DONE)]
    job = await create(small, schedule="@every 100s", retry=Retry(max=1, delay_s=60.0))
    await passes(105)

    await edit(small, job, schedule="0 5 1 * *")
    await passes(90)

    first, second = small.given
    assert period(first.action) == period(second.action)


@on_small_cluster()
async def test_a_retry_whose_schedule_is_gone_sends_nothing(small):
    job = await create(small, schedule="@every 20s")
    await passes(25)
    await edit(small, job, schedule="0 5 1 * *")
    # The job's first version has the old schedule.
    await direct.execute(small.store, "DELETE FROM job_versions WHERE version = 1")
    [original] = small.given

    retry = await runs.retry(small.services, LOCAL, original.run.id, repeat=True)
    await passes(5)

    ended_retry = await small.store.get_run(retry.key)
    assert small.given == [original]
    assert "period is unknown" in ended_retry.error


@pytest.mark.parametrize("seed", range(3 * EFFORT))
@pytest.mark.parametrize(
    "text",
    [
        "30 2 * * *",
        "0 9,17 * * 1-5",
        "0 0 L * *",
        "@every 31h",
        "every 2 weeks on monday at 09:00",
        *ADDED,
    ],
)
@on_small_cluster()
async def test_periods_adjoin_from_the_first_slot_across_clock_changes_and_holidays(
    small, text, seed
):
    chance = random.Random(f"{text} {seed}")
    start_us = small.clock.now_us() + chance.randrange(300 * DAY_US)
    # The holidays are 20 of the job's first 90 days.
    job = await create(
        small,
        replace(EXPORT, body="${run.slot:date} ${run.slot:unix} ${run.slot:day_before}"),
        schedule=text,
        timezone=chance.choice(ZONES),
        jitter_s=chance.choice([0.0, 600.0]),
        start_us=start_us,
        exclude=tuple(iso(start_us + day * DAY_US)[:10] for day in chance.sample(range(90), 20)),
    )
    schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    slots_us = schedule.slots_us(0, 300)  # the first 300

    actions = [with_run_values(job, slot_us, "id").action for slot_us in slots_us]

    assert_adjoin([period(action) for action in actions])
    for action in actions:
        _, end = period(action)
        slot = end.astimezone(ZoneInfo(job.definition.timezone))
        day_before = date.fromordinal(slot.toordinal() - 1)
        assert action.body == f"{slot.date()} {int(slot.timestamp())} {day_before}"


@on_small_cluster()
async def test_a_moved_run_its_retries_and_all_followers_receive_the_original_slot(small):
    last = await small.job("last")
    await small.job("second", then=(Then(job="last"),))
    first = await small.job("first", schedule="0 2 * * *", then=(Then(job="second"),))

    # The moved run and its retry each run all three jobs. The retry of `last` runs only that job.
    moved = await move_next_run(small, first)
    [run_of_last] = await small.ended(last)
    await runs.retry(small.services, LOCAL, moved.id, repeat=True)
    await runs.retry(small.services, LOCAL, run_of_last.id, repeat=True)
    await small.ended(last, count=3)

    received_slots = [work.slot_us for work in small.given]
    assert received_slots == [first.next_slot_us] * (3 + 3 + 1)


TEMPLATE = "${run.slot}/${run.work_id}/${run.!slot}/${other}"  # `!` escapes a placeholder


async def send_template_everywhere(small, *, template):
    """Run a job with TEMPLATE in its URL, header, body and data. Return the run and its request."""
    url = f"https://a.example/{TEMPLATE}"
    action = HttpAction(url=url, headers={"x-a": TEMPLATE}, body=TEMPLATE, template=template)
    job = await create(small, action, data=TEMPLATE)
    run = await small.start(job)
    await small.ended(job)
    [work] = small.given
    return run, work


@on_small_cluster()
async def test_a_template_is_filled_in_but_not_the_data_and_only_the_url_is_encoded(small):
    run, work = await send_template_everywhere(small, template=True)

    filled = f"{iso(run.key.slot_us)}/{run.id}/" + "${run.slot}/${other}"
    assert work.action.body == filled
    assert work.action.headers == {"x-a": filled}
    assert work.data == TEMPLATE
    assert work.action.url == "https://a.example/" + filled.replace(":", "%3A")


@on_small_cluster()
async def test_an_action_that_is_not_a_template_is_sent_unchanged(small):
    _, work = await send_template_everywhere(small, template=False)

    assert work.action.body == TEMPLATE
    assert work.action.headers == {"x-a": TEMPLATE}
    assert work.data == TEMPLATE
    assert work.action.url == f"https://a.example/{TEMPLATE}"


@pytest.mark.parametrize(
    ("changes", "schedule", "expected"),
    [
        ({"body": "${run.date}"}, "@daily", "previous_slot:unix"),
        ({"headers": {"x-a": "${run.work_id:date}"}}, "@daily", "not a value of the run"),
        ({"body": "${run.slot"}, "@daily", "not a value of the run"),
        ({"url": "https://${run.work_id}.example/"}, "@daily", "host"),
        ({"batch": True}, "@daily", "batch"),
        ({}, None, "recurring"),
        ({}, "@at 2999-01-01T00:00:00Z", "recurring"),
    ],
)
@on_small_cluster()
async def test_a_template_that_can_not_be_filled_is_refused(small, changes, schedule, expected):
    with pytest.raises(ValidationError) as refused:
        await create(small, replace(EXPORT, **changes), schedule=schedule)

    explanation = " ".join(f"{it.message} {it.hint}" for it in refused.value.problems)
    assert expected in explanation


def test_a_note_comes_only_with_the_change_that_causes_it():
    old = Definition(
        name="a", action=EXPORT, schedule="@daily", overlap="queue", misfire=Misfire(policy="all")
    )
    new = replace(old, jitter_s=5.0)

    assert "has jitter" in template_notes(old, new)[0]
    assert template_notes(None, old) == []
    assert template_notes(new, new) == []


def test_a_job_on_each_machine_can_have_periods():
    definition = Definition(name="export", action=EXPORT, schedule="@daily", run_on="each")

    assert list(template_problems(definition)) == []
