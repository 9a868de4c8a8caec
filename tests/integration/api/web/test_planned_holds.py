"""Planning a hold in the dashboard and the API, and the warnings of holds.

A hold stops new runs; a planned hold starts later. `from` counts from now (02:40 UTC), and `until`
from the hold's start. `then` says which missed runs start at the end: by default none, with `once`
the latest. Warnings name only rare jobs: those that run at most once a day. Job ids count from 1.
"""

import pytest

PLAN = {"from": "3h", "until": "2h", "then": "once", "reason": "new disk"}


async def planned_holds(world):
    return (await world.local.get("/holds?planned=true")).data


@pytest.mark.parametrize(("selected", "job_ids"), [("1", [1]), ("1,2", [1, 2])])
async def test_the_form_plans_a_hold_of_each_job(world, admin, selected, job_ids):
    await world.job(name="a")
    await world.job(name="b")
    await admin.open(f"holds/new?job={selected}")

    await admin.press("Hold", **PLAN)

    target_ids = [hold["target_id"] for hold in await planned_holds(world)]
    assert target_ids == job_ids
    active_holds = (await world.local.get("/holds")).data
    assert active_holds == []
    assert "Hold planned" in (await admin.open()).text
    assert "Hold planned" in (await admin.open("jobs/1")).text


async def test_a_plan_needs_an_end(world, admin):
    await admin.open("holds/new")

    form = await admin.press("Hold", **{"from": "3h"})
    response = await world.local.post("/holds", {"scope": "all", "from": "3h"})

    assert form.invalid == ["until"]
    assert response.status == 422
    assert await world.store.list_holds() == []


async def test_a_plan_is_cancelled_and_audited(world, admin):
    await world.local.post("/holds", {"scope": "all", **PLAN})
    planned = (await world.local.get("/holds/1")).data["hold"]
    assert planned["starts_at"]

    await admin.open("holds/1/cancel")
    await admin.press("Cancel the hold")

    assert await planned_holds(world) == []
    audit = await admin.open("audit")
    assert "planned a hold of everything" in audit.text
    assert "cancelled the planned hold of everything" in audit.text


@pytest.fixture
async def three_jobs(world):
    """`bill` runs daily, `often` twice a day, and `watched` expects a daily ping from outside."""
    await world.job(name="bill", schedule="7 3 * * *")
    await world.job(name="often", schedule="7 3,15 * * *")
    await world.job(name="watched", schedule="7 3 * * *", action={"kind": "external"})


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/holds", {"scope": "all"}),
        ("/holds", {"scope": "project", "target": "default", "from": "1h"}),
        ("/batch/changes", {"action": "hold", "jobs": [1, 2, 3]}),
    ],
    ids=["global", "planned for the project", "a batch of jobs"],
)
async def test_a_hold_of_two_days_warns_only_about_rare_jobs(world, three_jobs, path, body):
    response = await world.local.post(path, {**body, "until": "48h", "then": "skip"})

    assert "`bill` (2 runs from" in response.text
    assert "`often`" not in response.text
    assert "grace ends during the hold: `watched` (" in response.text


@pytest.mark.parametrize(
    ("policy", "is_warned"), [("latest", False), ("all", False), ("skip", True)]
)
async def test_a_default_hold_warns_only_if_a_job_loses_work(world, policy, is_warned):
    await world.job(name="bill", schedule="7 3 * * *", misfire={"policy": policy})

    response = await world.local.post("/jobs/1/hold", {"until": "48h"})

    assert ("`bill` (2 runs from" in response.text) == is_warned
    assert ("will skip" in response.text) == is_warned


async def test_a_hold_of_one_job_warns_only_about_that_job(world, three_jobs):
    response = await world.local.post("/jobs/1/hold", {"until": "48h", "then": "skip"})

    assert "`bill` (2 runs from" in response.text
    assert "without `--then skip`" in response.text
    assert "`often`" not in response.text
    assert "grace ends during the hold: `watched` (" not in response.text


@pytest.mark.parametrize("selected", ["1", "1,2"], ids=["one job", "two jobs"])
@pytest.mark.parametrize("start", ["", "1h"], ids=["now", "planned"])
async def test_the_form_names_the_runs_that_it_skips(world, admin, selected, start):
    await world.job(name="bill", schedule="7 3 * * *")
    await world.job(name="often")
    await admin.open(f"holds/new?job={selected}")
    three_days = {"from": start, "ends": "until", "until": "72h"}

    page = await admin.press("Hold", **three_days, then="once", reason="new disk")

    # The hold covers three daily runs. `once` runs the latest of them, so two are skipped.
    assert "bill (2 runs from" in page.text


async def test_only_an_administrator_cancels_a_planned_global_hold(world):
    await world.local.post("/holds", {"scope": "all", **PLAN})
    writer = await world.client(scopes=["read", "write"])

    response = await writer.post("/holds/1/release", {})

    assert response.status == 403
    assert len(await planned_holds(world)) == 1


async def test_cancelling_a_plan_leaves_the_other_plans(world, admin):
    for name in "abc":
        await world.job(name=name)
        await world.local.post("/holds", {"scope": "job", "target": name, **PLAN})
    await admin.open("holds/2/cancel")

    await admin.press("Cancel the hold")

    assert {hold["target_id"] for hold in await planned_holds(world)} == {1, 3}


async def test_the_form_shows_quiet_windows_and_the_runs_of_its_time_without_holding(world, admin):
    await world.job(name="backup", schedule="0 6 * * *")
    await world.job(name="report", schedule="0 9 * * *")
    await admin.open("holds/new")

    form = await admin.press("Check the time", **PLAN)

    assert "backup due at 06:00" in form.text
    assert "report due" not in form.text
    assert "06:01 to 09:00 (2 h 59 min)" in form.text
    assert await planned_holds(world) == []
