"""All that decides when a job runs, over HTTP: exclusions, overrides, clock rules, previews.

The clock of `world` stands still on Monday, 2026-02-02, at 02:40:00 UTC. A slot is a planned time.
An override is a schedule that is used instead of the job's own `schedule` until it is cleared.
In Stockholm, 02:30 doesn't exist on 2026-03-29 (a gap), and occurs twice on 2026-10-25 (overlap).
"""

from datetime import datetime, timedelta

import pytest

from support.schedules.month_days import FIRST_RUNS, START

HOOK = {"kind": "http", "url": "http://example.com/hook"}
NIGHTLY_IN_STOCKHOLM = {"schedule": "30 2 * * *", "timezone": "Europe/Stockholm"}
BEFORE_THE_GAP = "2026-03-28T12:00:00Z"
BEFORE_THE_OVERLAP = "2026-10-24T12:00:00Z"


async def next_slots(world, job, count=3):
    """Return the job's next slots, in its time zone."""
    response = await world.local.get(f"/jobs/{job['id']}/next?n={count}")
    return [slot["local"] for slot in response.data]


async def change(world, job, **fields):
    response = await world.local.patch(f"/jobs/{job['id']}", fields)
    return response.data


async def count_jobs(world):
    response = await world.local.get("/jobs")
    return response.json()["page"]["total"]


async def preview(world, **fields):
    response = await world.local.post("/schedules/preview", fields)
    return response.data


def pointers(response):
    return [error["pointer"] for error in response.json()["errors"]]


def dates(slots):
    return [slot["at"].partition("T")[0] for slot in slots]


async def test_excluded_times_have_no_slots_until_the_exclusions_are_removed(world):
    job = await world.job(schedule="0 9 * * *", exclude=["2026-02-02", "--02-04", "sat,sun"])

    assert job["exclude"] == ["2026-02-02", "--02-04", "sat,sun"]
    assert job["next_run"] == "2026-02-03T09:00:00Z"
    assert await next_slots(world, job, count=4) == [
        "2026-02-03T09:00:00+00:00",
        "2026-02-05T09:00:00+00:00",
        "2026-02-06T09:00:00+00:00",
        "2026-02-09T09:00:00+00:00",
    ]

    changed = await change(world, job, exclude=[])

    assert changed["next_run"] == "2026-02-02T09:00:00Z"


@pytest.mark.parametrize(
    ("fields", "pointer", "hint"),
    [
        ({"exclude": ["--12-25", "--02-30"]}, "/exclude/1", "--MM-DD"),
        ({"exclude": ["--01-01"] * 1001}, "/exclude/1000", "1000"),
        ({"exclude": ["@holidays.ics"]}, "/exclude/0", "command line"),
        ({"exclude": "sat"}, "/exclude", "an array"),
        pytest.param({"exclude": ["08:00-10:00"]}, "/exclude", "shorten", id="no slot is left"),
        ({"schedule": None, "exclude": ["x"]}, "/exclude/0", "--12-25"),
        ({"override": "0 25 * * *"}, "/override", "0 to 23"),
        ({"override": " "}, "/override", "@every"),
        ({"schedule": "0 25 * * *", "override": "0 9 * * *"}, "/schedule", "0 to 23"),
        ({"schedule": "on , at 10:00", "override": "0 9 * * *"}, "/schedule", "monday"),
        ({"override": "TZ=UTC , , at 10:00"}, "/override", "monday"),
        ({"override_times": "25:00"}, "/override_times", "23:59"),
        ({"override_interval": "5"}, "/override_interval", "MM:SS"),
        ({"override": "@daily", "override_times": "02:00"}, "/override_times", "only one of them"),
        ({"override": "@at 2020-01-01T00:00Z"}, "/override", "future"),
    ],
)
async def test_invalid_fields_are_reported(world, fields, pointer, hint):
    body = {"name": "a", "action": HOOK, "schedule": "0 9 * * *", **fields}

    refused = await world.local.post("/jobs", body)

    assert refused.status == 422, refused.text
    error = refused.json()["errors"][0]
    assert error["pointer"] == pointer
    assert hint in error["hint"]
    assert await count_jobs(world) == 0


@pytest.mark.parametrize(
    ("field", "value", "form"),
    [("override_interval", 5, "MM:SS or HH:MM:SS"), ("override_times", "", "times of day")],
)
async def test_an_override_of_the_wrong_form_is_refused_with_the_right_form(
    world, field, value, form
):
    body = {"name": "a", "action": HOOK, "schedule": "0 9 * * *", field: value}

    refused = await world.local.post("/jobs", body)

    assert refused.status == 422, refused.text
    error = refused.json()["errors"][0]
    assert error["pointer"] == f"/{field}"
    assert form in error["message"]
    assert await count_jobs(world) == 0


async def test_a_new_schedule_without_a_weekday_is_refused(world):
    refused = await world.local.post("/schedules/preview", {"schedule": "on , at 10:00"})

    assert refused.status == 422
    assert "the weekday is missing" in refused.text


async def test_a_stored_job_keeps_a_schedule_without_a_weekday(world, monkeypatch):
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("everbell.usecases.jobs.drafts.check_new_text", lambda _: None)
        job = await world.job(schedule="on , at 10:00", override="0 9 * * *")

    changed = await change(world, job, override="0 8 * * *")

    assert changed["schedule"] == "on , at 10:00"
    assert changed["next_run"] == "2026-02-02T08:00:00Z"


async def test_an_override_replaces_the_schedule_until_it_is_cleared(world):
    job = await world.job(schedule="0 9 * * *")
    assert job["override"] is None

    with_times = await change(world, job, override_times="04:00,05:00:30")
    assert with_times["schedule"] == "0 9 * * *"
    assert with_times["override"] == "times 04:00,05:00:30"
    assert with_times["next_run"] == "2026-02-02T04:00:00Z"

    # The override also wins over a new schedule.
    rescheduled = await change(world, job, schedule="0 10 * * *")
    assert rescheduled["next_run"] == "2026-02-02T04:00:00Z"

    # An override of another form replaces the first one.
    with_interval = await change(world, job, override_interval="05:30")
    assert with_interval["override"] == "interval 05:30"

    # Without an override, the new schedule applies.
    cleared = await change(world, job, override=None)
    assert cleared["override"] is None
    assert cleared["next_run"] == "2026-02-02T10:00:00Z"


@pytest.mark.parametrize("field", ["override", "override_times", "override_interval"])
async def test_null_in_any_override_field_clears_the_override(world, field):
    job = await world.job(schedule="0 9 * * *", override="0 4 * * *")

    cleared = await change(world, job, **{field: None})

    assert cleared["override"] is None
    assert cleared["next_run"] == "2026-02-02T09:00:00Z"


async def test_an_override_equal_to_the_schedule_is_stored_as_none(world):
    job = await world.job(schedule="0 4 * * *", override="times 04:00")
    assert job["override"] is None

    different = await change(world, job, override="0 5 * * *")
    assert different["override"] == "0 5 * * *"

    equal_again = await change(world, job, schedule="times 05:00")
    assert equal_again["override"] is None


async def test_times_and_interval_together_are_wrong_on_both_fields(world):
    body = {"name": "a", "action": HOOK, "override_times": "02:00", "override_interval": "05:30"}

    alone = await world.local.post("/jobs", body)
    in_a_batch = await world.local.post("/jobs", [body])

    assert alone.status == 422
    assert pointers(alone) == ["/override_times", "/override_interval"]
    assert pointers(in_a_batch) == ["/0/override_times", "/0/override_interval"]


async def test_one_request_can_clear_the_times_and_set_an_interval(world):
    job = await world.job(schedule="0 9 * * *")

    changed = await change(world, job, override_times=None, override_interval="01:00:00")

    assert changed["override"] == "interval 01:00:00"
    assert changed["next_run"] == "2026-02-02T03:40:00Z"  # an hour from now


async def test_an_override_plans_a_job_without_a_schedule(world):
    job = await world.job(schedule=None)
    assert job["next_run"] is None

    changed = await change(world, job, override="0 4 * * *")

    assert changed["next_run"] == "2026-02-02T04:00:00Z"


@pytest.mark.parametrize(
    ("dst", "spring_slot", "autumn_times"),
    [
        ({}, "2026-03-29T03:00:00+02:00", ["02:30:00+02:00"]),
        ({"gap": "skip"}, "2026-03-30T02:30:00+02:00", ["02:30:00+02:00"]),
        ({"overlap": "second"}, "2026-03-29T03:00:00+02:00", ["02:30:00+01:00"]),
        ({"overlap": "both"}, "2026-03-29T03:00:00+02:00", ["02:30:00+02:00", "02:30:00+01:00"]),
    ],
)
async def test_clock_rules_of_a_job(world, dst, spring_slot, autumn_times):
    fields = {**NIGHTLY_IN_STOCKHOLM, "dst": dst}

    spring_job = await world.job(start_at=BEFORE_THE_GAP, **fields)
    assert await next_slots(world, spring_job, count=1) == [spring_slot]

    autumn_job = await world.job(name="b", start_at=BEFORE_THE_OVERLAP, **fields)
    slots = await next_slots(world, autumn_job)
    day = "2026-10-25T"
    times_on_that_day = [slot.removeprefix(day) for slot in slots if slot.startswith(day)]
    assert times_on_that_day == autumn_times


async def test_a_weekly_job_runs_on_the_first_day_of_its_week(world):
    job = await world.job(schedule="weekly", week_start="Sunday")

    assert job["next_run"] == "2026-02-08T00:00:00Z"


async def test_the_start_and_the_end_of_a_job_are_both_included(world):
    bounds = {"start_at": "2026-02-02T05:00:00Z", "end_at": "2026-02-02T06:00:00Z"}
    job = await world.job(schedule="0 * * * *", **bounds)

    slots = await next_slots(world, job)

    assert slots == ["2026-02-02T05:00:00+00:00", "2026-02-02T06:00:00+00:00"]


async def test_jitter_delays_each_slot_by_the_same_time_below_its_limit(world):
    job = await world.job(schedule="0 * * * *", jitter=10 * 60)

    first, second, _ = map(datetime.fromisoformat, await next_slots(world, job))

    assert second - first == timedelta(hours=1)
    assert first.minute < 10


async def test_a_job_that_does_not_repeat_has_one_slot(world):
    job = await world.job(schedule="@every 90s", repeat=False)

    assert await next_slots(world, job) == ["2026-02-02T02:41:30+00:00"]  # 90 s from now


async def test_a_preview_explains_clock_changes(world):
    shown = await preview(world, **NIGHTLY_IN_STOCKHOLM, n=2, after=BEFORE_THE_GAP)

    moved_slot, usual_slot = shown["next"]
    assert moved_slot["mark"] == "after_gap"
    assert "23 hours 30 minutes after the one before" in moved_slot["note"]
    assert usual_slot["mark"] == ""

    # `before` and `after` are offsets from UTC, in seconds.
    changes = [(one["at"], one["before"], one["after"]) for one in shown["clock_changes"]]
    assert changes == [("2026-03-29T01:00:00Z", 3600, 7200), ("2026-10-25T01:00:00Z", 7200, 3600)]
    gap, _ = shown["clock_changes"]
    assert "runs once, at 03:00" in gap["note"]
    assert "occurs twice" in "\n".join(shown["warnings"])


async def test_a_preview_explains_a_skipped_gap(world):
    rule = {"gap": "skip"}

    shown = await preview(world, **NIGHTLY_IN_STOCKHOLM, n=2, after=BEFORE_THE_GAP, dst=rule)

    gap, *_ = shown["clock_changes"]
    assert "doesn't exist, so nothing runs" in gap["note"]


async def test_a_preview_shows_what_is_excluded(world):
    shown = await preview(world, schedule="0 9 * * *", n=2, exclude=["2026-02-02..2026-02-03"])

    assert dates(shown["next"]) == ["2026-02-04", "2026-02-05"]
    assert dates(shown["excluded"]) == ["2026-02-02", "2026-02-03"]
    assert shown["description"].endswith("except 2026-02-02..2026-02-03")


@pytest.mark.parametrize(
    ("fields", "pointer"),
    [
        ({"exclude": ["x"]}, "/exclude/0"),
        ({"after": "soon"}, "/after"),
        ({"start_at": "2026-02-02T24:01:00"}, "/start_at"),
        ({"start_at": "2026-02-03", "end_at": "2026-02-02"}, "/end_at"),
        ({"week_start": "someday"}, "/week_start"),
        ({"dst": {"gap": "jump"}}, "/dst/gap"),
        ({"schedule": "0 25 * * *"}, "/schedule"),
    ],
)
async def test_a_preview_reports_invalid_fields(world, fields, pointer):
    refused = await world.local.post("/schedules/preview", {"schedule": "@daily", **fields})

    assert refused.status == 422, refused.text
    assert pointers(refused)[0] == pointer


async def test_a_preview_counts_the_same_weeks_as_a_job(memory_world):
    schedule = "CRON_TZ=America/Los_Angeles every 2 weeks on Monday at 09:00"
    job = await memory_world.job(schedule=schedule, start_at="2026-03-03")

    shown = await preview(memory_world, schedule=schedule, start_at="2026-03-03")

    assert shown["next"][0]["at"] == job["next_run"]


@pytest.mark.parametrize(("schedule", "first_run"), FIRST_RUNS.items())
async def test_month_days_have_a_preview(world, schedule, first_run):
    body = {"schedule": schedule, "start_at": START}

    preview = await world.local.post("/schedules/preview", body)

    assert preview.data["next"][0]["at"].startswith(first_run)
