"""Planning a hold in the dashboard and the API, and the warnings of holds and releases."""

import pytest

from everbell.usecases import holds

PLAN = {"from": "3h", "until": "2h", "then": "once", "reason": "new disk"}


async def plans(world):
    return (await world.local.get("/holds?planned=true")).data


@pytest.mark.parametrize("selected", ["1", "1,2"])
async def test_the_form_plans_a_hold_of_each_job(world, admin, selected):
    await world.job(name="a")
    await world.job(name="b")
    await admin.open(f"holds/new?job={selected}")
    await admin.press("Hold", **PLAN)
    assert ",".join(str(plan["target_id"]) for plan in await plans(world)) == selected
    assert (await world.local.get("/holds")).data == []
    for path in ("", "jobs/1"):
        assert "Hold planned" in (await admin.open(path)).text


async def test_a_plan_needs_an_end(world, admin):
    await admin.open("holds/new")
    assert (await admin.press("Hold", **{"from": "3h"})).invalid == ["until"]
    assert (await world.local.post("/holds", {"scope": "all", "from": "3h"})).status == 422
    assert await world.store.list_holds() == []


async def test_a_plan_is_cancelled_and_audited(world, admin):
    await world.local.post("/holds", {"scope": "all", **PLAN})
    assert (await world.local.get("/holds/1")).data["hold"]["starts_at"]
    await admin.open("holds/1/cancel")
    await admin.press("Cancel the hold")
    assert await plans(world) == []
    page = await admin.open("audit")
    assert "planned a hold of everything" in page.text
    assert "cancelled the planned hold of everything" in page.text


@pytest.fixture
async def warning(world, monkeypatch):
    """Hold a job whose release gives this warning."""

    async def warnings(*_):
        return ["the job misses a run"]

    monkeypatch.setattr(holds, "release_warnings", warnings)
    await world.job()
    await world.local.post("/jobs/1/hold")
    return "the job misses a run"


@pytest.mark.parametrize("path", ["holds/1/release", "selected/release?job=1"])
async def test_the_dashboard_shows_the_warnings_of_a_release(admin, warning, path):
    await admin.open(path)
    assert warning in (await admin.post(missed="skip")).text


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/holds", {"scope": "all"}),
        ("/holds", {"scope": "project", "target": "default", "from": "1h"}),
        ("/jobs/1/hold", {}),
        ("/batch/changes", {"action": "hold", "jobs": [1, 2, 3]}),
    ],
)
async def test_a_hold_with_an_end_names_only_the_rare_runs_that_it_stops(world, path, body):
    await world.job(name="bill", schedule="7 3 * * *")
    await world.job(name="often", schedule="7 3,15 * * *")
    await world.job(name="watched", schedule="7 3 * * *", action={"kind": "external"})

    text = (await world.local.post(path, {**body, "until": "48h"})).text

    assert "`bill` (2 runs from" in text
    assert "--then each" in text
    assert "`often`" not in text
    assert ("grace ends during the hold: `watched` (" in text) == (path != "/jobs/1/hold")


@pytest.mark.parametrize("selected", ["1", "1,2"])
@pytest.mark.parametrize("start", ["", "1h"])
async def test_the_form_names_the_runs_that_it_skips(world, admin, selected, start):
    await world.job(name="bill", schedule="7 3 * * *")
    await world.job(name="often")
    await admin.open(f"holds/new?job={selected}")

    page = await admin.press("Hold", **PLAN | {"from": start, "ends": "until", "until": "72h"})

    assert "bill (2 runs from" in page.text
