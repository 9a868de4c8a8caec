"""The forms that request a run can give a Python job its arguments."""

import pytest

from everbell.core.attempts.functions import Functions, describe
from everbell.ports.store import RunFilter


@pytest.mark.parametrize(
    ("link", "button", "more"),
    [("Run with parameters…", "Run now", {}), ("Run later…", "Run later", {"at": "2h"})],
)
async def test_the_run_gets_the_typed_arguments(world, admin, link, button, more):
    world.services.checks["python"] = lambda _: None
    await world.job(name="restock", action={"kind": "python", "function": "shop:restock"})
    await admin.open("jobs/restock")
    await admin.click(link)

    await admin.press(button, kwargs="item=bell\ncount=3", **more)

    [run] = await world.store.list_runs(RunFilter(future=None), 10)
    shown = await world.local.get(f"/runs/{run.id}")
    assert shown.data["input"]["kwargs"] == {"item": "bell", "count": 3}


def restock(item, count=1, *, context):
    """The function of the job `restock`."""


@pytest.fixture
async def declared(world):
    world.services.checks["python"] = lambda _: None
    functions = Functions()
    functions.add("", describe("shop:restock", restock))
    object.__setattr__(world.services, "functions", functions)
    await world.job(name="restock", action={"kind": "python", "function": "shop:restock"})


@pytest.mark.parametrize(
    ("kwargs", "named"),
    [("item=bell\ncolor=red", "'color'"), ("count=3", "'item'"), ("", "'item'")],
)
async def test_arguments_that_the_function_cannot_take_are_refused(
    world, admin, declared, kwargs, named
):
    await admin.open("jobs/restock/run-later")

    page = await admin.press("Run later", at="2h", kwargs=kwargs)

    assert page.invalid == ["kwargs"]
    assert f"{named}; it takes item, count" in page.text
    assert await world.store.list_runs(RunFilter(future=None), 10) == []


async def test_the_form_names_the_parameters_and_accepts_them(world, admin, declared):
    form = await admin.open("jobs/restock/run-later")

    await admin.press("Run later", at="2h", kwargs="item=bell")

    assert "The function takes item, count." in form.text
    assert len(await world.store.list_runs(RunFilter(future=None), 10)) == 1


async def test_a_script_is_warned_because_the_next_release_may_take_its_arguments(world, declared):
    response = await world.local.post("/jobs/restock/runs", {"at": "2h", "kwargs": {"color": 1}})

    assert response.status < 300
    assert "doesn't fit the function" in response.text
