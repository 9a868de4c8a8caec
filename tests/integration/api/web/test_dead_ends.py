"""A page says what has happened, or will happen, and offers only the steps that work."""

import re

import pytest

from everbell.domain.times import HOUR_US, US, iso
from everbell.usecases.rights.credentials import actor_of
from support.callers.diamond import failed_diamond, job_body
from support.callers.visitor import Visitor
from support.contracts.making import end

DECLARED = {"kind": "python", "function": "shop:report", "app": "shop"}


async def end_next_run(world, **result):
    now_us = world.clock.us
    await world.store.advance(
        [run.key for run in await world.store.waiting_runs(now_us, 9)], now_us
    )
    [run] = await world.store.take_queued("n1", now_us, 1)
    await world.store.finish([end(run, started_us=now_us, finished_us=now_us, **result)], now_us)
    world.clock.us += US
    return run


async def test_a_project_with_only_alerts_leads_to_them(world, admin):
    world.services.checks["notify"] = lambda _: None
    await world.job(schedule=None, action={"kind": "notify", "to": ["https://example.com/x"]})

    page = await admin.open("projects/default/delete")

    assert "default still has 1 alert " in page.text
    assert "nightly" in (await admin.click("Show the alerts")).text


async def test_renaming_the_default_project_asks_first(world, admin):
    await world.job()
    await admin.open("projects/default/edit")

    assert "go to a new, empty project" in (await admin.press("Save", name="shop")).text
    assert (await world.local.get("/projects/shop")).status == 404

    await admin.press("Rename anyway")
    assert (await world.local.get("/projects/shop")).status == 200


async def test_an_attempt_that_a_shutdown_ended_says_so(world, admin):
    await world.job(schedule=None)
    await world.local.post("/jobs/nightly/runs", {})
    run = await end_next_run(world, state="cancelled", next_due_us=world.clock.us)

    assert "Its node shut down" in (await admin.open(f"runs/{run.id}")).text
    assert "its node shut down" in (await world.local.get(f"/runs/{run.id}")).text


async def test_a_step_that_succeeded_as_a_retry_no_longer_counts_as_given_up(world, admin):
    ids = await failed_diamond(world, gives_up=True)
    assert "gave up waiting" in (await admin.open("jobs/report")).text.lower()
    await world.local.post(f"/runs/{ids['stock']}/retry", {})
    await end_next_run(world)
    await world.local.post(f"/runs/{ids['report']}/retry", {})
    await end_next_run(world)

    for path in ("jobs/report", "jobs?search=report"):
        page = await admin.open(path)
        assert "Succeeded as a retry" in page.text
        assert "last run gave up" not in page.text


async def paste(admin, text, **fields):
    await admin.open("jobs/crontab")
    return await admin.press("Show the jobs", name="web1", text=text, **fields)


async def test_a_pasted_crontab_names_the_variable_that_it_removes(admin):
    await paste(admin, "REGION=eu\n30 2 * * * /bin/true")
    await admin.press("Create 1 job")

    assert "removes action.env.REGION" in (await paste(admin, "30 2 * * * /bin/true")).text


async def test_a_pasted_crontab_says_that_it_keeps_its_time_zone(admin):
    await paste(admin, "30 2 * * * /bin/true", timezone="Asia/Tokyo")
    await admin.press("Create 1 job")

    page = await paste(admin, "30 2 * * * /bin/true")

    assert "was last pasted with the time zone Asia/Tokyo" in page.text


async def test_removing_the_schedule_of_a_needed_job_shows_why_it_is_refused(world, admin):
    await world.local.post("/jobs", [job_body("export"), job_body("report", "export")])
    await admin.open("jobs/export/edit")

    page = await admin.press("Save", when="none")

    assert "report needs this job" in page.text


async def test_releasing_a_hold_that_has_ended_says_who_ended_it(world, admin):
    hold = (await world.local.post("/holds", {"scope": "all"})).data
    await admin.open(f"holds/{hold['id']}/release")
    await world.local.post(f"/holds/{hold['id']}/release", {})

    page = await admin.post()
    response = await world.local.post(f"/holds/{hold['id']}/release", {})

    assert page.status == 200
    assert "The hold has already ended: local ended it" in page.text
    assert response.status == 404
    assert "has already ended: local ended it" in response.text


async def test_the_end_of_a_hold_stays_hidden_from_other_projects(world, with_key):
    await world.job()
    await world.local.post("/projects", {"name": "other"})
    hold = (await world.local.post("/holds", {"scope": "job", "target": "nightly"})).data
    await world.local.post(f"/holds/{hold['id']}/release", {})
    stranger = await with_key(scopes=["read", "write"], project="other")

    assert (await stranger.open(f"holds/{hold['id']}/release")).status == 404


async def test_a_moved_step_that_failed_can_be_retried_in_the_diagram(world, admin):
    await world.local.post("/jobs", [job_body("export"), job_body("report", "export")])
    slot_us = (await world.store.get_job(1)).next_slot_us
    moved = await world.local.post("/jobs/export/run-instead", {"at": iso(slot_us + 60 * US)})
    assert moved.status < 300, moved.text
    world.clock.us = slot_us + 60 * US
    run = await end_next_run(world, state="failed", code=1)

    await admin.open(f"runs/{run.id}")

    assert "Waiting: retry of" in (await admin.press("Retry export")).text


async def invite(world, name, role="admin"):
    person = (await world.local.post("/people", {"name": name, "role": role})).data
    return await world.store.get_credential(person["id"])


async def test_the_audit_log_finds_a_person_by_a_part_of_the_name(world, admin):
    await invite(world, "Vera Müller", "runner")

    assert "invited Vera Müller: role runner" in (await admin.open("audit?target=vera")).text


@pytest.mark.parametrize(("typed", "found"), [("vera", ["Vera Müller"]), ("Ann", ["Ann"])])
async def test_a_part_of_an_author_only_counts_if_no_name_is_exact(
    world, site, admin, typed, found
):
    for name in ("Vera Müller", "Ann", "Anna"):
        actor = actor_of(world.services, await invite(world, name))
        visitor = await Visitor(site).sign_in(world.services, actor)
        await visitor.open("projects/new")
        await visitor.press("Create", name=f"p{actor.credential_id}")

    page = await admin.open(f"audit?kind=project&who={typed}")

    assert re.findall(r'who=[^"]+">([^<]+)</a> created', page.html) == found


@pytest.mark.parametrize("path", ["jobs/1/delete", "selected/delete?job=1"])
async def test_deleting_a_declared_job_says_that_it_comes_back(world, admin, path):
    world.services.checks["python"] = lambda _: None
    await world.job(action=DECLARED)

    assert "creates it again when it starts" in (await admin.open(path)).text


async def test_the_api_warns_that_a_deleted_declared_job_comes_back(world):
    world.services.checks["python"] = lambda _: None
    await world.job(action=DECLARED)

    response = await world.local.delete("/jobs/nightly")

    assert "creates it again when it starts" in str(response.headers)


async def test_giving_up_the_own_administrator_role_asks_first(world, site):
    ann = await invite(world, "ann")
    visitor = await Visitor(site).sign_in(world.services, actor_of(world.services, ann))
    await visitor.open(f"people/{ann.id}/edit")

    assert "This is your own account" in (await visitor.press("Save", role="viewer")).text
    assert (await world.local.get("/people")).data[0]["role"] == "admin"


async def test_undeleted_jobs_come_first_and_are_ticked(world, admin):
    for name in ("a-old", "x", "y"):
        await world.job(name=name, enabled=False)
    await admin.open("selected/delete?job=2,3")
    await admin.press("Delete 2 jobs")

    page = await admin.press("Undo")

    assert re.findall(r'aria-label="Select ([\w-]+)"( checked)?', page.html) == [
        ("x", " checked"),
        ("y", " checked"),
        ("a-old", ""),
    ]


async def test_a_search_for_a_tag_finds_deleted_jobs(world, admin):
    for name, tags in (("invoices", ["billing"]), ("thumbnails", [])):
        await world.job(name=name, tags=tags)
        await world.local.delete(f"/jobs/{name}?keep=true")
    await world.job()
    await admin.open("jobs?search=%23billing")

    page = await admin.click("Deleted")

    assert "invoices" in page.text
    assert "thumbnails" not in page.text


async def test_an_expired_key_offers_no_rotation(world, admin):
    key = {"name": "ci", "expires_at": iso(world.clock.us + HOUR_US)}
    assert (await world.local.post("/credentials", key)).status == 201
    assert "Rotate" in (await admin.open("credentials")).text
    world.clock.us += 2 * HOUR_US

    assert "Rotate" not in (await admin.open("credentials")).text
