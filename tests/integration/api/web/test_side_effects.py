"""An edit changes what it names, or warns: for every field of a job, through each way to edit it.

The command line sends PATCH; ``test_same_jobs.py`` repeats each of its options.
"""

import itertools
import shlex

import msgspec
import pytest

from everbell.domain.jobs.tags import LOSSES
from everbell.domain.ledger.decision import UnclaimedSlot
from everbell.shapes.job import JobIn, as_body, to_draft
from everbell.usecases.machines import machines
from everbell.web.jobs.job_fields import FIELDS, texts_of
from support.callers.job_values import optional_settings, smallest_job
from support.callers.visitor import Visitor
from support.contracts import making
from support.effort import deep_except

HOUR_US = 3_600_000_000
DAY_US = 24 * HOUR_US
ACTION = {"kind": "command", "argv": ["true"]}
EDITS = optional_settings() | {
    "name": "renamed",
    "action": ACTION | {"argv": ["false"]},
    # These values must fit the jobs and dates of `prepare`.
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
WAYS = ("PATCH", "PUT", "apply", "form")


def test_every_field_has_an_edit():
    assert {field.encode_name for field in msgspec.structs.fields(JobIn)} == {*EDITS, "project"}


async def decide_next_slot(world, job_id, then_us=None):
    """Let the job's next slot pass. The job then has its cursor at ``then_us``."""
    job = await world.store.get_job(job_id)
    world.clock.us = max(world.clock.us, job.next_slot_us + HOUR_US)
    unclaimed_slots = (
        UnclaimedSlot(slot_us=job.next_slot_us, state="skipped", reason="nothing_to_do"),
    )
    decision = msgspec.structs.replace(
        making.decision(job, unclaimed_slots=unclaimed_slots), next_slot_us=then_us
    )
    await world.store.decide("n1", [decision], world.clock.us)


async def prepare(world, story):
    """Store a job with a past. Return its id, its author's definition, and what it must warn of."""
    body = {"name": "j", "action": ACTION}
    if story == "finished":  # its start is one that the server wrote
        job = await world.job(**body, schedule="0 0 1 1 *", repeat=False)
        body |= {"schedule": "0 3 * * *", "repeat": False}
        await world.local.put("/jobs/j", body)
        await decide_next_slot(world, job["id"])
        return job["id"], body, "runs again on"
    if story == "skipped":
        body |= {"schedule": "0 9 4 * *"}
        job = await world.job(**body)
        await world.local.post("/jobs/j/skip-next")
        return job["id"], body, "was skipped or moved"
    body |= {"schedule": None, "tags": ["@reboot"]}
    return (await world.job(**body))["id"], body, "no longer runs when its machine starts"


async def behaviour(world, job_id):
    """Return whether a job runs this week, and whether it would at a boot."""
    job = await world.store.get_job(job_id)
    if job.definition.schedule is None:
        return False, "@reboot" in job.definition.tags
    return (job.next_slot_us or 2**62) < world.clock.us + 7 * DAY_US, False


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


async def send(world, site, way, job_id, body, field):
    """Change one field. Return all that the interface has said; None = it has refused."""
    value = EDITS[field]
    typed = typed_in_form(field, value)
    whole = {name: it for name, it in (body | {field: value}).items() if it is not None}
    if way == "form" and typed:
        admin = await Visitor(site).sign_in(world.services)
        await admin.open(f"jobs/{job_id}/edit")
        answer = await admin.press("Save", **typed)
    elif way == "apply":
        whole |= {"renamed_from": "j"} if field == "name" else {}
        file = {"owner": whole.pop("owner", ""), "jobs": [whole]}
        plan = await world.local.post("/apply", file | {"plan": True})
        answer = await world.local.post("/apply", file)
        assert plan.json().get("notes") == answer.json().get("notes"), field
    elif way == "PUT":
        answer = await world.local.put(f"/jobs/{job_id}", whole)
    else:
        answer = await world.local.patch(f"/jobs/{job_id}", {field: value})
    return answer.text if answer.status == 200 else None


@pytest.mark.parametrize("turn", deep_except([0], among=range(len(WAYS))))
@pytest.mark.parametrize(("first", "story"), list(enumerate(("finished", "skipped", "at boot"))))
@pytest.mark.system
async def test_an_edit_warns_of_its_side_effects_and_its_repetition_has_none(
    world, site, first, story, turn
):
    await world.job(name="other")
    begin_us = world.clock.us
    world.clock.monotonic = itertools.count(begin_us // 10**6).__next__  # only the date goes back
    for number, field in enumerate(EDITS, first + turn):
        world.clock.us, way = begin_us, WAYS[number % len(WAYS)]
        job_id, body, warning = await prepare(world, story)
        before, old = await behaviour(world, job_id), as_body(await world.store.get_job(job_id))
        said = await send(world, site, way, job_id, body, field)
        assert said is not None or story == "at boot", (field, way)  # some need a schedule
        job = await world.store.get_job(job_id)
        has_changed = await behaviour(world, job_id) != before
        assert has_changed == (warning in (said or "")), (field, way, said)
        is_revived = has_changed and story == "finished"
        assert not is_revived or field in {"schedule", "override", "start_at", "repeat"}
        changed = {name for name, value in as_body(job).items() if value != old.get(name)}
        changed -= {"start_url_number"} if field == "start_by_url" else set()  # a URL is always new
        assert changed <= {field, "start_at" if is_revived else field}, (field, way)

        if is_revived and field != "repeat":
            await decide_next_slot(world, job_id)
        job = await world.store.get_job(job_id)
        world.clock.us += 60_000_000
        await send(world, site, way, job_id, body, field)
        again = await world.store.get_job(job_id)
        assert again.definition == job.definition, field
        assert again.next_slot_us == job.next_slot_us, field
        await world.store.delete_job(job_id)


@pytest.mark.parametrize("tag", [*LOSSES, "watched"])
async def test_removing_a_tag_with_an_effect_warns(world, tag):
    world.services.checks["notify"] = lambda _: None
    action = {"kind": "notify", "to": ["ops@example.com"], "tags": ["watched"]}
    await world.job(name="ops", schedule=None, action=action)
    await world.job(name="j", schedule=None, tags=[tag, "plain"], enabled=False)
    assert "notes" not in (await world.local.patch("/jobs/j", {"tags": [tag]})).json()
    [note] = (await world.local.patch("/jobs/j", {"tags": ["prod"]})).json()["notes"]
    assert f"--add-tag {tag}" in note


@pytest.mark.parametrize(
    ("schedule", "way", "stays", "moved"),
    [
        ("0 9 3 2 *", "previous", "2026-02-03T09:00:00Z", "2026-02-02T09:00:00Z"),
        (
            "the last working day of the month at 9:00",
            None,
            "2026-02-27T09:00:00Z",
            "2026-02-26T09:00:00Z",
        ),
    ],
)
async def test_a_one_time_job_keeps_its_occurrence(world, schedule, way, stays, moved):
    job = await world.job(name="j", schedule=schedule, on_day_off=way, repeat=False)
    holiday = {"exclude": [stays[:10]]}
    assert (await world.local.patch("/jobs/j", holiday)).data["next_run"] == moved
    noon_us = (await world.store.get_job(job["id"])).next_slot_us + 3 * HOUR_US
    await world.local.patch("/jobs/j", {"exclude": []})
    world.clock.us = noon_us
    late = await world.local.patch("/jobs/j", holiday)
    assert late.data["next_run"] == stays
    assert "stays on" in late.json()["notes"][0]
    await world.local.post("/jobs/j/disable")
    assert (await world.local.post("/jobs/j/enable")).data["next_run"] == stays
    await decide_next_slot(world, job["id"])
    assert (await world.local.patch("/jobs/j", {"timezone": "Pacific/Honolulu"})).data[
        "next_run"
    ] is None


async def test_the_copy_of_a_one_time_job_runs_once_for_a_new_schedule(world):
    await world.store.heartbeat(making.node(lease=2**60, format=99, labels=("host=host",)))
    await world.job(name="j", action=ACTION, schedule="0 0 1 1 *", repeat=False, run_on="each")
    for change in ({}, {"schedule": "0 3 * * *"}, {"exclude": ["2026-02-02"]}, {"data": 1}):
        assert (await world.local.patch("/jobs/j", change)).status == 200
        assert await machines.update_copies(world.services) == []
        copy = (await world.local.get("/jobs/j@host")).data
        if "schedule" in change:
            await decide_next_slot(world, copy["id"])
    await machines.update_copies(world.services)
    assert (await world.local.get("/jobs/j@host")).data["version"] == copy["version"]
    assert copy["next_run"] is None


@pytest.mark.parametrize(
    ("way", "run_on", "change", "warning"),
    [
        ("next", "", {"run_on": "each"}, "repeats the run of"),
        ("next", "each", {"run_on": ""}, "repeats the run of"),
        ("previous", "", {"run_on": "each"}, "loses the run that had stayed"),
        ("previous", "each", {"run_on": ""}, "loses the run that had stayed"),
        ("previous", "", {"schedule": "0 9 13 * *"}, "loses the run that had stayed"),
    ],
)
async def test_an_edit_that_forgets_where_a_run_stayed_warns(world, way, run_on, change, warning):
    await world.store.heartbeat(making.node(lease=2**60, format=99, labels=("host=host",)))
    await world.job(name="j", action=ACTION, schedule="0 9 3 * *", on_day_off=way, run_on=run_on)
    await machines.update_copies(world.services)
    world.clock.us += 10 * HOUR_US
    if way == "next":
        await decide_next_slot(world, 2 if run_on else 1, world.clock.us + 20 * DAY_US)
    await world.local.patch("/jobs/j", {"exclude": ["2026-02-03"]})
    await machines.update_copies(world.services)
    assert warning not in (await world.local.patch("/jobs/j", {"week_start": "sunday"})).text
    assert warning in (await world.local.patch("/jobs/j", change)).text


async def test_a_late_holiday_that_reverses_a_pipeline_names_the_remedy(world):
    await world.job(name="calc", schedule="0 9 3 * *", on_day_off="previous")
    await world.job(
        name="pay", schedule="0 15 3 * *", on_day_off="previous", needs={"jobs": ["calc"]}
    )
    world.clock.us += 10 * HOUR_US
    for name in ("calc", "pay"):
        said = (await world.local.patch(f"/jobs/{name}", {"exclude": ["2026-02-03"]})).text
    assert "run-instead 1 --slot 2026-02-03T09:00:00Z" in said
    assert "at or after that time" not in said
