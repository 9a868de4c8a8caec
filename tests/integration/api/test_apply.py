"""POST /apply makes the stored jobs match a file of jobs, and returns a *plan* of its steps.

With `plan=True`, it only returns the plan. The file's `owner` marks its jobs, and the owner's jobs
that the file omits are removed (*pruned*). The clock starts at 2026-02-02 02:40 UTC.
"""

import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.shapes.job_forms import JobIn
from everbell.usecases.files.exports import without_defaults
from everbell.usecases.jobs import jobs
from support.contracts.making import claim, decision

HOOK = {"kind": "http", "url": "http://example.com/hook"}
DAILY = {"name": "daily", "schedule": "0 2 * * *", "action": HOOK}
HOURLY = {"name": "hourly", "schedule": "0 * * * *", "action": HOOK}
HOUR = 3_600_000_000


async def apply(world, *jobs, status=200, **more):
    """Apply the jobs and check the status. Return the plan, or the problem of a refusal."""
    got = await world.local.post("/apply", {"jobs": list(jobs), **more})
    assert got.status == status, got.text
    return got.data if status == 200 else got.json()


async def stored(world):
    """Return the stored jobs by name."""
    return {job["name"]: job for job in (await world.local.get("/jobs")).data}


def counts(plan):
    """Return the plan's counts of jobs, without those that are 0."""
    names = ("added", "changed", "removed", "unchanged")
    return {name: plan[name] for name in names if plan[name] != 0}


async def test_a_plan_stores_nothing(world):
    plan = await apply(world, DAILY, HOURLY, owner="shop", plan=True)

    assert plan["applied"] is False
    assert counts(plan) == {"added": 2}
    assert await stored(world) == {}
    assert (await world.local.get("/projects")).data == []


async def test_a_file_adds_its_jobs_once(world):
    first = await apply(world, DAILY, HOURLY, owner="shop")
    after_first = await stored(world)
    second = await apply(world, DAILY, HOURLY, owner="shop")

    assert first["applied"] is True
    assert counts(first) == {"added": 2}
    assert {job["owner"] for job in after_first.values()} == {"shop"}
    assert counts(second) == {"unchanged": 2}
    assert second["steps"] == []
    assert await stored(world) == after_first


async def test_only_new_jobs_get_the_uuids_of_an_import(world):
    uuid = "5f0c0e0a-1111-4222-8333-444455556666"
    await apply(world, DAILY, HOURLY, uuids={"daily": uuid})
    assert (await world.local.get(f"/jobs/{uuid}")).data["name"] == "daily"

    # An existing job keeps its uuid, but an invalid one is still refused.
    await apply(world, DAILY, uuids={"daily": "6f0c0e0a-1111-4222-8333-444466666666"})
    assert (await stored(world))["daily"]["uuid"] == uuid
    await apply(world, DAILY, uuids={"daily": "1"}, status=422)


DAILY_AT_FIVE = {
    **DAILY,
    "schedule": "0 5 * * *",
    "timeout": 60,
    "tags": ["a"],
    "action": {**HOOK, "method": "GET"},
}


@pytest.fixture
async def plan_of_edit(world):
    """The two-day plan for DAILY_AT_FIVE. It is 04:40 on February 3, and DAILY ran at 02:00."""
    await apply(world, DAILY, owner="shop")
    world.clock.us += 26 * HOUR
    job = await world.store.get_job((await stored(world))["daily"]["id"])
    ran_us = job.next_slot_us
    ran = decision(job, claims=(claim(ran_us),), next_us=ran_us + 24 * HOUR)
    await world.store.decide("n1", [ran], ran_us)
    return await apply(world, DAILY_AT_FIVE, owner="shop", plan=True, days=2)


async def test_a_plan_has_each_changed_field_before_and_after(plan_of_edit):
    [step] = plan_of_edit["steps"]
    changes = {change["field"]: (change["before"], change["after"]) for change in step["fields"]}

    assert step["what"] == "change"
    assert step["project"] == "default"
    assert step["job"] == "daily"
    assert changes == {
        "action.method": ("POST", "GET"),
        "schedule": ("0 2 * * *", "0 5 * * *"),
        "timeout": (None, 60.0),
        "tags": ([], ["a"]),
    }


async def test_a_plan_shows_how_the_run_times_move(plan_of_edit):
    [step] = plan_of_edit["steps"]
    moves = step["moves"]

    assert moves["gone"] == ["2026-02-04T02:00:00Z", "2026-02-05T02:00:00Z"]
    assert moves["new"] == ["2026-02-04T05:00:00Z"], "the job has run today at 02:00"
    assert moves["kept_count"] == 0
    assert moves["whole"] is True, "both days were compared"

    # The two days have two old slots, and one new slot.
    assert plan_of_edit["load_before"]["per_hour"] == 2 * plan_of_edit["load_after"]["per_hour"] > 0


async def test_a_planned_change_is_applied_once(world, plan_of_edit):
    first = await apply(world, DAILY_AT_FIVE, owner="shop")
    job = (await stored(world))["daily"]
    second = await apply(world, DAILY_AT_FIVE, owner="shop")

    assert counts(first) == {"changed": 1}
    assert job["schedule"] == "0 5 * * *"
    assert job["next_run"] == "2026-02-04T05:00:00Z"
    assert counts(second) == {"unchanged": 1}


async def test_only_what_the_owner_has_is_removed(world):
    await world.job(name="by hand")
    await apply(world, {**DAILY, "name": "theirs"}, owner="other")
    await apply(world, DAILY, HOURLY, owner="shop")

    # The plan for a file without `hourly` shows the runs that go, for a week by default.
    plan = await apply(world, DAILY, owner="shop", plan=True)
    [step] = plan["steps"]
    assert step["what"] == "remove"
    assert step["job"] == "hourly"
    assert step["moves"]["gone_count"] == 7 * 24
    assert plan["load_after"]["per_hour"] == plan["load_before"]["per_hour"] - 1

    # The job is removed unless pruning is off.
    assert counts(await apply(world, DAILY, owner="shop", prune=False)) == {"unchanged": 1}
    await apply(world, DAILY, owner="shop")
    assert set(await stored(world)) == {"by hand", "theirs", "daily"}

    # An empty file removes the owner's last job.
    await apply(world, owner="shop")
    assert set(await stored(world)) == {"by hand", "theirs"}


async def test_without_an_owner_nothing_is_marked_and_nothing_removed(world):
    await apply(world, DAILY, HOURLY)

    await apply(world, DAILY)

    owners = {name: job["owner"] for name, job in (await stored(world)).items()}
    assert owners == {"daily": "", "hourly": ""}
    problem = await apply(world, DAILY, prune=True, status=422)
    assert problem["errors"][0]["pointer"] == "/prune"


async def test_a_job_of_another_owner_is_changed_only_when_taken_over(world):
    await apply(world, DAILY, owner="shop")
    edited = {**DAILY, "schedule": "0 3 * * *"}

    for owner in ("", "other"):
        problem = await apply(world, HOURLY, edited, owner=owner, status=409)
        assert "belongs to 'shop'" in problem["detail"]
        assert problem["errors"][0]["pointer"] == "/jobs/1/name"
    assert set(await stored(world)) == {"daily"}

    # The same definition changes nothing, so it is accepted even without an owner.
    assert counts(await apply(world, DAILY)) == {"unchanged": 1}

    taken_over = await apply(world, edited, owner="other", take_over=True)
    assert counts(taken_over) == {"changed": 1}
    assert (await stored(world))["daily"]["owner"] == "other"


async def test_a_job_made_by_hand_is_adopted_and_the_plan_says_so(world):
    await world.job(**DAILY)

    [step] = (await apply(world, DAILY, owner="shop"))["steps"]

    assert step["fields"] == [{"field": "owner", "before": "", "after": "shop"}]
    assert step["moves"] is None


async def test_what_people_set_stays_until_the_file_names_it(world):
    await apply(world, DAILY, owner="shop")
    job = (await stored(world))["daily"]
    await world.local.post(f"/jobs/{job['id']}/disable")
    await world.local.patch(f"/jobs/{job['id']}", {"override": "0 7 * * *"})

    assert counts(await apply(world, DAILY, owner="shop")) == {"unchanged": 1}

    plan = await apply(world, {**DAILY, "enabled": True, "override": None}, owner="shop")
    changed_fields = [change["field"] for change in plan["steps"][0]["fields"]]
    assert changed_fields == ["override", "enabled"]
    job = (await stored(world))["daily"]
    assert job["enabled"] is True
    assert job["override"] is None


async def test_a_changed_one_shot_is_not_changed_again(world):
    once = {**DAILY, "repeat": False}
    await apply(world, once, owner="shop")
    moved = {**once, "schedule": "0 4 * * *"}

    assert counts(await apply(world, moved, owner="shop")) == {"changed": 1}
    assert counts(await apply(world, moved, owner="shop")) == {"unchanged": 1}


async def test_a_file_with_an_invalid_job_stores_nothing(world):
    await apply(world, DAILY, owner="shop")
    bad_minute = {**DAILY, "schedule": "61 * * * *"}
    bad_name = {**HOURLY, "name": " x"}
    no_action = {"name": "y"}

    problem = await apply(world, HOURLY, bad_minute, owner="shop", status=422)
    await apply(world, bad_name, bad_minute, no_action, owner="shop", status=422)

    assert problem["code"] == "invalid_schedule"
    assert problem["position"] == 0  # in the schedule
    assert problem["errors"][0]["pointer"] == "/jobs/1/schedule"
    assert set(await stored(world)) == {"daily"}
    assert (await stored(world))["daily"]["version"] == 1


@pytest.mark.parametrize(
    ("body", "status", "pointer"),
    [
        ({"jobs": [{**DAILY, "owner": "me"}]}, 422, "/jobs/0/owner"),
        ({"jobs": [DAILY, DAILY]}, 422, "/jobs/1/name"),
        ({"jobs": [3]}, 422, "/jobs/0"),
        ({"jobs": [{**DAILY, "shedule": "x"}]}, 422, "/jobs/0/shedule"),
        ({"jobs": [DAILY], "days": 0}, 422, "/days"),
        ({"jobs": [DAILY], "owner": " x"}, 422, "/jobs/0/owner"),
        ({"jobs": [{**DAILY, "project": "none"}]}, 404, "/jobs/0/project"),
        ({"job": []}, 422, "/job"),
    ],
)
async def test_a_refusal_names_the_field(world, body, status, pointer):
    refused = await world.local.post("/apply", body)

    assert refused.status == status, refused.text
    pointers = [error["pointer"] for error in refused.json()["errors"]]
    assert pointer in pointers
    assert await stored(world) == {}


async def test_a_file_with_too_many_jobs_stores_nothing(world):
    await apply(world, *[DAILY] * 21, status=413)  # api.max_batch is 20 here

    assert await stored(world) == {}


async def test_a_file_covers_all_projects_unless_it_names_one(world):
    for name in ("one", "two"):
        await world.local.post("/projects", {"name": name})
    in_one = {**DAILY, "project": "one"}
    in_two = {**DAILY, "project": "two"}
    assert counts(await apply(world, in_one, in_two, owner="shop")) == {"added": 2}
    assert counts(await apply(world, in_one, in_two, owner="shop")) == {"unchanged": 2}

    # A file for project one neither removes nor accepts the job of project two.
    assert counts(await apply(world, DAILY, owner="shop", project="one")) == {"unchanged": 1}
    problem = await apply(world, in_two, owner="shop", project="one", status=422)
    assert problem["errors"][0]["pointer"] == "/jobs/0/project"

    # A file for all projects removes it.
    assert counts(await apply(world, in_one, owner="shop")) == {"removed": 1, "unchanged": 1}


async def test_a_key_bound_to_a_project_sees_and_removes_nothing_elsewhere(world):
    for name in ("mine", "yours"):
        await world.local.post("/projects", {"name": name})
    await apply(world, {**DAILY, "project": "yours"}, owner="shop")
    client = await world.client(project="mine", scopes=["read", "write"])

    filled = (await client.post("/apply", {"jobs": [HOURLY], "owner": "shop"})).data
    emptied = (await client.post("/apply", {"jobs": [], "owner": "shop"})).data

    assert counts(filled) == {"added": 1}
    assert filled["steps"][0]["project"] == "mine"
    assert counts(emptied) == {"removed": 1}
    assert set(await stored(world)) == {"daily"}


async def test_an_interrupted_apply_is_reported_and_completed_by_the_next_one(world, monkeypatch):
    await apply(world, DAILY, owner="shop")
    edited = {**DAILY, "timeout": 5}

    async def broken(*args, **options):
        raise StoreUnavailable("the disk is full", hint="make room")

    # Adding `hourly` works, but changing `daily` fails.
    with monkeypatch.context() as patched:
        patched.setattr(jobs, "change", broken)
        problem = await apply(world, HOURLY, edited, owner="shop", status=409)
    repeated = await apply(world, HOURLY, edited, owner="shop")

    assert "only 1 of 2 changes were applied: the disk is full" in problem["detail"]
    assert "apply the file again" in problem["hint"]
    assert counts(repeated) == {"changed": 1, "unchanged": 1}


async def test_applying_an_export_of_the_stored_jobs_changes_nothing(world):
    rich = {
        "name": "rich", "schedule": "0 2 * * 1-5", "override": "0 3 * * *",
        "timezone": "Asia/Tokyo",
        "start_at": "2026-01-01T00:00:00Z", "end_at": "2027-01-01T00:00:00.5Z", "jitter": 5,
        "exclude": ["--12-25"], "dst": {"gap": "skip"}, "misfire": {"policy": "all", "window": 9},
        "retry": {"max": 2, "delay": 3}, "timeout": 1.5, "overlap": "queue", "max_running": 2,
        "on_failure": {"park_after": 3}, "data": {"a": [None, {"b": 1}]}, "tags": ["x"],
        "description": "d", "enabled": False, "week_start": "sunday", "delivery": "at_most_once",
        "action": {"kind": "command", "argv": ["true", "-x"], "env": {"A": "1"}},
    }  # fmt: skip
    script = {"name": "s", "action": {"kind": "script", "text": "echo", "args": ["1"]}}
    outside = {"name": "outside", "overlap": "skip", "action": {"kind": "external"}}
    every = {**HOURLY, "repeat": False, "schedule": "@every 5m"}
    await apply(world, rich, script, DAILY, every, outside)
    exported = [without_defaults(job, JobIn) for job in (await stored(world)).values()]

    plan = await apply(world, *exported)

    assert plan["steps"] == []
    assert plan["unchanged"] == 5


def linked(name, *followers, **fields):
    """Return a job after which the followers run."""
    return {"name": name, "action": HOOK, "then": [{"job": job} for job in followers], **fields}


async def test_a_file_can_reverse_a_chain(world):
    await apply(world, linked("a", "b"), linked("b", "c"), linked("c"))
    backwards = (linked("c", "b"), linked("b", "a"), linked("a"))

    assert counts(await apply(world, *backwards)) == {"changed": 3}
    assert counts(await apply(world, *backwards)) == {"unchanged": 3}


async def test_a_cycle_through_a_renamed_job_stores_nothing(world):
    await apply(world, linked("a", "b"), linked("b"))

    await apply(world, DAILY, linked("c", "a", renamed_from="b"), status=422)

    assert set(await stored(world)) == {"a", "b"}


async def test_a_change_that_no_agent_can_run_stores_nothing(world):
    await apply(world, DAILY)
    assert (await world.local.post("/agents", {"name": "edge"})).status == 201

    await apply(world, HOURLY, DAILY | {"run_on": "host=edge"}, status=422)

    assert set(await stored(world)) == {"daily"}


async def test_a_plan_names_a_changed_job_that_loses_its_follower(world):
    await apply(world, linked("a", "b"), linked("b"), owner="shop")
    without_b = {"jobs": [linked("a", "b", description="new")], "owner": "shop", "plan": True}

    assert "`a` still refers to it" in (await world.local.post("/apply", without_b)).text


async def test_a_job_can_name_the_project_of_its_file_by_id(world):
    project = (await world.local.post("/projects", {"name": "shop"})).data

    await apply(world, DAILY | {"project": str(project["id"])}, project="shop", status=200)


@pytest.mark.parametrize(("prune", "names"), [(True, {"third"}), (False, {"first", "third"})])
async def test_a_file_renames_a_follower_and_omits_its_predecessor(world, prune, names):
    await apply(world, linked("first", "second"), linked("second"), owner="shop")

    await apply(world, linked("third", renamed_from="second"), owner="shop", prune=prune)

    assert set(await stored(world)) == names


async def test_a_file_renames_followers_with_the_same_name_in_two_projects(world):
    for project in ("one", "two"):
        await world.local.post("/projects", {"name": project})
        await apply(world, linked("first", "second"), linked("second"), project=project)

    await apply(
        world,
        linked("mail", renamed_from="second", project="one"),
        linked("upload", renamed_from="second", project="two"),
        linked("first", "mail", description="new", project="one"),
        linked("first", "upload", description="new", project="two"),
    )

    listed = (await world.local.get("/jobs")).data
    changed = [job for job in listed if job["description"] == "new"]
    followers = {job["project"]: job["then"][0]["job"] for job in changed}
    assert followers == {"one": "mail", "two": "upload"}


def edit_before_the_first_change(world, monkeypatch, name, **fields):
    """Let another user edit a job between the plan of an apply and its first change."""
    change = jobs.change

    async def edit_first(*args, **options):
        monkeypatch.setattr(jobs, "change", change)
        assert (await world.local.patch(f"/jobs/{name}", fields)).status == 200
        return await change(*args, **options)

    monkeypatch.setattr(jobs, "change", edit_first)


async def test_another_edit_during_an_apply_stays_and_is_reported(world, monkeypatch):
    await apply(world, DAILY)
    edit_before_the_first_change(world, monkeypatch, "daily", timeout=9)

    await apply(world, DAILY | {"timeout": 5}, status=412)

    assert (await stored(world))["daily"]["timeout"] == 9


async def test_a_rename_does_not_hide_another_edit_of_its_predecessor(world, monkeypatch):
    await apply(world, linked("first", "second"), linked("second"))
    renamed = linked("third", renamed_from="second")
    edit_before_the_first_change(world, monkeypatch, "first", timeout=9)

    await apply(world, renamed, linked("first", "third") | {"timeout": 5}, status=409)

    assert (await stored(world))["first"]["timeout"] == 9


async def test_the_plan_of_a_part_refuses_what_storing_it_would_refuse(world):
    assert (await world.local.post("/agents", {"name": "edge"})).status == 201

    problem = await apply(
        world, DAILY | {"run_on": "host=edge"}, plan=True, is_part=True, status=422
    )

    assert "agent" in str(problem)


async def test_a_failed_change_among_many_is_counted_exactly(world, monkeypatch):
    many = [DAILY | {"name": f"job{number}"} for number in range(5)]
    await apply(world, *many)
    edit_before_the_first_change(world, monkeypatch, "job0", timeout=9)

    problem = await apply(world, *(job | {"timeout": 5} for job in many), status=409)

    timeouts = [job["timeout"] for job in (await stored(world)).values()]
    audited = [entry["what"] for entry in (await world.local.get("/audit")).data]
    assert "only 4 of 5 changes were applied" in problem["detail"]
    assert timeouts == [9, 5, 5, 5, 5]
    assert audited.count("job.change") == 5
