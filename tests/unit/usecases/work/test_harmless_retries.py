"""On virtual time: a repair costs no new slot, and runs nothing that a check forbids."""

import pytest

from everbell.domain.jobs.policies import Misfire, Needs
from everbell.domain.ledger.why import reason_text
from everbell.domain.runs.waiting import Wait
from everbell.domain.times import US, iso
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.runs import runs
from everbell.usecases.work.backfill import BackfillRequest
from support.callers.backfills import backfill
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import CHECK, DONE, FAILED, on_small_cluster

pytestmark = pytest.mark.first_case_is_basic

EVERY_5_S = "*/5 * * * * *"
EACH_SLOT = Misfire(policy="all")
NOTHING = FAILED
"""From a check, exit code 1 means that there is nothing to do."""


async def by_failed_retry(small, _job):
    await small.retry_failed()


async def by_run_retry(small, job):
    for row in await small.rows(job):
        if row.state in {"failed", "skipped"}:
            await runs.retry(small.services, LOCAL, row.id)


async def by_backfill(small, job):
    request = BackfillRequest(from_us=job.created_us, to_us=small.clock.now_us())
    await backfill(small.services, LOCAL, await small.store.get_job(job.id), request)


async def with_failed_slots(small, then_lasts_s, **fields):
    """Return a job whose first seven slots have failed, and whose later runs succeed."""
    small.script["export", "work"] = [(0, FAILED)] * 7 + [(then_lasts_s, DONE)]
    job = await small.job("export", schedule=EVERY_5_S, **fields)
    await passes(36)
    return job


async def in_state(small, job, state):
    return [row for row in await small.rows(job) if row.state == state]


@pytest.mark.parametrize("repair", [by_failed_retry, by_run_retry, by_backfill])
@pytest.mark.parametrize("lasts_s", [2, 4])
@pytest.mark.parametrize("needs", [None, Needs(jobs=("dump",))], ids=["alone", "needs"])
@on_small_cluster()
async def test_each_slot_succeeds_once_during_a_repair(small, repair, lasts_s, needs):
    await small.job("dump", schedule=EVERY_5_S)
    job = await with_failed_slots(small, lasts_s, misfire=EACH_SLOT, needs=needs)

    await repair(small, job)
    await passes(203)

    done = [(row.key.slot_us - BASE_US) // US for row in await in_state(small, job, "succeeded")]
    assert done == list(range(5, 240, 5))


@on_small_cluster()
async def test_a_waiting_slot_names_the_repair(small):
    # With a short window, the job doesn't queue all its slots anyway.
    job = await with_failed_slots(small, 2, misfire=Misfire(policy="all", window_s=3600))

    await small.retry_failed()
    await passes(5)

    assert reason_text((await small.rows(job))[-1]) == Wait.REPAIR.waiting_text


@on_small_cluster()
async def test_a_job_that_owes_only_its_latest_slot_still_skips(small):
    job = await with_failed_slots(small, 2)

    await by_run_retry(small, job)
    await passes(30)

    assert len(await in_state(small, job, "skipped")) == 3


async def with_held_slots(small, count, **fields):
    """Return a job with a check, all of whose slots were skipped for a hold."""
    fields = {"schedule": f"1-{count} 0 * * * *", "misfire": EACH_SLOT, **fields}
    job = await small.job("export", check=CHECK, **fields)
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(count + 5)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await passes(5)
    return job


@pytest.mark.parametrize(
    ("count", "fields"),
    [(2, {}), (15, {}), (1, {"schedule": f"@at {iso(BASE_US + 2 * US)}"})],
    ids=["rows", "a range", "one time"],
)
@pytest.mark.parametrize(("answer", "steps"), [(NOTHING, ["check"]), (DONE, ["check", "work"])])
@on_small_cluster()
async def test_a_slot_that_never_started_gets_its_check_once(small, count, fields, answer, steps):
    small.script["export", "check"] = [(0, answer)]
    await with_held_slots(small, count, **fields)

    for _ in range(2):
        await small.retry_failed()
        await passes(20)

    assert [kind for _, kind, _ in small.calls] == steps * count


@on_small_cluster()
async def test_a_slot_that_gave_up_waiting_gets_its_check(small):
    small.script = {("dump", "work"): [(0, FAILED), (0, DONE)], ("load", "check"): [(0, NOTHING)]}
    await small.job("dump", schedule="5 0 * * * *")
    needs = Needs(jobs=("dump",), wait_s=10.0)
    await small.job("load", schedule="5 0 * * * *", needs=needs, check=CHECK)
    await passes(30)

    await small.retry_failed()
    await passes(20)

    assert [kind for name, kind, _ in small.calls if name == "load"] == ["check"]


@on_small_cluster()
async def test_a_check_that_has_found_work_is_not_asked_again(small):
    small.script["export", "work"] = [(0, FAILED), (0, DONE)]
    await small.job("export", schedule="5 0 * * * *", check=CHECK)
    await passes(10)

    await small.retry_failed()
    await passes(10)

    assert [kind for _, kind, _ in small.calls] == ["check", "work", "work"]


@pytest.mark.parametrize("repair", [by_run_retry, by_backfill])
@on_small_cluster()
async def test_a_person_who_names_the_run_overrides_the_check(small, repair):
    job = await with_held_slots(small, 2)

    await repair(small, job)
    await passes(10)

    assert [kind for _, kind, _ in small.calls] == ["work", "work"]
