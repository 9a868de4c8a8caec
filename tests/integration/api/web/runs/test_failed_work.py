"""Failed work through the API and the dashboard."""

import pytest

from everbell.domain.run import NewRun
from everbell.domain.runs.keys import retry_key
from everbell.usecases.runs import failed_work
from everbell.web.runs import failed_work as pages
from support.databases.failing import end_queued

RETRY, DISMISS = "/failed-work/retry", "/failed-work/dismiss"


async def failures(world, name, number, *, by=None, lists=True, at=None, **fields):
    job = await world.job(name=name, schedule=None, **fields)
    for data in range(number):
        made = await (by or world.local).post(f"/jobs/{job['id']}/runs", {"data": data, "at": at})
        assert made.status == 201, made.text
    world.clock.us += 60_000_000
    return await end_queued(world.store, world.clock.us, lists=lists)


async def counts(client, query=""):
    data = (await client.get(f"/failed-work/count{query}")).data
    return data["failed"], data["retrying"], data["expired"]


async def test_a_list_is_whole_while_it_is_dismissed_and_a_preview_fixes_the_time(world):
    runs, seen, query = await failures(world, "remind", 5), [], ""
    while query is not None:
        page = (await world.local.get(f"/failed-work?limit=2{query}")).json()
        seen += [work["id"] for work in page["data"]]
        assert (await world.local.post(DISMISS, {"ids": seen[-1:]})).data["count"] == 1
        query = page["page"]["next"] and f"&cursor={page['page']['next']}"
    assert seen == sorted(run.id for run in runs)
    assert (await world.local.post(DISMISS, {"ids": []})).data["count"] == 0

    preview = (await world.local.post(DISMISS, {"dry_run": True})).data
    await failures(world, "later", 1)
    assert await counts(world.local, "?from=30s%20ago") == (1, 0, 0)
    done = (await world.local.post(DISMISS, {"cursor": preview["first_cursor"]})).data
    assert preview["count"] == 2
    assert done["count"] == 2
    assert await counts(world.local) == (1, 0, 0)
    assert (await world.local.get("/audit")).data[0]["what"] == "run.dismiss_failed"
    for body in ({"cursor": "x"}, {"job": ""}, {"job": "no"}, {"from": "?"}, {"ids": ["x"]}):
        assert (await world.local.post(DISMISS, body)).status in {404, 422}, body


async def test_a_key_only_reaches_the_work_of_its_project(world):
    await world.local.post("/projects", {"name": "mine"})
    [other] = await failures(world, "other", 1)
    await failures(world, "own", 2, project="mine")
    client = await world.client(project="mine", scopes=["read", "run", "write"])
    assert (await client.get("/status")).data["failed_work"]["failed"] == 2
    for route in (RETRY, DISMISS):
        assert (await client.post(route, {"ids": [other.id]})).data["count"] == 0
        assert (await client.post(route, {})).data["count"] == 2
    assert await counts(world.local) == (1, 0, 0)


@pytest.mark.parametrize("at", [None, "10s"])
async def test_risky_work_is_only_retried_on_request_and_with_the_rights(world, at):
    operator = await world.client(scopes=["read", "run", "write"])
    await failures(world, "once", 1, at=at, delivery="at_most_once")
    await failures(world, "off", 2, at=at)
    await failures(world, "raised", 3, at=at, by=operator)
    await world.local.post("/jobs/off/disable")
    await world.local.patch("/jobs/raised", {"action": {"kind": "command", "argv": ["true"]}})
    left_out = {"at_most_once": 1, "stopped": 2, "old_input": 3}
    done = (await world.local.post(RETRY, {})).data
    assert done["count"] == 0
    assert done["left_out"] == left_out
    assert (await operator.post(RETRY, {"include": ["old_input"]})).status == 403
    for risk, number in left_out.items():
        await world.local.post(RETRY, {"include": [risk]})
        assert len(await end_queued(world.store, world.clock.us, "succeeded")) == number


async def test_a_job_that_is_edited_during_a_request_is_judged_again(world, monkeypatch):
    await failures(world, "remind", 1)
    new_retry = failed_work.new_retry

    async def disabling(*arguments):
        await world.local.post("/jobs/remind/disable")
        return await new_retry(*arguments)

    monkeypatch.setattr(failed_work, "new_retry", disabling)
    first = (await world.local.post(RETRY, {})).data
    assert first["count"] == 0
    assert first["next"] == first["first_cursor"]
    assert (await world.local.post(RETRY, {"cursor": first["next"]})).data["left_out"] == {
        "stopped": 1
    }


@pytest.mark.parametrize("is_listed", [True, False])
async def test_work_that_an_earlier_release_has_retried_is_not_sent_again(world, is_listed):
    first, other = await failures(world, "remind", 2, at="10s", lists=is_listed)
    run, now_us = first, world.clock.us
    for number, state in enumerate(("failed", "succeeded")):
        key = retry_key(run.key, now_us, f"{number:04}")
        retry = NewRun(key, run.project_id, 1, "retry", now_us, f"retry of {run.id}", input="{}")
        await world.store.enqueue(retry, now_us)
        [run] = await end_queued(world.store, now_us, state, lists=False)
    work = (await world.local.get(f"/runs/{first.id}")).data["work"]
    assert work == {"id": first.id, "run": run.id, "state": "succeeded"}
    if not is_listed:
        scans = [(await world.local.post("/failed-work/scan", {})).data["count"] for _ in range(2)]
        assert scans == [1, 0]

    assert (await world.local.post(RETRY, {})).data["count"] == 1
    queued = (await world.local.get("/runs?state=queued&include=work")).data
    assert [run["work"]["id"] for run in queued] == [other.id]
    again = await world.local.post(f"/runs/{first.id}/retry")
    assert "has already done the same work" in again.json()["notes"][0]


async def test_the_dashboard_counts_retries_and_dismisses(world, admin, monkeypatch):
    monkeypatch.setattr(failed_work, "PAGE", 2)
    monkeypatch.setattr(pages, "PAGES", 1)
    await failures(world, "old", 1)
    await world.store.purge(world.clock.us, 10)
    await world.store.forget_work(await world.store.settled_work(10))
    first, *_ = await failures(world, "remind", 3, delivery="at_most_once")
    overview = await admin.open()
    assert "4 failed runs are still not done (1 expired)" in overview.text
    assert "are fine" not in overview.text
    assert "HTTP 503 <b>down</b>" in (await admin.click("Show the failed work")).text

    assert "Retry up to 3 failed runs?" in (await admin.click("Retry all…")).text
    progress = await admin.press("Retry", include="at_most_once")
    assert "2 failed runs queued again so far" in progress.text
    assert "3 being retried" in (await admin.press("Continue")).text
    assert len(await end_queued(world.store, world.clock.us, "succeeded")) == 3
    assert "Dismiss 1 failed run?" in (await admin.click("Dismiss all…")).text
    await admin.press("Dismiss")
    assert await counts(world.local) == (0, 0, 0)
    assert "The work is done" in (await admin.open(f"runs/{first.id}")).text
