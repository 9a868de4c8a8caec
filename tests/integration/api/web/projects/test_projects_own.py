"""What the team of one project can do, and can't learn, in the API and the dashboard."""

import pytest
from msgspec.structs import replace

from everbell.ports.store import Page


@pytest.fixture
async def projects(world):
    for name in ("mine", "yours"):
        await world.local.post("/projects", {"name": name})


@pytest.mark.usefixtures("projects")
@pytest.mark.parametrize("interface", ["api", "dashboard"])
async def test_finished_jobs_are_deleted_together(world, with_key, monkeypatch, interface):
    monkeypatch.setattr("everbell.usecases.jobs.finished.PAGE", Page(limit=3))
    for name, project in (*((name, "mine") for name in ("follower", *"abc")), ("theirs", "yours")):
        made = await world.job(name=name, project=project, repeat=False)
        job = await world.store.get_job(made["id"])
        await world.store.change_job(replace(job, next_slot_us=None), 1, world.clock.us)
    await world.job(name="later", project="mine", repeat=False, then=[{"job": "follower"}])
    rights = {"project": "mine", "scopes": ["read", "write"]}
    if interface == "api":
        client = await world.client(**rights)
        assert (await client.delete("/finished-jobs?search=")).status == 400
        first = (await client.delete("/finished-jobs")).data
        assert first["kept"] == ["job 1 stays: job 6 starts or needs it"]
        rest = (await client.delete(f"/finished-jobs?cursor={first['next']}")).data
        assert rest == {"deleted": 1, "kept": [], "next": None}
    else:
        person = await with_key(**rights)
        assert "Delete all 4" in (await person.open("jobs?show=finished")).text
        assert "This deletes a, b, c, follower," in (await person.open("finished/delete")).text
        monkeypatch.setattr("everbell.usecases.jobs.job_pages.FINISHED_COUNTED", 2)
        cut = (await world.local.get("/jobs?finished=true&limit=1")).json()
        assert cut["page"]["total"] == 2
        assert len(cut["notes"]) == 1
        await person.press("Delete")
        assert "3 jobs deleted, 1 kept" in (await person.press("Continue")).text
    left = (await world.local.get("/jobs")).data
    assert [job["name"] for job in left] == ["follower", "theirs", "later"]


@pytest.mark.usefixtures("projects")
async def test_an_administrator_replaces_the_signing_secret(world, with_key):
    async def secret(project):
        return (await world.local.get(f"/projects/{project}/signing-secret")).data

    old, theirs = await secret("mine"), await secret("yours")
    person = await with_key(project="mine", scopes=["admin"])
    await person.open("projects/mine/rotate")
    page, new = await person.press("Replace"), await secret("mine")
    assert old["webhook_secret"] != new["webhook_secret"] in page.text
    assert new["old_until"] == "2026-02-03T02:40:00Z"
    assert await secret("yours") == theirs
    writer = await with_key(project="mine", scopes=["read", "write"])
    assert "whsec_" not in (await writer.open("projects/mine/secret")).text
    world.clock.us += 86_400_000_000
    assert await secret("mine") == new | {"old_until": None}


@pytest.mark.usefixtures("projects")
async def test_the_name_of_another_projects_deleted_job_stays_unknown(world, with_key):
    person = await with_key(project="mine", scopes=["admin"])
    for name, status in (("mine", 200), ("yours", 422)):
        await world.job(name=name, project=name)
        await world.local.delete(f"/jobs/{name}")
        assert (await person.open(f"audit?kind=job&target={name}")).status == status


@pytest.mark.usefixtures("projects")
async def test_a_project_beyond_a_menus_length_can_be_typed(world, admin, monkeypatch):
    for module in ("jobs.jobs", "shared.lists"):
        monkeypatch.setattr(f"everbell.web.{module}.PROJECTS", 1)
    await admin.open("jobs/new?project=yours")
    await admin.press("Create job", name="a", kind="http", url="http://example.com/", when="none")
    assert (await world.local.get("/jobs/a")).data["project"] == "yours"
    forms = (await admin.open("jobs?project=yours")).forms
    assert any(["project", "yours"] in form["fields"] for form in forms)
