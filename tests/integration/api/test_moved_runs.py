"""A moved run that is cancelled before its start leaves its slot skipped, everywhere.

The clock starts at 2026-02-02 02:40 UTC. `export` runs every hour, and its run of 03:00 is moved to
03:10.
"""

import pytest

from everbell.core.pipelines.needed import needs_of
from everbell.domain.run import RunKey

MINUTE = 60_000_000
SLOT = "2026-02-02T03:00:00Z"


@pytest.fixture
async def url(world):
    """Move the run, cancel it, and return the job's address."""
    job = await world.job(name="export", schedule="0 * * * *")
    url = f"/jobs/{job['id']}"
    body = {"at": "2026-02-02T03:10:00Z", "reason": "moving day"}
    moved = await world.local.post(f"{url}/run-instead", body)
    cancelled = await world.local.post(f"/runs/{moved.data['instead']['id']}/cancel")
    assert cancelled.data["state"] == "cancelled"
    return url


async def test_the_next_runs_show_it_as_skipped(world, url):
    first, *_ = (await world.local.get(f"{url}/next")).data

    assert first["note"] == "skipped by hand: moving day"


async def test_why_names_no_run_in_its_place(world, url):
    world.clock.us += 40 * MINUTE

    why = await world.local.get(f"{url}/why?at={SLOT}")

    assert "by a person: moving day" in why.text
    assert "replaced by" not in why.text


async def test_it_is_not_the_last_run_of_its_job(world, url):
    job_id = (await world.local.get(url)).data["id"]

    [(begun, _)] = (await world.store.last_runs([job_id], world.clock.us)).values()

    assert begun is None


async def test_a_job_that_needs_it_finds_it_skipped(world, url):
    report = await world.job(name="report", schedule="0 * * * *", needs=["export"])
    stored = await world.store.get_job(report["id"])

    [need] = await needs_of(world.store, stored, RunKey(stored.next_slot_us, stored.id))

    assert need.state == "skipped"


async def test_a_backfill_runs_it_like_any_skipped_slot(world, url):
    world.clock.us += 40 * MINUTE

    filled = await world.local.post(f"{url}/backfill", {"from": SLOT, "to": SLOT})

    assert [slot["before"] for slot in filled.data["slots"]] == ["skipped (by_hand: moving day)"]


async def test_the_skip_can_be_undone(world, url):
    await world.local.post(f"{url}/unskip")

    assert (await world.local.get(url)).data["next_run"] == SLOT
