"""The dashboard shows the reason of `apply` wherever it lists the change."""

import pytest

JOB = {"name": "dump", "action": {"kind": "http", "url": "https://example.com/"}}


@pytest.mark.parametrize("page", ["jobs/1", "jobs/1/history", "audit"])
async def test_a_page_shows_the_reason_as_text(world, admin, page):
    await world.local.post("/apply", {"jobs": [JOB], "reason": "commit <b>4f2a"})

    shown = await admin.open(page)

    assert "commit <b>4f2a" in shown.text
