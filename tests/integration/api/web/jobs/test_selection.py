"""Every listed job can be selected, and a confirmation tells the jobs apart."""

import re

BACKUP = {"kind": "command", "argv": ["pg_dump"]}


async def test_a_job_that_is_found_by_its_command_can_be_selected(world, admin):
    await world.job(action=BACKUP)

    page = await admin.open("jobs?search=pg_dump")

    assert re.search(r'name="job" value="1"\s+aria-label="Select nightly"', page.html)
    assert "All 1" in page.links


async def test_a_page_beyond_the_end_shows_the_last_jobs(world, admin):
    await world.job()

    assert "nightly" in (await admin.open("jobs?offset=20")).links


async def test_a_confirmation_names_the_projects_of_namesakes(world, admin):
    await world.job(name="backup")
    await world.local.post("/projects", {"name": "shop"})
    await world.job(name="backup", project="shop")

    page = await admin.open("selected/delete?job=1,2")

    assert "backup (default), backup (shop)" in page.text


async def test_too_many_ticks_lead_back_to_the_list(world, admin):
    await world.job()
    await admin.open("jobs?search=night")

    page = await admin.press("Disable", job=[str(number) for number in range(1, 106)])

    assert page.status == 200
    assert page.url == "/ui/jobs?search=night"
    assert "select at most 100" in page.text
