"""Deleting, tagging and releasing many jobs, and longer pages."""

import pytest

COMMAND = {"kind": "command", "argv": ["true"]}


async def tags(world):
    return {it["name"]: it["tags"] for it in (await world.local.get("/jobs")).data}


async def select(person, button, *ids):
    await person.open("jobs")
    return await person.press(button, job=[str(it) for it in ids])


async def test_deleting_names_the_jobs_and_those_that_refer_to_them(world, admin):
    await world.job(name="a")
    await world.job(name="b", then=[{"job": "a"}])
    await world.job(name="c", then=[{"job": "b"}])
    page = await select(admin, "Delete…", 1, 2)
    assert "This deletes a, b," in page.text
    assert "refer to them: c." in page.text
    assert len(await tags(world)) == 3
    assert "2 jobs deleted" in (await admin.press("Delete 2 jobs")).text
    assert list(await tags(world)) == ["c"]


async def test_tags_change_on_the_jobs_that_the_person_controls(world, with_key):
    await world.job(name="a", tags=["old", "kept"])
    await world.job(name="b", action=COMMAND | {"env": {"A": "1"}})
    person = await with_key(scopes=["read", "write"])
    await select(person, "Tag…", 1, 2)
    assert (await person.press("Save", tags="x" * 500)).invalid == ["tags"]
    page = await person.press("Save", tags="#new, kept", remove="old")
    assert "a changed." in page.text
    assert "Warning: not changed: b:" in page.text
    assert await tags(world) == {"a": ["kept", "new"], "b": []}


async def test_a_reader_changes_nothing(world, admin, with_key):
    await world.job()
    await select(admin, "Hold…", 1)
    await admin.press("Hold")
    person = await with_key(scopes=["read"])
    for path in ("delete", "tag", "release"):
        await person.open(f"selected/{path}?job=1")
        assert "lacks the scope" in (await person.post(tags="a", missed="skip")).text
    assert await tags(world) == {"nightly": []}
    assert len(await world.store.list_holds()) == 1


async def test_releasing_asks_about_passed_runs_and_leaves_other_holds(world, admin):
    for name in "abcd":
        await world.job(name=name)
    await select(admin, "Hold…", 1, 2, 3)
    await admin.press("Hold")
    assert "On hold: a, b." in (await select(admin, "Release…", 1, 2, 4)).text
    assert "2 jobs released" in (await admin.press("Release")).text
    assert [it.target_id for it in await world.store.list_holds()] == [3]


async def test_a_longer_page_stays_longer(world, admin):
    for number in range(52):
        await world.job(name=f"job-{number}")
    await admin.open("jobs")
    assert "1 to 50 of 52" in (await admin.click("50 jobs on a page")).text
    assert "51 to 52 of 52" in (await admin.click("Next page")).text
    assert "1 to 50 of 52" in (await admin.click("Previous page")).text


async def test_a_hold_refuses_more_jobs_than_it_can_take(world, admin):
    await world.job()
    page = await admin.open("holds/new?job=" + ",".join(["1"] * 101))
    assert "101 jobs are selected" in page.text


async def test_running_a_held_job_says_that_it_waits(world, admin):
    await world.job()
    await admin.open("holds/new?job=1")
    await admin.press("Hold")
    assert "nightly waits for the end of a hold" in (await admin.press("Run now")).text
    await admin.open("jobs")
    page = await admin.press("Run nightly now")
    assert "nightly waits for the end of a hold" in page.text
    assert "nightly started" not in page.text


async def test_the_message_counts_the_errors_that_it_leaves_out(admin):
    await admin.open("jobs")
    assert "3 more jobs not enabled" in (await admin.press("Enable", job=list("123456"))).text


async def test_deleted_jobs_can_be_brought_back(world, admin):
    await world.job(name="a")
    await world.job(name="b")
    await select(admin, "Delete…", 1, 2)
    await admin.press("Delete 2 jobs")

    await world.local.post("/jobs/b/undelete")

    assert list(await tags(world)) == ["b"]


@pytest.mark.parametrize("job_ids", [[1], [1, 2]], ids=["one job", "two jobs"])
async def test_a_hold_pauses_the_retries_of_each_selected_job(world, admin, job_ids):
    await world.job(name="a")
    await world.job(name="b")
    await select(admin, "Hold…", *job_ids)

    await admin.press("Hold", pause_retries="yes")

    holds = await world.store.list_holds()
    assert [hold.target_id for hold in holds if hold.pause_retries] == job_ids


@pytest.mark.parametrize("choice", ["once", "each", "skip"])
async def test_a_release_gets_the_choice_about_the_runs_that_passed(world, admin, choice):
    await world.job()
    await world.local.post("/jobs/1/hold")
    await admin.open("selected/release?job=1")

    await admin.press("Release", missed=choice)

    [release] = (await world.local.get("/audit?limit=1")).data
    assert release["what"] == f"hold.release.{choice}"
