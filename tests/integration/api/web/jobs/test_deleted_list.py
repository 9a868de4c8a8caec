"""The list of deleted jobs, and bringing several back."""

COMMAND = {"kind": "command", "argv": ["true"]}


async def names(world):
    return sorted(job["name"] for job in (await world.local.get("/jobs")).data)


async def delete(world, *keys):
    for key in keys:
        await world.local.request("DELETE", f"/jobs/{key}?keep=true")


async def test_the_list_of_jobs_leads_to_the_deleted_ones(world, admin):
    for name in "abc":
        await world.job(name=name)
    await delete(world, "a", "b", "c")
    await admin.open("jobs")
    await admin.click("Deleted 3")

    page = await admin.press("Undelete", job=["1", "3"])

    assert await names(world) == ["a", "c"]
    assert "2 jobs undeleted: a, c." in page.text


async def test_a_search_counts_and_lists_the_same_deleted_jobs(world, admin):
    await world.job(name="backup")
    await world.job(name="report")
    await delete(world, "backup", "report")
    await admin.open("jobs?search=BACK")

    page = await admin.click("Deleted 1")

    assert "backup" in page.text
    assert "report" not in page.text


async def test_undo_brings_back_a_pipeline_in_any_order(world, admin):
    await world.job(name="extract")
    await world.job(name="report", needs={"jobs": ["extract"]})
    await admin.open("selected/delete?job=2,1")
    await admin.press("Delete 2 jobs")

    await admin.press("Undo")

    assert await names(world) == ["extract", "report"]


async def test_a_job_that_needs_more_rights_stays_deleted(world, with_key):
    await world.job(name="call")
    await world.job(name="command", action=COMMAND)
    await delete(world, "call", "command")
    person = await with_key(scopes=["read", "write"])
    await person.open("jobs/deleted")

    page = await person.press("Undelete", job=["1", "2"])

    assert await names(world) == ["call"]
    assert "not undeleted: command" in page.text


async def test_a_reader_sees_the_list_and_undeletes_nothing(world, with_key):
    await world.job()
    await delete(world, "nightly")
    person = await with_key(scopes=["read"])

    page = await person.open("jobs/deleted")
    await person.post(job="1")

    assert "nightly" in page.text
    assert not any("Undelete" in form["buttons"] for form in page.forms)
    assert await names(world) == []


async def test_a_warning_names_the_job_that_it_is_about(world, admin):
    await world.job(name="call")
    await world.job(name="watched", action={"kind": "external"})
    await delete(world, "call", "watched")
    await admin.open("jobs/deleted")

    page = await admin.press("Undelete", job=["1", "2"])

    assert "Warning: watched: its ping URL is new" in page.text
