"""The forms that request a run can give a Python job its arguments."""

import pytest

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
