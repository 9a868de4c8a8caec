"""A form acts in the chosen project, and a cached page of one project is not shown to another."""

import pytest
from msgspec.structs import replace

from everbell.usecases.recent import Recent

READ = ["read"]


@pytest.fixture(autouse=True)
async def ids(world):
    """The id of each project, by its name."""
    world.services.checks["notify"] = lambda _: None
    names = ("default", "mine", "yours")
    return {
        name: (await world.local.post("/projects", {"name": name})).data["id"] for name in names
    }


@pytest.fixture
def _lasting_results(monkeypatch):
    """Keep cached results fresh. On the test's clock they cost no time, and would end at once."""
    refresh = Recent._refresh

    async def refresh_for_good(self, entry, *more):
        await refresh(self, entry, *more)
        entry.fresh_until_s = float("inf")

    monkeypatch.setattr(Recent, "_refresh", refresh_for_good)


@pytest.fixture
async def readers(with_key, _lasting_results):
    """A reader of `yours`, and one of `mine`."""
    return [await with_key(name=name, project=name, scopes=READ) for name in ("yours", "mine")]


async def texts_of(world, readers, path, **more):
    """Return the page as each reader sees it. The first of them fills the caches."""
    world.services.recent.expire()
    return [(await reader.open(path, **more)).text for reader in readers]


async def projects_of_jobs(world):
    return [job["project"] for job in (await world.local.get("/jobs")).data]


async def test_the_banner_of_a_hold_stays_in_its_project(world, readers):
    hold = {"scope": "project", "target": "yours", "reason": "takeover"}
    assert (await world.local.post("/holds", hold)).status == 201

    yours, mine = await texts_of(world, readers, "jobs")

    assert "takeover" in yours
    assert "takeover" not in mine


async def test_a_shared_refresh_stays_in_its_project(world, readers):
    await world.job(name="payroll", project="yours")

    yours, mine = await texts_of(world, readers, "jobs", headers={"x-everbell-refresh": "shared"})

    assert "payroll" in yours
    assert "payroll" not in mine


async def test_a_failing_alert_stays_in_its_project(world, readers, monkeypatch):
    for project in ("yours", "mine"):
        await world.job(project=project)
    action = {"kind": "notify", "to": ["http://127.0.0.1/hook"]}
    await world.job(name="pager", project="yours", schedule=None, action=action)
    await world.job(name="unused", project="mine", schedule=None, action=action)
    await world.local.post("/jobs/pager/runs")
    list_runs = type(world.store).list_runs

    async def list_as_failed(*given, **more):
        runs = await list_runs(*given, **more)
        return [replace(run, state="failed", error="no route") for run in runs]

    monkeypatch.setattr(type(world.store), "list_runs", list_as_failed)

    yours, mine = await texts_of(world, readers, "")

    assert "The alert pager" in yours
    assert "pager" not in mine


async def test_the_check_of_a_range_stays_in_its_project(world, readers):
    await world.job(name="payroll", project="yours", schedule="* * * * *")
    await world.job(name="cleanup", project="yours", schedule="* * * * *")
    await world.job(name="sync", project="mine", schedule="* * * * *")

    yours, mine = await texts_of(world, readers, "account?from=2026-02-02T02:00:00Z")

    assert "2 jobs" in yours
    assert "2 jobs" not in mine


async def test_deleting_a_limit_spares_its_namesake(world, admin, ids):
    for project in ("default", "mine"):
        await admin.open("limits/set")
        await admin.press("Save", name="db", most="2", project=str(ids[project]))
    await admin.open(f"limits/delete?name=db&project={ids['mine']}")

    await admin.press("Delete")

    limits = (await world.local.get("/limits")).data
    assert [limit["project_id"] for limit in limits] == [ids["default"]]


async def test_the_alert_of_a_new_job_is_in_its_project(world, admin, ids):
    await admin.open("jobs/new")

    await admin.press(
        "Create job",
        name="sync",
        kind="command",
        argv="true",
        mail="ops@example.com",
        project=str(ids["mine"]),
    )

    assert await projects_of_jobs(world) == ["mine", "mine"]


async def test_a_new_key_is_limited_to_the_chosen_project(world, admin, ids):
    await admin.open("credentials/new")

    await admin.press("Create", name="ci", scopes=READ, project=str(ids["mine"]))

    keys = (await world.local.get("/credentials")).data
    assert [key["project_id"] for key in keys if key["name"] == "ci"] == [ids["mine"]]


async def test_a_crontab_is_imported_into_the_chosen_project(world, admin, ids):
    await admin.open("jobs/crontab")
    typed = {"name": "web1", "text": "@hourly /bin/poll\n", "project": str(ids["mine"])}
    await admin.press("Show the jobs", **typed)

    await admin.press("Create 1 job")

    assert set(await projects_of_jobs(world)) == {"mine"}  # the job, and the alert for its mail
