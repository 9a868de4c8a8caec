"""``backfill``, ``why`` and ``verify`` after outages, holds and changes of the schedule."""

import dataclasses

import pytest
from msgspec.structs import replace

from everbell.domain.errors import ConflictError
from everbell.domain.job import US, Misfire
from everbell.shapes.job import Draft
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.ledger import totals, verify
from everbell.usecases.ledger.backfill import BackfillRequest, backfill
from everbell.usecases.ledger.explain_run import why
from everbell.usecases.ledger.timeline import count_slots, schedule_of
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, on_small_cluster

INTERVAL_S = 60


def slot_us(job, number):
    return job.created_us + number * INTERVAL_S * US


async def outage(small, slots, policy):
    """Return a job whose first slots have passed without a node."""
    misfire = Misfire(policy=policy)
    job = await small.job("a", schedule=f"@every {INTERVAL_S}s", overlap="queue", misfire=misfire)
    small.cluster.crash(small.cluster.lives[0], "by the test")
    await passes(slots * INTERVAL_S + 20)
    return job


async def fill(small, job, from_us=None, to_us=None, **options):
    """Backfill a job; return the result and its warnings."""
    warnings = []
    services = dataclasses.replace(small.services, warn=warnings.append)
    request = BackfillRequest(from_us or job.created_us, to_us or small.clock.now_us(), **options)
    filled = await backfill(services, LOCAL, await small.store.get_job(job.id), request)
    return filled, " ".join(warnings)


@pytest.mark.parametrize(
    ("policy", "release"),
    [("latest", None), ("all", None), ("skip", None), ("skip", "each"), ("all", "skip")],
)
@on_small_cluster()
async def test_a_slot_is_either_backfilled_or_caught_up(small, policy, release):
    hold = await holds.add(small.services, LOCAL, "all") if release else None
    job = await outage(small, 3, policy)
    if hold:
        await holds.release(small.services, LOCAL, hold.id, release)
    filled, warnings = await fill(small, job)
    small.boot()
    await passes(20)
    ran = sorted(work.run.key.slot_us for work in small.given)
    assert ran == [slot_us(job, number) for number in (1, 2, 3)]
    assert len(filled.slots) + filled.waiting == 3
    assert bool(warnings) == bool(filled.waiting)


@on_small_cluster()
async def test_a_backfill_of_held_slots_warns_about_the_release(small):
    hold = await holds.add(small.services, LOCAL, "all")
    job = await outage(small, 3, "all")
    _, warnings = await fill(small, job)
    assert f"everbell hold release {hold.id}` releases all jobs" in warnings
    await holds.release(small.services, LOCAL, hold.id, "skip")
    small.boot()
    await passes(20)
    assert len(small.given) == 3


@on_small_cluster()
async def test_a_backfill_does_not_repeat_the_work_of_an_earlier_schedule(small):
    job = await small.job("a", schedule="@every 10s")
    await passes(35)
    draft = Draft(definition=replace(job.definition, jitter_s=1))
    await jobs.change(small.services, LOCAL, job.id, lambda _: draft)
    with pytest.raises(ConflictError, match="schedule"):
        await fill(small, job)
    planned, warnings = await fill(small, job, dry_run=True)
    assert "schedule" in warnings
    first_us = planned.slots[0].slot_us
    await fill(small, job, first_us, first_us)
    await passes(2)
    assert len(small.given) == 4


async def missed_range(small):
    job = await outage(small, 15, "skip")
    small.boot()
    await passes(10)
    assert [row.count for row in await small.rows(job)] == [15]
    return job


@pytest.mark.parametrize("first", [1, 5])
@on_small_cluster()
async def test_a_backfill_knows_each_slot_of_a_missed_range(small, first):
    job = await missed_range(small)
    filled, _ = await fill(small, job, slot_us(job, first), dry_run=True)
    assert {slot.before for slot in filled.slots} == {"missed (misfire)"}


@pytest.mark.parametrize("backfilled", [1, 5])
@on_small_cluster()
async def test_why_names_a_backfill_only_for_its_own_slot_of_a_range(small, backfilled):
    job = await missed_range(small)
    await fill(small, job, slot_us(job, backfilled), slot_us(job, backfilled))
    await passes(5)
    for number in (1, 5):
        answer = await why(small.services, job, slot_us(job, number))
        assert ("backfill1" in answer.hint) == (number == backfilled)
    assert (await why(small.services, job)).verdict.state == "missed"


@on_small_cluster()
async def test_why_names_the_run_that_blocks_many_slots(small):
    small.script["a", "work"] = [(100, DONE)]
    job = await small.job("a", schedule="@every 1s", timeout_s=200)
    await passes(60.5)
    answer = await why(small.services, job)
    assert [run.key for run in answer.beside] == [small.given[0].run.key]


@on_small_cluster()
async def test_why_names_the_zone_of_a_prefix(small):
    job = await small.job("a", schedule="CRON_TZ=Asia/Tokyo 0 9 * * *")
    await passes(1)
    assert "in UTC" not in " ".join((await why(small.services, job)).facts)


@on_small_cluster()
async def test_explained_findings_hide_no_gap(small, monkeypatch):
    monkeypatch.setattr(verify, "FINDINGS_MAX", 1)

    await small.job("waits", schedule="@every 60s")
    job = await outage(small, 3, "skip")
    moved = replace(job, next_slot_us=slot_us(job, 4))
    await small.store.change_job(moved, job.version, small.clock.now_us())
    result = await verify.verify(small.services, LOCAL, verify.VerifyRequest())
    assert [found.finding.kind for found in result.findings] == ["gap"]


@on_small_cluster()
async def test_a_long_check_keeps_its_filter(small, monkeypatch):
    monkeypatch.setattr(verify, "REQUEST_JOBS", 1)

    request = verify.VerifyRequest(job_id=(await small.job("a")).id)
    await small.job("b")
    assert (await totals.check(small.services, LOCAL, request, lambda: passes(0))).jobs == 1


@on_small_cluster()
async def test_an_estimate_of_slots_ends_with_the_last_one(small):
    schedule = schedule_of(await small.job("a", schedule="*/5 9 * * *"))
    assert count_slots(schedule, 0, 86_400 * US, 3) == 12
