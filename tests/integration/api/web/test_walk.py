"""Every page and form of the dashboard keeps the rules of `support.walk.walker`."""

import pytest

from everbell.web.table import ROUTES
from support.effort import IS_DEEP, deep_except
from support.walk.dashboard import PASSWORD, Dashboard, PostgresCopies, SqliteCopies
from support.walk.seed import change, seed
from support.walk.walker import Walk

pytestmark = [pytest.mark.system, pytest.mark.timeout(2400 if IS_DEEP else 1200)]
UNREACHABLE = {
    "jobs/preview",  # only a script sends it
    "switch",  # only for a person from an identity provider, with several access rules
}


@pytest.fixture
def on_sqlite(sqlite_file):
    return SqliteCopies(sqlite_file), 2 if IS_DEEP else 1


@pytest.fixture
def on_postgres(postgres_server):
    return PostgresCopies(postgres_server), 1  # a copy takes much longer


@pytest.fixture
def walk_as(memory_world, wait_for_results, cron_root):
    """Return a function that walks a seeded dashboard as a person."""

    async def walk(databases, examples, **person):
        site = Dashboard(databases, memory_world.clock, memory_world.services.entropy)
        await site.open()
        try:
            await seed(site)
            invited = await change(site, "/people", {"name": "walker", **person})
            await site.visitor.send("GET", invited["link"]["path"])
            [button] = site.visitor.page.forms[0]["buttons"]
            await site.visitor.press(button, password=PASSWORD, again=PASSWORD)
            await site.keep()
            walked = Walk(site, examples)
            await walked.run()
            return walked
        finally:
            await site.store.close()

    return walk


def report(walked):
    return "\n".join(
        f"rule {rule}: {it}" for rule, faults in walked.faults.items() for it in faults
    )


@pytest.mark.parametrize("database", deep_except(["on_sqlite"], among=["on_sqlite", "on_postgres"]))
async def test_an_administrator_reaches_each_route_and_meets_no_fault(request, walk_as, database):
    walked = await walk_as(*request.getfixturevalue(database), role="admin")

    private = [it for it in ROUTES if not it.is_public and it.path not in UNREACHABLE]
    unopened = {it.path for it in private if "GET" in it.methods} - walked.opened
    unsent = {it.path for it in private if "POST" in it.methods} - walked.acted
    unreached = [*(f"GET {it}" for it in unopened), *(f"POST {it}" for it in unsent)]
    assert not report(walked) and not unreached, f"{report(walked)}\nnot reached: {unreached}"


@pytest.mark.parametrize("database", deep_except(["on_sqlite"], among=["on_sqlite", "on_postgres"]))
async def test_a_viewer_of_one_project_is_offered_only_what_works(request, walk_as, database):
    walked = await walk_as(*request.getfixturevalue(database), role="viewer", project="default")

    assert report(walked) == ""
    assert {"jobs/{id}", "runs/{id}", "failed"} <= walked.opened
    assert walked.acted == {"display", "password", "sign-out"}
