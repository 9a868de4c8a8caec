"""The next runs of all jobs, Cancel on a job's page, and time zones in the list of jobs."""

from msgspec.structs import replace

from everbell.usecases.schedule import outlook


async def start(world, job):
    world.clock.us += 1_000_000
    run_id = (await world.local.post(f"/jobs/{job['id']}/runs")).data["id"]
    [run] = await world.store.take_queued("node-1", world.clock.us, 10)
    await world.store.mark_running([(run, world.clock.us)])
    return run_id


async def test_a_key_of_one_project_sees_only_its_next_runs(world, admin, with_key):
    await world.local.post("/projects", {"name": "shop"})
    await world.job(name="invoices", project="shop", schedule="0 2 * * *")
    other = await world.job(name="backup", schedule="0 2 * * *")
    await world.local.post(f"/jobs/{other['id']}/runs", {"at": "2h"})
    tenant = await world.client(name="a", project="shop", scopes=["read"])
    assert [run["job"] for run in (await tenant.get("/next-runs")).data["runs"]] == ["invoices"]
    assert (await tenant.get(f"/next-runs?job={other['id']}")).status == 404
    person = await with_key(name="b", project="shop", scopes=["read"])
    text = (await person.open("next")).text
    assert "invoices" in text
    assert "backup" not in text
    assert "backup" in (await admin.open("next")).text
    assert "before now" in (await admin.open("next?to=2020-01-01T00:00")).text


async def test_a_cut_list_has_the_soonest_runs_of_all_pages(world, admin, monkeypatch):
    monkeypatch.setattr(outlook, "PAGE", replace(outlook.PAGE, limit=2))
    monkeypatch.setattr("everbell.web.schedule.SHOWN", 2)
    for minute in (40, 30, 50, 20, 55, 58, 10):
        await world.job(name=f"at-{minute}", schedule=f"{minute} 23 * * *")
    period = (await world.local.get("/next-runs?n=2")).data
    assert [run["job"] for run in period["runs"]] == ["at-10", "at-20"]
    assert period["is_cut"] is True
    assert "The list stops after 2" in (await admin.open("next")).text


async def test_a_hold_concerns_only_the_runs_before_its_end(world):
    job = await world.job(schedule="@every 6h")
    held = await world.local.post(f"/jobs/{job['id']}/hold", {"until": "in 7h", "then": "skip"})
    assert held.status == 201, held.text
    runs = (await world.local.get("/next-runs?n=3")).data["runs"]
    assert [run["state"] for run in runs] == ["held", "planned", "planned"]


async def test_the_page_of_a_running_job_has_cancel(world, admin, with_key):
    job = await world.job(schedule=None, overlap="allow", max_running=5)
    path = f"jobs/{job['id']}"
    assert "Cancel…" not in (await admin.open(path)).text
    run_id = await start(world, job)
    reader = await with_key(name="reader", scopes=["read"])
    assert "Cancel…" not in (await reader.open(path)).text
    await admin.open(path)
    await admin.click("Cancel…")
    await admin.press("Cancel the run")
    assert (await world.local.get(f"/runs/{run_id}")).data["cancel_requested"]
    await start(world, job)
    assert (await admin.open(path)).text.count("Cancel…") == 2


async def test_the_list_of_jobs_names_all_zones_if_they_differ(world, admin):
    await world.job(name="here", schedule="0 2 * * *")
    before = (await admin.open("jobs")).text.count("UTC")
    await world.job(name="there", schedule="0 2 * * *", timezone="Asia/Tokyo", enabled=False)
    text = (await admin.open("jobs")).text
    assert "Asia/Tokyo" in text
    assert text.count("UTC") > before
