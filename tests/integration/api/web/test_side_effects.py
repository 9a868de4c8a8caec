"""An edit changes what it names, or warns: for every field of a job, through each way to edit it.

The command line sends PATCH; ``test_same_jobs.py`` repeats each of its options.

The clock starts at Monday 2026-02-02 02:40 UTC, and the edited job is `j`. A holiday is an excluded
date. `on_day_off` moves a run from a holiday to the previous or the next day. The run *stays* on
the holiday if it is over, or if the move would put it into the past.
"""

import itertools
import shlex
from collections.abc import Callable, Collection
from types import SimpleNamespace
from typing import NamedTuple

import msgspec
import pytest

from everbell.core.pipelines.needed import needs_of
from everbell.domain.advice.lost_tags import LOSSES
from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.domain.run import RunKey
from everbell.shapes.job import as_body, to_draft
from everbell.shapes.job_forms import JobIn
from everbell.usecases.machines import machines
from everbell.web.jobs.job_fields import FIELDS, texts_of
from support.callers.job_values import optional_settings, smallest_job
from support.callers.visitor import Visitor
from support.contracts import making
from support.effort import deep_except

MINUTE_US = 60_000_000
HOUR_US = 60 * MINUTE_US
DAY_US = 24 * HOUR_US
ACTION = {"kind": "command", "argv": ["true"]}
EDITS = optional_settings() | {
    "name": "renamed",
    "action": ACTION | {"argv": ["false"]},
    # These values must fit the jobs and dates of the stories.
    "schedule": "0 15 4 * *",
    "override": "0 15 4 * *",
    "exclude": ["2026-02-02", "--12-24"],
    "timezone": "America/New_York",
    "start_at": "2026-02-03T00:00:00Z",
    "anchor_at": "2026-01-01T00:00:00Z",
    "repeat": True,
    "jitter": 80_000,
    "then": [{"job": "other"}],
    "needs": {"jobs": ["other"]},
}
"""A new value for each field."""


def test_every_field_has_an_edit():
    fields = {field.encode_name for field in msgspec.structs.fields(JobIn)}

    assert fields == {*EDITS, "project"}


async def decide_next_slot(world, job_id, following_slot_us=None):
    """Let the job's next slot pass. Without a following slot, the job is then finished."""
    job = await world.store.get_job(job_id)
    world.clock.us = max(world.clock.us, job.next_slot_us + HOUR_US)
    skipped = UnclaimedSlot(slot_us=job.next_slot_us, state="skipped", reason="nothing_to_do")
    decision = making.decision(job, unclaimed_slots=(skipped,))
    decision = msgspec.structs.replace(decision, next_slot_us=following_slot_us)
    await world.store.decide("n1", [decision], world.clock.us)


# --- three stories: each adds a job, and returns its id and the body that its author wrote --------


async def add_finished_job(world):
    """A one-time job that is over. The server wrote its `start_at`, so the body lacks it."""
    job = await world.job(name="j", action=ACTION, schedule="0 0 1 1 *", repeat=False)
    body = {"name": "j", "action": ACTION, "schedule": "0 3 * * *", "repeat": False}
    await world.local.put("/jobs/j", body)
    await decide_next_slot(world, job["id"])
    return job["id"], body


async def add_job_with_a_skipped_run(world):
    body = {"name": "j", "action": ACTION, "schedule": "0 9 4 * *"}
    job = await world.job(**body)
    await world.local.post("/jobs/j/skip-next")
    return job["id"], body


async def add_job_that_runs_at_boot(world):
    body = {"name": "j", "action": ACTION, "schedule": None, "tags": ["@reboot"]}
    job = await world.job(**body)
    return job["id"], body


class Story(NamedTuple):
    add_job: Callable
    warning: str
    """The words that must announce a side effect."""
    may_have_side_effect: Collection[str] = EDITS.keys()
    may_be_refused: Collection[str] = ()


FINISHED = Story(
    add_finished_job,
    warning="runs again on",
    may_have_side_effect={"schedule", "override", "start_at", "repeat"},
)
SKIPPED = Story(add_job_with_a_skipped_run, warning="was skipped or moved")
AT_BOOT = Story(
    add_job_that_runs_at_boot,
    warning="no longer runs when its machine starts",
    may_be_refused=EDITS.keys(),  # some fields need a schedule
)


# --- four ways: each gives one field its value from EDITS, and returns the response ---------------


def whole_job(body, field):
    edited = body | {field: EDITS[field]}
    return {name: value for name, value in edited.items() if value is not None}


def typed_in_form(field, value):
    """Return the inputs that give a field this value; none if the form doesn't have the field."""
    if field == "schedule":
        return {"when": "cron", "cron": value}
    if field == "action":
        return {"argv": shlex.join(value["argv"])}
    draft, _ = to_draft(smallest_job("command") | {"schedule": "0 9 4 * *", field: value})
    texts = texts_of(as_body(draft))
    names = [name for name, entry in FIELDS.items() if entry.path.split("/")[0] == field]
    return {name: texts[name] for name in names}


async def with_patch(world, site, job_id, body, field):
    return await world.local.patch(f"/jobs/{job_id}", {field: EDITS[field]})


async def with_put(world, site, job_id, body, field):
    return await world.local.put(f"/jobs/{job_id}", whole_job(body, field))


async def with_apply(world, site, job_id, body, field):
    """Also checks that the plan has the same warnings as the change."""
    job = whole_job(body, field)
    if field == "name":
        job["renamed_from"] = "j"
    file = {"owner": job.pop("owner", ""), "jobs": [job]}
    plan = await world.local.post("/apply", file | {"plan": True})
    response = await world.local.post("/apply", file)
    assert plan.json().get("notes") == response.json().get("notes"), field
    return response


async def with_form(world, site, job_id, body, field):
    typed = typed_in_form(field, EDITS[field])
    if not typed:
        return await with_patch(world, site, job_id, body, field)
    admin = await Visitor(site).sign_in(world.services)
    await admin.open(f"jobs/{job_id}/edit")
    page = await admin.press("Save", **typed)
    if "Change anyway" not in page.text:
        return page
    # The form asks first, so its warning is on the page of the question.
    confirmed = await admin.press("Change anyway")
    return SimpleNamespace(status=confirmed.status, text=page.text)


WAYS = (with_patch, with_put, with_apply, with_form)


def coming_runs(world, job):
    """Return what will start the job. An edit that changes this has a *side effect*."""
    if job.definition.schedule is None:
        return {"this week": False, "at boot": "@reboot" in job.definition.tags}
    is_soon = job.next_slot_us is not None and job.next_slot_us < world.clock.us + 7 * DAY_US
    return {"this week": is_soon, "at boot": False}


def changed_fields(before, after):
    old_body = as_body(before)
    return {name for name, value in as_body(after).items() if value != old_body.get(name)}


def fields_that_may_change(field, *, is_revived):
    """Besides the edited field, the server numbers a new URL, and gives a revived job a start."""
    fields = {field}
    if field == "start_by_url":
        fields.add("start_url_number")
    if is_revived:
        fields.add("start_at")
    return fields


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("turn", deep_except([0], among=range(len(WAYS))))
@pytest.mark.parametrize(
    ("story", "first_way"),
    [(FINISHED, 0), (SKIPPED, 1), (AT_BOOT, 2)],
    ids=["finished", "skipped", "at boot"],
)
@pytest.mark.system
async def test_an_edit_warns_of_its_side_effects_and_its_repetition_has_none(
    world, site, story, first_way, turn
):
    """To save time, each field is edited in one way. The four turns together try all pairs."""
    await world.job(name="other")
    begin_us = world.clock.us
    world.clock.monotonic = itertools.count(begin_us // 10**6).__next__  # only the date goes back
    refused = set()
    with_side_effect = set()

    for number, field in enumerate(EDITS, first_way + turn):
        edit = WAYS[number % len(WAYS)]
        case = f"{field} {edit.__name__}"

        # Edit one field of a new job.
        world.clock.us = begin_us
        job_id, body = await story.add_job(world)
        original = await world.store.get_job(job_id)
        runs_before = coming_runs(world, original)
        response = await edit(world, site, job_id, body, field)
        edited = await world.store.get_job(job_id)

        # The response warns if, and only if, the edit has a side effect.
        has_side_effect = coming_runs(world, edited) != runs_before
        has_warned = response.status == 200 and story.warning in response.text
        assert has_warned == has_side_effect, f"{case}: {response.text}"
        if has_side_effect:
            with_side_effect.add(field)
        if response.status != 200:
            refused.add(field)

        # No unrelated field changes. A finished job that will run again is *revived*.
        is_revived = story is FINISHED and has_side_effect
        allowed = fields_that_may_change(field, is_revived=is_revived)
        assert changed_fields(original, edited) <= allowed, case

        # Repeating the edit changes nothing, even after a revived one-time job has finished again.
        if is_revived and field != "repeat":
            await decide_next_slot(world, job_id)
        before_repetition = await world.store.get_job(job_id)
        world.clock.us += MINUTE_US
        await edit(world, site, job_id, body, field)
        after_repetition = await world.store.get_job(job_id)
        assert after_repetition.definition == before_repetition.definition, case
        assert after_repetition.next_slot_us == before_repetition.next_slot_us, case

        await world.store.delete_job(job_id)

    assert refused <= set(story.may_be_refused)
    assert with_side_effect <= set(story.may_have_side_effect)


# --- particular edits -----------------------------------------------------------------------------


async def patch(world, **fields):
    return await world.local.patch("/jobs/j", fields)


async def add_machine(world):
    """Add a machine, on which `update_copies` gives a job with `run_on=each` the copy `j@host`."""
    await world.store.heartbeat(making.node(lease=2**60, format=99, labels=("host=host",)))


@pytest.mark.parametrize("tag", [*LOSSES, "watched"])
async def test_removing_a_tag_with_an_effect_warns(world, tag):
    world.services.checks["notify"] = lambda _: None
    alert = {"kind": "notify", "to": ["ops@example.com"], "tags": ["watched"]}
    await world.job(name="ops", schedule=None, action=alert)
    await world.job(name="j", schedule=None, tags=[tag, "plain"], enabled=False)

    plain_removed = await patch(world, tags=[tag])
    tag_removed = await patch(world, tags=["prod"])

    assert "notes" not in plain_removed.json()
    [note] = tag_removed.json()["notes"]
    assert f"--add-tag {tag}" in note


@pytest.mark.parametrize(
    ("schedule", "on_day_off", "day", "day_before"),
    [
        ("0 9 3 2 *", "previous", "2026-02-03", "2026-02-02"),
        ("the last working day of the month at 9:00", None, "2026-02-27", "2026-02-26"),
    ],
)
async def test_a_one_time_job_keeps_its_occurrence(world, schedule, on_day_off, day, day_before):
    job = await world.job(name="j", schedule=schedule, on_day_off=on_day_off, repeat=False)

    # A holiday that is added in time moves the run to the day before.
    early = await patch(world, exclude=[day])
    assert early.data["next_run"] == f"{day_before}T09:00:00Z"
    moved_us = (await world.store.get_job(job["id"])).next_slot_us
    await patch(world, exclude=[])

    # At noon of the day before, it is too late for that. The run stays, with a warning.
    world.clock.us = moved_us + 3 * HOUR_US
    late = await patch(world, exclude=[day])
    assert late.data["next_run"] == f"{day}T09:00:00Z"
    assert "stays on" in late.json()["notes"][0]

    # Disabling and enabling the job keeps the run.
    await world.local.post("/jobs/j/disable")
    enabled = await world.local.post("/jobs/j/enable")
    assert enabled.data["next_run"] == f"{day}T09:00:00Z"

    # Once the run is over, a zone in which 09:00 is still to come doesn't repeat it.
    await decide_next_slot(world, job["id"])
    in_another_zone = await patch(world, timezone="Pacific/Honolulu")
    assert in_another_zone.data["next_run"] is None


async def test_the_copy_of_a_one_time_job_runs_once_for_a_new_schedule(world):
    async def edit_and_get_copy(**fields):
        assert (await patch(world, **fields)).status == 200
        assert await machines.update_copies(world.services) == []
        return (await world.local.get("/jobs/j@host")).data

    await add_machine(world)
    await world.job(name="j", action=ACTION, schedule="0 0 1 1 *", repeat=False, run_on="each")
    await edit_and_get_copy()
    copy = await edit_and_get_copy(schedule="0 3 * * *")
    await decide_next_slot(world, copy["id"])

    await edit_and_get_copy(exclude=["2026-02-02"])
    copy = await edit_and_get_copy(data=1)
    await machines.update_copies(world.services)

    assert copy["next_run"] is None
    after_another_update = (await world.local.get("/jobs/j@host")).data
    assert after_another_update["version"] == copy["version"]


async def add_job_for_the_third(world, **fields):
    """Add a job whose next run is on 3 February at 09:00, and go to 2 February, 12:40."""
    await add_machine(world)
    await world.job(name="j", action=ACTION, schedule="0 9 3 * *", **fields)
    await machines.update_copies(world.services)
    world.clock.us += 10 * HOUR_US


async def run_is_over(world, run_on):
    """A holiday can't move the run to 4 February, because it has already taken place."""
    await add_job_for_the_third(world, on_day_off="next", run_on=run_on)
    runner = (await world.local.get("/jobs/j@host" if run_on else "/jobs/j")).data
    await decide_next_slot(world, runner["id"], following_slot_us=world.clock.us + 20 * DAY_US)


async def move_is_too_late(world, run_on):
    """A holiday can't move the run to 2 February at 09:00, because that time has passed."""
    await add_job_for_the_third(world, on_day_off="previous", run_on=run_on)


@pytest.mark.parametrize(
    ("prepare", "run_on", "change", "refusal"),
    [
        (run_is_over, "", {"run_on": "each"}, "would repeat the run of"),
        (run_is_over, "each", {"run_on": ""}, "would repeat the run of"),
        (move_is_too_late, "", {"run_on": "each"}, "would lose the run"),
        (move_is_too_late, "each", {"run_on": ""}, "would lose the run"),
        (move_is_too_late, "", {"schedule": "0 9 13 * *"}, "would lose the run"),
    ],
)
async def test_an_edit_that_forgets_where_a_run_stayed_is_refused(
    world, prepare, run_on, change, refusal
):
    await prepare(world, run_on)
    await patch(world, exclude=["2026-02-03"])  # the run stays on this holiday
    await machines.update_copies(world.services)

    harmless_edit = await patch(world, week_start="sunday")
    forgetful_edit = await patch(world, **change)

    assert harmless_edit.status == 200
    assert forgetful_edit.status == 409
    assert refusal in forgetful_edit.text


@pytest.mark.parametrize("remedy", ["skip-next", "run-instead"])
async def test_a_day_can_be_removed_once_its_run_is_skipped_or_moved(world, remedy):
    await move_is_too_late(world, run_on="")
    await patch(world, exclude=["2026-02-03"])
    await world.local.post(f"/jobs/j/{remedy}", {})

    edit = await patch(world, schedule="0 9 13 * *")

    assert edit.status == 200


async def test_a_step_waits_for_the_run_that_stayed_on_a_holiday(world):
    await world.job(name="calc", schedule="0 9 3 * *", on_day_off="previous")
    needs = {"jobs": ["calc"], "wait": 3600}
    made = await world.job(name="pay", schedule="0 15 3 * *", on_day_off="previous", needs=needs)
    world.clock.us += 10 * HOUR_US  # too late for `calc` to move to 2 February, but not for `pay`

    for name in ("calc", "pay"):
        await world.local.patch(f"/jobs/{name}", {"exclude": ["2026-02-03"]})

    pay = await world.store.get_job(made["id"])
    [need] = await needs_of(world.store, pay, RunKey(pay.next_slot_us, pay.id))
    assert need.state == "undecided"
    assert need.slot_us == pay.next_slot_us + 18 * HOUR_US


async def test_a_late_holiday_that_reverses_a_pipeline_names_the_remedy(world):
    await world.job(name="calc", schedule="0 9 3 * *", on_day_off="previous")
    await world.job(
        name="pay", schedule="0 15 3 * *", on_day_off="previous", needs={"jobs": ["calc"]}
    )
    # At 12:40 on 2 February, `pay` can still move to that day. `calc` (job 1) stays on the 3rd.
    world.clock.us += 10 * HOUR_US

    await world.local.patch("/jobs/calc", {"exclude": ["2026-02-03"]})
    response = await world.local.patch("/jobs/pay", {"exclude": ["2026-02-03"]})

    assert "run-instead 1 --slot 2026-02-03T09:00:00Z" in response.text
    assert "at or after that time" not in response.text
