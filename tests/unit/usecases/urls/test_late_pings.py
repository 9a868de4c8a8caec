"""A ping after its slot's deadline, with whole nodes on virtual time."""

import pytest

from everbell.domain.jobs.policies import Needs
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from support.virtual.engine_bench import passes
from support.virtual.external_jobs import make, ping
from support.virtual.small_cluster import on_small_cluster

DAILY = "10 0 8 * * *"
"""Its first slot comes 10 seconds after the test begins."""


@pytest.mark.parametrize(
    ("kinds", "state"),
    [
        (["success"], "succeeded"),
        (["start", "success"], "succeeded"),
        (["fail", "success"], "succeeded"),
        (["fail"], "queued"),
    ],
)
@on_small_cluster()
async def test_only_a_late_success_starts_the_job_that_needs_the_slot(small, kinds, state):
    backup = await make(small, schedule=DAILY, grace_s=5)
    report = await small.job("report", schedule=DAILY, needs=Needs(jobs=("backup",)))
    await small.ended(backup)

    for kind in kinds:
        await ping(small, backup, kind)
        await passes(3)
    await passes(5)

    assert [run.state for run in await small.rows(report)] == [state]
    assert "manual" not in {run.trigger for run in await small.rows(backup)}


@on_small_cluster()
async def test_a_late_success_counts_for_the_slot_that_began_with_its_rid(small):
    backup = await make(small, schedule="@every 30s", grace_s=5, timeout_s=5)
    await passes(31)
    first = await ping(small, backup, "start", rid="a")
    await small.ended(backup, 2)

    late = await ping(small, backup, "success", rid="a")

    assert late.slot_us == first.slot_us


@on_small_cluster()
async def test_a_late_success_counts_for_the_last_of_many_paused_slots(small):
    backup = await make(small, schedule="@every 200s", grace_s=5)
    hold = await holds.add(small.services, LOCAL, "job", backup.id)
    await passes(12 * 200 + 20)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    *_, skipped = await small.ended(backup)

    late = await ping(small, backup)
    await passes(3)

    assert late.slot_us == (skipped.until_us or skipped.key.slot_us)
    assert (await small.store.get_run(late)).state == "succeeded"


@on_small_cluster()
async def test_another_ping_after_a_success_is_a_separate_run(small):
    backup = await make(small, schedule=DAILY)
    await passes(11)
    slot = await ping(small, backup)
    await passes(40)

    other = await ping(small, backup)

    assert other.slot_us > slot.slot_us
