"""Which jobs get a row on the overview's timeline."""

import re
from unittest.mock import patch

import pytest

from everbell.web.health import overview
from support.contracts.making import decision, end

DAY_US = 86_400_000_000


def row_names(page):
    return re.findall(r'<tr id="job-\d+" data-row>\s*<th[^>]*><a [^>]*>([^<]+)', page.html)


async def add_jobs(world, prefix, schedule, count=50):
    """Add jobs; by default, more than the overview reads in the order of their next start."""
    for number in range(count):
        await world.job(name=f"{prefix}-{number}", schedule=schedule)


def daily_in(world, hours):
    """Return a daily schedule whose next run is at most so many hours away."""
    hour = world.services.clock.now_us() * 24 // DAY_US + hours
    return f"0 {hour % 24} * * *"


async def add_failing_job(world, name):
    created = await world.job(name=name, schedule="@every 24h")
    job = await world.store.get_job(created["id"])
    slot_us = job.next_slot_us
    [decided] = await world.store.decide("n", [decision(job, next_us=slot_us + DAY_US)], slot_us)
    [run] = decided.runs
    await world.store.finish([end(run, state="failed", failures="count")], slot_us)


@pytest.mark.parametrize("by_project", [500, 20], ids=["by job", "by project"])
async def test_a_failing_job_has_the_first_row(world, admin, monkeypatch, by_project):
    monkeypatch.setattr(overview, "BY_PROJECT", by_project)
    await add_jobs(world, "poll", "@every 1m")
    await add_failing_job(world, "report")

    names = row_names(await admin.open())

    assert names[:1] == ["report"]
    assert names.count("report") == 1


@pytest.mark.parametrize("schedule", ["@every 5s", "@every 5m", "@every 1h"])
async def test_frequent_jobs_leave_a_row_for_a_daily_job(world, admin, schedule):
    await add_jobs(world, "poll", schedule)
    await world.job(name="backup", schedule="@every 24h")

    names = row_names(await admin.open())

    assert len(names) == overview.NEXT
    assert names[-1] == "backup"


async def test_frequent_and_daily_jobs_share_the_rows(world, admin):
    await add_jobs(world, "backup", "@every 24h")
    await add_jobs(world, "poll", "@every 1m")

    names = row_names(await admin.open())

    prefixes = [name.partition("-")[0] for name in names]
    assert prefixes == ["poll"] * 7 + ["backup"] * 7


async def test_jobs_that_will_not_start_displace_no_other(world, admin):
    await add_jobs(world, "poll", "@every 1m", count=overview.NEXT)
    await world.job(name="manual", schedule=None)
    await world.job(name="held", schedule="@every 24h")
    await world.local.post("/holds", {"scope": "job", "target": "held"})

    names = row_names(await admin.open())

    assert set(names) == {f"poll-{number}" for number in range(overview.NEXT)}


async def test_the_ledger_is_read_only_for_the_jobs_with_a_row(world, admin):
    await add_jobs(world, "backup", "@every 24h")
    await add_jobs(world, "poll", "@every 1m")

    with patch.object(overview, "job_rows", wraps=overview.job_rows) as job_rows:
        await admin.open()

    _, _, read_jobs, *_ = job_rows.call_args.args
    assert len(read_jobs) == overview.NEXT


@pytest.mark.parametrize(
    ("target", "shaded_rows", "peak"),
    [
        ({"scope": "all"}, 4, []),
        ({"scope": "project", "target": "default"}, 3, []),
        ({"scope": "job", "target": "sync-0"}, 1, ["2"]),
    ],
)
async def test_a_planned_hold_is_shaded_and_its_runs_make_no_peak(
    world, admin, target, shaded_rows, peak
):
    await add_jobs(world, "sync", daily_in(world, hours=3), count=3)
    await world.local.post("/holds", {**target, "from": "1h", "until": "4h"})

    page = await admin.open()

    timeline = page.html.partition('id="ledger"')[2].partition("</table>")[0]
    assert timeline.count('class="pause"') == shaded_rows
    assert 'href="#h"' not in timeline
    assert re.findall(r"(\d+) jobs start together", page.text) == peak


@pytest.mark.parametrize("hours", [1, 6], ids=["before", "after"])
async def test_a_peak_outside_a_planned_hold_is_announced(world, admin, hours):
    await add_jobs(world, "sync", daily_in(world, hours=hours), count=3)
    await world.local.post("/holds", {"scope": "all", "from": "2h", "until": "2h"})

    assert "3 jobs start together" in (await admin.open()).text
