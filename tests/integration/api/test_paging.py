"""A list has every item that matches while it is read, and a cut list or count says so."""

from typing import get_args

import pytest

from everbell.api.table import ENDPOINTS
from everbell.domain.jobs.order import JobOrder

HOOK = {"kind": "http", "url": "http://example.com/hook"}
JOB = ("POST /jobs", {"action": HOOK, "schedule": "@daily"}, "/jobs/{id}")
LISTS = {
    **{f"/jobs?order={order}": JOB for order in get_args(JobOrder)},
    "/ledger?": (*JOB[:2], "/jobs/{job_id}"),
    "/deleted-jobs?": (*JOB[:2], "/jobs/{id}?keep=false"),
    "/projects?": ("POST /projects", {}, "/projects/{id}"),
    "/credentials?": ("POST /credentials", {}, "/credentials/{id}"),
    "/people?": ("POST /people", {"role": "viewer"}, "/people/{name}"),
    "/agents?": ("POST /agents", {}, "/agents/{name}"),
    "/sessions?": ("POST /sign-in-links", {}, "/sessions/{id}"),
    "/limits?": ("PUT /limits/{}", {"most": 2}, "/limits/{name}"),
    "/secrets?": ("PUT /secrets/{}", {"value": "x"}, "/secrets/{name}"),
}
"""How an item of each list is created, and where it is deleted."""


async def items(world, path):
    cursor = ""
    for _ in range(20):
        answer = (await world.local.get(f"{path}&limit=2{cursor}")).json()
        for item in answer["data"]:
            yield item
        if not answer["page"]["next"]:
            return
        cursor = f"&cursor={answer['page']['next']}"
    raise AssertionError("the list doesn't end")


def test_every_list_with_pages_has_a_cursor():
    for endpoint in (endpoint for endpoint in ENDPOINTS if endpoint.many):
        names = {param.name for param in endpoint.query}
        assert ("limit" in names) == ("cursor" in names), endpoint.name
        assert "offset" not in names or any(key.startswith(f"{endpoint.path}?") for key in LISTS)


@pytest.mark.parametrize("path", LISTS)
async def test_pages_repeat_no_item_and_deleting_each_item_skips_none(world, path):
    route, body, place = LISTS[path]
    for name in "dbeacf":
        named = {} if "{}" in route else {"name": name}
        assert (await world.local.request(*route.format(name).split(), body | named)).status < 300
        if path == "/deleted-jobs?":
            await world.local.delete(f"/jobs/{name}?keep=true")
    whole = (await world.local.get(path)).data
    # A deleted item can't appear again, so only a pass that deletes nothing shows a repetition.
    assert [item async for item in items(world, path)] == whole

    seen = []
    async for item in items(world, f"{path}&offset=1"):
        seen.append(item)
        assert (await world.local.delete(place.format(**item))).status == 204
    assert (len(whole), seen) == (6, whole[1:])
    for cursor in ("x", "W10", "WzEsWyJhIiwiYiJdXQ", "WzEsWyJcdTAwMDAiLDFdXQ", "%C3%A4"):
        assert (await world.local.get(f"{path}&cursor={cursor}")).status == 400


async def test_more_stalled_jobs_than_one_search_examines(world, monkeypatch):
    monkeypatch.setattr("everbell.core.health.health.JUDGED", 3)
    ids = [(await world.job(name=name))["id"] for name in "abcdefg"]
    world.clock.us += 3_600_000_000
    assert [job["id"] async for job in items(world, "/jobs?failing=true")] == ids
    assert (await world.local.get("/status")).data["has_uncounted"]


async def test_versions_have_pages(world):
    await world.job()
    for text in "abcd":
        await world.local.patch("/jobs/1", {"data": text})
    path = "/jobs/1/versions?actions=true"
    assert [version async for version in items(world, path)] == (await world.local.get(path)).data
