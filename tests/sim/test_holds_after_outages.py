"""Timed holds on a machine without NTP, whose node can't yet trust its clock after an outage.

The cluster starts at 08:00.
"""

from everbell.domain.times import US
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import on_small_cluster

CONFIRMATION_S = 600
OUTAGE_S = 120


async def job_with_confirmed_clock(small):
    await passes(CONFIRMATION_S + 5)
    return await small.job("tick", schedule="*/10 * * * * *")


async def outage(small):
    await small.cluster.stop(small.cluster.lives[0], 1)
    await passes(OUTAGE_S)
    small.boot()
    await passes(5)


async def hold_for(small, seconds, choice):
    end = holds.End(small.clock.now_us() + seconds * US, choice)
    await holds.add(small.services, LOCAL, "all", None, end=end)
    small.cluster.shared.writes += 1  # the node notices that another process has written


@on_small_cluster()
async def test_a_hold_that_begins_after_the_outage_ends_on_time(small):
    await job_with_confirmed_clock(small)
    await outage(small)

    await hold_for(small, 13, "each")
    await passes(14)

    assert await small.store.list_holds() == []


@on_small_cluster()
async def test_a_hold_that_ends_late_runs_each_slot_that_it_has_blocked(small):
    job = await job_with_confirmed_clock(small)
    await hold_for(small, OUTAGE_S + 30, "each")

    await outage(small)
    await passes(2 * OUTAGE_S)

    assert len(small.begun) > 30
    assert "missed" not in {run.state for run in await small.rows(job)}


@on_small_cluster()
async def test_a_hold_that_ends_late_skips_no_slot_after_its_end(small):
    await passes(CONFIRMATION_S + 5)
    await small.job("nightly", schedule="13 8 * * *")
    await hold_for(small, OUTAGE_S + 30, "skip")  # until 08:12:35

    await outage(small)
    await passes(2 * OUTAGE_S)

    assert [name for name, _ in small.begun] == ["nightly"]
