"""The API and the pages while runs of a deleted job remain."""

import asyncio
from contextlib import closing

import apsw
import pytest

from everbell.domain.times import MINUTE_US
from everbell.stores.sqlite.queries.job_cleanups import BATCH_ROWS
from everbell.stores.sqlite.store import SqliteStore
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from support.databases.long_history import history_script

LISTS = "runs runs?state=failed failed-work verify status report totals ledger slots audit"
PAGES = ("", "runs", "runs?state=failed", "jobs", "audit")


@pytest.fixture(autouse=True)
async def _cancelled_deletion(world, sqlite_file, monkeypatch):
    async def cancel(*_):
        raise asyncio.CancelledError

    await world.local.post("/projects", {"name": "shop"})
    await world.job(project="shop")
    await world.job(name="other")
    with closing(apsw.Connection(str(sqlite_file))) as db:
        db.set_busy_timeout(5000)
        db.execute(history_script(1, BATCH_ROWS + 4, from_us=world.clock.us - 10 * MINUTE_US))
        db.execute("UPDATE runs SET trigger_id = 'm1', cause = 'manual' WHERE due_us / 1e6 % 2")
    monkeypatch.setattr(SqliteStore, "delete_history", cancel)
    with pytest.raises(asyncio.CancelledError):
        await jobs.delete(world.services, LOCAL, 1, keep=True)


async def test_a_lookup_says_that_the_job_was_deleted(world):
    assert "it was deleted" in (await world.local.get("/jobs/nightly")).text


async def test_the_job_comes_back_without_the_remaining_runs(world):
    job = (await world.local.post("/jobs/nightly/undelete")).data

    assert (await world.local.get(f"/runs?job={job['id']}")).data == []


async def test_a_scan_finds_no_failed_work(world):
    response = await world.local.post("/failed-work/scan", {})

    assert response.status == 200, response.text
    assert (await world.local.get("/failed-work")).data == []


@pytest.mark.parametrize("has_project", [True, False])
async def test_lists_and_pages_work(world, admin, has_project):
    if not has_project:
        assert (await world.local.request("DELETE", "/projects/shop")).status == 204

    responses = {path: await world.local.get(f"/{path}") for path in LISTS.split()}
    pages = {path: await admin.open(path) for path in PAGES}

    assert {path: reply.text for path, reply in responses.items() if reply.status != 200} == {}
    assert [path for path, page in pages.items() if page.status != 200] == []
