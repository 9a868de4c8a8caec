"""A backfill runs slots (planned times) of the past now.

The clock starts at 2026-02-02 02:40:00 UTC, when the jobs are created. `RANGE` has the seven slots
02:40 to 02:46 of `* * * * *`, but only six of `@every 1m`, whose first slot is 02:41.
A response counts the slots that it leaves out: `done`, `waiting`, and `more` beyond its `max`.
"""

import pytest
from msgspec.structs import replace

from everbell.ports.store import Finish

SEC = 1_000_000
MINUTE = 60 * SEC
RANGE = {"from": "2026-02-02T02:40:00Z", "to": "2026-02-02T02:46:00Z"}


async def job_at_0250(world, **fields):
    """Create a job, and let ten minutes pass without a node."""
    job = await world.job(**fields)
    world.clock.us += 10 * MINUTE
    return job


@pytest.fixture
async def job_with_seven_slots(world):
    return await job_at_0250(world, schedule="* * * * *", overlap="allow")


async def finish_queued_runs(world, state):
    """End all queued runs, and return their slots in the order in which a node got them."""
    runs = await world.store.take_queued("n1", world.clock.us, 100)
    ends = [
        Finish(run=run, state=state, started_us=world.clock.us, finished_us=world.clock.us)
        for run in runs
    ]
    await world.store.finish(ends, world.clock.us)
    return [run.key.slot_us for run in runs]


async def request_backfill(world, job, **fields):
    return await world.local.post(f"/jobs/{job['id']}/backfill", {**RANGE, **fields})


async def fill(world, job, **fields):
    response = await request_backfill(world, job, **fields)
    assert response.status in (200, 201), response.text
    return response.data


async def test_a_dry_run_lists_the_slots_and_starts_none(world, job_with_seven_slots):
    planned = await fill(world, job_with_seven_slots, dry_run=True)

    assert planned["started"] is False
    assert len(planned["slots"]) == 7
    assert planned["done"] == 0
    assert (await world.local.get("/runs")).data == []


async def test_a_backfill_queues_the_oldest_slots_up_to_its_maximum(world, job_with_seven_slots):
    filled = await fill(world, job_with_seven_slots, max=5, reason="the disk was full")

    assert len(filled["slots"]) == 5
    assert filled["more"] == 2
    run = filled["slots"][0]["run"]
    assert run["trigger"] == "backfill"
    assert run["state"] == "queued"
    assert run["reason"] == "the disk was full"
    assert run["slot"] == "2026-02-02T02:40:00Z"
    assert run["due_at"] == "2026-02-02T02:50:00Z"


async def test_a_second_backfill_queues_the_rest_and_all_run_in_order(world, job_with_seven_slots):
    await fill(world, job_with_seven_slots, max=5)

    second = await fill(world, job_with_seven_slots, max=5)
    slots = await finish_queued_runs(world, "failed")

    assert len(second["slots"]) == 2
    assert second["waiting"] == 5
    assert second["more"] == 0
    assert slots == sorted(slots)
    assert len(slots) == 7


async def test_a_slot_that_failed_is_filled_again_until_it_succeeds(world, job_with_seven_slots):
    await fill(world, job_with_seven_slots, reason="the disk was full")
    await finish_queued_runs(world, "failed")

    [repeated] = (await fill(world, job_with_seven_slots, max=1))["slots"]
    assert repeated["before"] == "failed (the disk was full)"
    assert repeated["run"]["id"].endswith("-backfill2")

    await finish_queued_runs(world, "succeeded")
    rest = await fill(world, job_with_seven_slots)
    assert rest["done"] == 1
    assert len(rest["slots"]) == 6


async def test_the_overlap_policy_bounds_how_many_run_at_once(world):
    job = await job_at_0250(world, schedule="@every 1m", overlap="queue", max_running=2)

    await fill(world, job)

    assert len(await world.store.take_queued("n1", world.clock.us, 100)) == 2


@pytest.mark.parametrize(
    ("body", "pointer"),
    [
        pytest.param({"to": "2026-02-02T02:00:00Z"}, "/to", id="ends before its start"),
        pytest.param({"to": "2026-02-03T02:00:00Z"}, "/to", id="ends tomorrow"),
        pytest.param({"from": "2025-02-02T02:00:00Z"}, "/from", id="starts a year ago"),
        ({"max": 0}, "/max"),
        ({"max": 5000}, "/max"),
        ({"from": "early"}, "/from"),
    ],
)
async def test_an_invalid_range_is_refused_with_its_field(world, body, pointer):
    job = await job_at_0250(world, schedule="@every 1m")

    refused = await request_backfill(world, job, **body)

    assert refused.status == 422
    assert refused.json()["errors"][0]["pointer"] == pointer


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"schedule": "@every 1m", "overlap": "replace"}, "replace"),
        ({"schedule": None}, "no schedule"),
    ],
)
async def test_a_job_that_would_not_run_the_slots_is_refused(world, fields, cause):
    job = await job_at_0250(world, **fields)

    refused = await request_backfill(world, job)

    assert refused.status == 409
    assert cause in refused.json()["detail"]


async def test_a_disabled_job_is_refused_for_that_reason_first(world):
    job = await job_at_0250(world, schedule="@every 1m", overlap="replace")
    await world.local.post(f"/jobs/{job['id']}/disable")

    refused = await request_backfill(world, job)

    assert refused.status == 409
    assert "disabled" in refused.json()["detail"]


@pytest.mark.parametrize("state", ["parked", "quarantined"])
async def test_a_job_that_a_node_has_stopped_is_refused(world, job_with_seven_slots, state):
    stored = await world.store.get_job(job_with_seven_slots["id"])
    stopped = replace(stored, **{state: "a reason"})
    await world.store.change_job(stopped, stored.version, world.clock.us)

    refused = await request_backfill(world, job_with_seven_slots)

    assert refused.status == 409
    assert f"is {state}" in refused.json()["detail"]


async def test_a_range_of_more_than_100_000_slots_is_refused(world):
    job = await world.job(schedule="@every 1s")
    world.clock.us += 120_000 * SEC

    refused = await request_backfill(world, job, to="2026-02-03T08:00:00Z")  # 105,600 seconds

    assert refused.status == 413


async def test_verify_counts_a_backfill_of_an_undecided_slot_as_the_run_of_that_slot(world):
    job = await job_at_0250(world, schedule="@every 1m", overlap="allow")
    before = (await world.local.get("/verify")).data

    await fill(world, job)
    await finish_queued_runs(world, "succeeded")

    after = (await world.local.get("/verify")).data
    assert after["slots"] == before["slots"]
    assert after["states"] == {"succeeded": 6}
    assert [finding["kind"] for finding in after["findings"]] == ["undecided"]  # from 02:47


async def test_a_slot_that_a_node_would_catch_up_is_filled_under_its_own_key(world):
    job = await world.job(schedule="@every 1m")
    world.clock.us += 6 * MINUTE + 30 * SEC

    filled = await fill(world, job)

    assert len(filled["slots"]) == 6  # 02:41 to 02:46
    assert filled["waiting"] == 0
    latest_us = world.clock.us - 30 * SEC
    assert filled["slots"][-1]["run"]["id"] == f"{job['id']}-{latest_us}"
    last_three_minutes = (await world.local.get("/verify?from=3m")).data
    assert last_three_minutes["slots"] == 3  # 02:44 to 02:46 count once each


async def test_a_time_of_day_means_its_latest_occurrence(world):
    job = await world.job()
    world.clock.us += 60 * MINUTE
    times_of_day = {"from": "03:00", "to": "03:20"}
    full_times = {"from": "2026-02-02T03:00:00Z", "to": "2026-02-02T03:20:00Z"}

    short = await request_backfill(world, job, **times_of_day, dry_run=True)
    full = await request_backfill(world, job, **full_times, dry_run=True)

    assert short.status == 200
    assert short.data == full.data
