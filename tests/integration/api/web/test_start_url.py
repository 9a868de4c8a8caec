"""The start URL on a job's page."""


async def test_a_start_url_is_created_replaced_and_removed(world, admin):
    async def url():
        return (await world.local.get("/jobs/1")).data.get("start_url")

    await world.job()
    await admin.open("jobs/1")
    await admin.click("Create a start URL…")
    page = await admin.press("Create it")
    first = await url()
    assert first in page.text
    await admin.click("Replace it…")
    page = await admin.press("Replace it")
    assert first not in page.text
    assert await url() in page.text
    await admin.click("Remove it…")
    assert "Removed the start URL" in (await admin.press("Remove it")).text
    assert await url() is None
