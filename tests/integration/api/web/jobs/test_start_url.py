"""The start URL on a job's page."""

from urllib.parse import urlsplit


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


async def test_the_last_refused_delivery_is_logged_and_shown(world, admin, caplog):
    path = urlsplit((await world.job(start_by_url=True))["start_url"]).path
    headers = {"content-type": "application/json"}

    async def deliver(body):
        return (await world.anyone.request("POST", path, chunks=[body], headers=headers)).status

    async def facts():
        return [
            it for it in (await world.local.get("/jobs/1/why")).data["facts"] if "refused" in it
        ]

    assert await deliver(b"{}") == 201
    assert await facts() == []
    assert await deliver(b" " * 300_000) == 413
    assert "refused a request: the body is longer than" in caplog.text
    key = b'"<b>\\u001b' + b"k" * 1000 + b'":1'
    assert await deliver(b"{" + key + b"," + key + b"}") == 400
    [fact] = await facts()
    assert "duplicate key" in fact
    assert len(fact) < 300
    assert 'duplicate key "<b>' in (await admin.open("jobs/1")).text
