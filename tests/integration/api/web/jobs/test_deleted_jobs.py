"""A missing job is called deleted, to those who may read that in the audit log."""

import pytest

from everbell.domain.times import US
from everbell.usecases.audit import keep_name

PATHS = ("/jobs/certs", "/jobs/1", "/jobs/certs?project=shop", "/jobs/1/versions")


@pytest.fixture
async def deleted(world):
    for name in ("shop", "blog"):
        await world.local.post("/projects", {"name": name})
    await world.job(name="certs", project="shop")
    await world.local.delete("/jobs/1")


@pytest.mark.usefixtures("deleted")
@pytest.mark.parametrize(
    ("credential", "may_know"),
    [
        ({"scopes": ["admin"]}, True),
        ({"scopes": ["admin"], "project": "shop"}, True),
        ({"scopes": ["admin"], "project": "blog"}, False),
        ({"scopes": ["read", "run", "write", "exec"]}, False),
    ],
)
async def test_only_readers_of_the_audit_entry_learn_of_it(world, with_key, credential, may_know):
    client = await world.client(**credential)
    for path in PATHS:
        response = await client.get(path)
        assert response.status == 404
        assert response.json()["code"] == "not_found"
        assert ("was deleted on 2026-02-02T02:40:00Z by local" in response.text) == may_know
        assert ("deleted" in response.text) == may_know
    page = await (await with_key(**credential)).open("jobs/1")
    assert page.status == 404
    assert ("was deleted" in page.text) == may_know
    assert ("may have been deleted" in page.text) != may_know


@pytest.mark.usefixtures("deleted")
async def test_other_missing_jobs_are_not_called_deleted(world):
    for path in ("/jobs/certs?project=blog", "/jobs/1?project=blog", "/jobs/2", "/jobs/a%00b"):
        response = await world.local.get(path)
        assert response.status == 404
        assert "deleted" not in response.text
    world.clock.us += 366 * 86_400 * US
    assert "deleted" not in (await world.local.get("/jobs/certs")).text


@pytest.mark.usefixtures("deleted")
async def test_the_latest_deletion_of_a_name_is_reported(world):
    world.clock.us += 3600 * US
    await world.job(name="certs", project="shop")
    await world.local.delete("/jobs/certs")
    assert "deleted on 2026-02-02T03:40:00Z" in (await world.local.get("/jobs/certs")).text
    assert "deleted on 2026-02-02T02:40:00Z" in (await world.local.get("/jobs/1")).text


async def test_a_deletion_without_its_project_is_reported_only_across_projects(world):
    await keep_name(world.services, "job", 7, "old")  # all that a node of 1.4 records
    await world.local.post("/projects", {"name": "shop"})
    of_one_project = await world.client(scopes=["admin"], project="shop")
    for path in ("/jobs/old", "/jobs/7"):
        assert "was deleted" in (await world.local.get(path)).text
        assert "deleted" not in (await of_one_project.get(path)).text
