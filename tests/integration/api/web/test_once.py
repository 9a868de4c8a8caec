"""A form that is sent twice acts once, without any script in the browser."""

import asyncio
import copy

import pytest

from everbell.api.app import create_app
from everbell.web.app import routes
from support.callers.asgi import AsgiClient


async def run_count(world):
    return len((await world.local.get("/runs")).data)


async def press_again(admin, page, button, **typed):
    admin.page = page
    return await admin.press(button, **typed)


@pytest.fixture
async def page(world, admin):
    await world.job()
    return await admin.open("jobs/1")


async def test_a_repetition_is_led_to_the_first_run(world, admin, page):
    first = await admin.press("Run now")

    second = await press_again(admin, page, "Run now")

    assert await run_count(world) == 1
    assert second.url == first.url
    assert "Already sent: nightly started" in second.text


async def test_a_double_click_starts_one_run(world, admin, page, monkeypatch):
    monkeypatch.setattr(world.clock, "sleep", lambda _: asyncio.sleep(0.1))

    pages = await asyncio.gather(admin.press("Run now"), copy.copy(admin).press("Run now"))

    assert await run_count(world) == 1
    assert pages[0].url == pages[1].url


async def test_a_repetition_at_another_node_starts_nothing(world, admin, page):
    await admin.press("Run now")
    admin.client = AsgiClient(create_app(world.services, extra_routes=routes(world.services)))

    await press_again(admin, page, "Run now")

    assert await run_count(world) == 1


async def test_a_press_on_a_new_page_starts_another_run(world, admin, page):
    await admin.press("Run now")
    await admin.open("jobs/1")

    await admin.press("Run now")

    assert await run_count(world) == 2


async def test_a_refused_form_acts_once_when_its_obstacle_is_gone(world, admin):
    await world.local.post("/projects", {"name": "shop"})
    page = await admin.open("projects/new")
    assert (await admin.press("Create", name="shop")).status == 422
    await world.local.delete("/projects/shop")

    created = await press_again(admin, page, "Create", name="shop")
    repeated = await press_again(admin, page, "Create", name="shop")

    assert created.status == 200
    assert repeated.status == 200
    assert "Already sent" in repeated.text


async def test_a_preview_can_be_reloaded(world, admin, page):
    form = await admin.open("jobs/1/backfill")
    await admin.press("Show the runs", **{"from": "1h"})

    again = await press_again(admin, form, "Show the runs", **{"from": "1h"})

    assert "Start 13 runs" in again.text


async def test_a_new_secret_is_not_shown_or_created_again(world, admin):
    form = await admin.open("credentials/new")
    [button] = form.forms[-2]["buttons"]
    await admin.press(button, name="ci")

    again = await press_again(admin, form, button, name="ci")

    assert again.status == 409
    assert len((await world.local.get("/credentials")).data) == 1
