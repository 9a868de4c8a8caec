"""Planning a hold in the dashboard and the API, and the warnings of a release."""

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
