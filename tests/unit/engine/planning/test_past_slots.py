"""``backfill``, ``why`` and ``verify`` after outages, holds and changes of the schedule.

Time is virtual. The job of an outage is due every minute, and its slots are numbered from 1. When a
node returns, it "catches up" those slots that the misfire policy, or the release of a hold, runs
late. ``small.given`` has each attempt that a node has started.
"""

import dataclasses

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ConflictError
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.jobs.policies import Misfire
from everbell.domain.times import US
from everbell.shapes.job_draft import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger import totals, verify
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.ledger.timeline import count_slots
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, on_small_cluster

INTERVAL_S = 60


def slot_us(job, number):
    return job.created_us + number * INTERVAL_S * US


async def outage(small, *, slots, policy, overlap="queue"):
    """Return a job whose first slots have passed without a node. No node is up afterwards."""
    misfire = Misfire(policy=policy)
    job = await small.job("a", schedule=f"@every {INTERVAL_S}s", overlap=overlap, misfire=misfire)
    small.cluster.crash(small.cluster.lives[0], "by the test")
    await passes(slots * INTERVAL_S + 20)
    return job


async def fill(small, job, from_us=None, to_us=None, **options):
    """Backfill a job, by default from its creation until now. Return the result and warnings."""
    warnings = []
    services = dataclasses.replace(small.services, warn=warnings.append)
    request = BackfillRequest(from_us or job.created_us, to_us or small.clock.now_us(), **options)
    filled = await backfill(services, LOCAL, await small.store.get_job(job.id), request)
    return filled, " ".join(map(str, warnings))


async def assert_a_backfill_and_a_new_node_run_three_slots_once(small, job):
    await fill(small, job)
    small.boot()
    await passes(20)

    executed_us = sorted(attempt.run.key.slot_us for attempt in small.given)
    assert executed_us == [slot_us(job, 1), slot_us(job, 2), slot_us(job, 3)]


@on_small_cluster()
async def test_a_backfill_of_the_first_missed_slot_does_not_cost_the_latest(small):
    job = await outage(small, slots=3, policy="latest", overlap="skip")

    await fill(small, job, to_us=slot_us(job, 1))
    small.boot()
    await passes(20)

    executed_us = sorted(attempt.run.key.slot_us for attempt in small.given)
    assert executed_us == [slot_us(job, 1), slot_us(job, 3)]


@pytest.mark.parametrize("policy", ["latest", "all", "skip"])
@on_small_cluster()
async def test_a_slot_is_either_backfilled_or_caught_up(small, policy):
    job = await outage(small, slots=3, policy=policy)

    await assert_a_backfill_and_a_new_node_run_three_slots_once(small, job)


@pytest.mark.parametrize(("policy", "on_release"), [("skip", "each"), ("all", "skip")])
@on_small_cluster()
async def test_a_released_slot_is_either_backfilled_or_caught_up(small, policy, on_release):
    hold = await holds.add(small.services, LOCAL, "all")
    job = await outage(small, slots=3, policy=policy)
    await holds.release(small.services, LOCAL, hold.id, on_release)

    await assert_a_backfill_and_a_new_node_run_three_slots_once(small, job)


@on_small_cluster()
async def test_a_backfill_does_not_repeat_the_work_of_an_earlier_schedule(small):
    # The job runs three times. Then jitter shifts its slots, so the past ones seem to have no run.
    job = await small.job("a", schedule="@every 10s")
    await passes(35)
    with_jitter = Draft(definition=replace(job.definition, jitter_s=1))
    await jobs.change(small.services, LOCAL, job.id, lambda _: with_jitter)

    # A backfill of the whole time is refused, and its dry run warns.
    with pytest.raises(ConflictError, match="schedule"):
        await fill(small, job)
    preview, warnings = await fill(small, job, dry_run=True)
    assert "schedule" in warnings

    # A range of just one shifted slot includes no successful run, so it is allowed.
    first_us = preview.slots[0].slot_us
    await fill(small, job, from_us=first_us, to_us=first_us)
    await passes(2)
    assert len(small.given) == 3 + 1


async def job_with_missed_range(small):
    """Return a job whose slots 1 to 15 were missed, and share one row."""
    job = await outage(small, slots=15, policy="skip")
    small.boot()
    await passes(10)
    [row] = await small.rows(job)
    assert row.count == 15
    return job


@pytest.mark.parametrize("first", [1, 5], ids=["from its start", "from within"])
@on_small_cluster()
async def test_a_backfill_knows_each_slot_of_a_missed_range(small, first):
    job = await job_with_missed_range(small)

    preview, _ = await fill(small, job, from_us=slot_us(job, first), dry_run=True)

    earlier_results = {slot.before for slot in preview.slots}
    assert earlier_results == {"missed (misfire)"}


@pytest.mark.parametrize(("backfilled", "other"), [(1, 5), (5, 1)])
@on_small_cluster()
async def test_why_names_a_backfill_only_for_its_own_slot_of_a_range(small, backfilled, other):
    job = await job_with_missed_range(small)
    backfilled_us = slot_us(job, backfilled)
    await fill(small, job, from_us=backfilled_us, to_us=backfilled_us)
    await passes(5)

    about_backfilled = await why(small.services, job, backfilled_us)
    about_other = await why(small.services, job, slot_us(job, other))
    about_latest = await why(small.services, job)

    assert "backfill1" in about_backfilled.hint
    assert "backfill1" not in about_other.hint
    assert about_latest.verdict.state == "missed"


@on_small_cluster()
async def test_why_names_the_run_that_blocks_many_slots(small):
    small.script["a", "work"] = [(100, DONE)]  # the first run takes 100 s
    job = await small.job("a", schedule="@every 1s", timeout_s=200)
    await passes(60.5)
    first_run = small.given[0].run

    answer = await why(small.services, job)

    [active_run] = answer.beside
    assert active_run.key == first_run.key


@on_small_cluster()
async def test_why_does_not_claim_utc_for_a_schedule_with_a_zone_prefix(small):
    job = await small.job("a", schedule="CRON_TZ=Asia/Tokyo 0 9 * * *")
    await passes(1)

    answer = await why(small.services, job)

    assert "in UTC" not in " ".join(answer.facts)


@on_small_cluster()
async def test_verify_keeps_a_gap_rather_than_an_explained_finding(small, monkeypatch):
    monkeypatch.setattr(verify, "FINDINGS_MAX", 1)  # the result has room for one finding
    # The first job's slots only wait for a node, which explains its finding.
    await small.job("waits", schedule="@every 60s")
    # The second job moves on to slot 4 without rows for slots 1 to 3, which is a gap.
    job = await outage(small, slots=3, policy="skip")
    moved = replace(job, next_slot_us=slot_us(job, 4))
    await small.store.change_job(moved, job.version, small.clock.now_us())

    result = await verify.verify(small.services, LOCAL, verify.VerifyRequest())

    [kept] = result.findings
    assert kept.finding.kind == "gap"


@on_small_cluster()
async def test_a_check_of_one_job_does_not_continue_with_other_jobs(small, monkeypatch):
    monkeypatch.setattr(verify, "REQUEST_JOBS", 1)  # each part of a check ends after one job
    wanted = await small.job("a")
    await small.job("b")
    request = verify.VerifyRequest(job_id=wanted.id)

    check = await totals.check(small.services, LOCAL, request, pause=lambda: passes(0))

    assert check.jobs == 1


@on_small_cluster()
async def test_an_estimate_of_slots_ends_with_the_last_slot_and_not_with_the_range(small):
    """The estimate extends the pace of the first three slots to 09:55, and not to midnight."""
    schedule = readable_schedule(await small.job("a", schedule="*/5 9 * * *"))

    slots_of_a_day = count_slots(schedule, after_us=0, until_us=86_400 * US, most=3)

    assert slots_of_a_day == 12  # 09:00, 09:05, ..., 09:55
