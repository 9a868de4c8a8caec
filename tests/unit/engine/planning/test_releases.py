"""What happens to the slots that passed during a hold, once it is released.

The operator chooses at the release: `skip` them all, run the latest `once`, or run `each`. That
choice must count even if no node is alive to act on it, and other holds follow.
"""

import dataclasses
from typing import NamedTuple

import pytest

from everbell.domain.jobs.policies import Misfire
from everbell.domain.times import US
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import DONE, on_small_cluster


class Slots(NamedTuple):
    """How many slots have run, and how many a release has skipped."""

    ran: int
    skipped: int


def slots_of(rows, *, since_us, seconds=10):
    """Count the slots of a stretch of time. One row can stand for many skipped slots."""
    inside = [row for row in rows if since_us < row.key.slot_us <= since_us + seconds * US]
    skipped = [row for row in inside if (row.state, row.reason) == ("skipped", "held")]
    return Slots(
        ran=sum(row.state == "succeeded" for row in inside),
        skipped=sum(row.count for row in skipped),
    )


def missed_count(rows, reason):
    return sum(row.count for row in rows if (row.state, row.reason) == ("missed", reason))


def crash_the_node(small):
    small.cluster.crash(small.cluster.lives[0], "by the test")


async def job_without_a_node(small, **fields):
    """Return a job that is due every second. The only node crashes before it claims a slot."""
    job = await small.job("a", schedule="@every 1s", overlap="queue", **fields)
    await passes(0.25)
    crash_the_node(small)
    return job


async def hold_for_ten_seconds(small, scope, target=None, *, release):
    """Return when the hold began."""
    began_us = small.clock.now_us()
    hold = await holds.add(small.services, LOCAL, scope, target)
    await passes(10)
    await holds.release(small.services, LOCAL, hold.id, release)
    return began_us


async def rows_after_a_restart(small, job):
    small.boot()
    await passes(20)
    return await small.rows(job)


async def release_and_get_warnings(small, hold, choice):
    warnings = []
    services = dataclasses.replace(small.services, warn=warnings.append)
    await holds.release(services, LOCAL, hold.id, choice)
    return warnings


@on_small_cluster()
async def test_each_release_decides_the_slots_that_its_own_hold_kept_back(small):
    job = await job_without_a_node(small, misfire=Misfire(policy="skip"))

    first_us = await hold_for_ten_seconds(small, "job", job.id, release="each")
    second_us = await hold_for_ten_seconds(small, "job", job.id, release="skip")

    rows = await rows_after_a_restart(small, job)
    assert slots_of(rows, since_us=first_us) == Slots(ran=10, skipped=0)
    assert slots_of(rows, since_us=second_us) == Slots(ran=0, skipped=10)


@on_small_cluster()
async def test_releases_of_every_scope_override_a_policy_that_would_run_all_slots(small):
    job = await job_without_a_node(small, misfire=Misfire(policy="all"))

    global_us = await hold_for_ten_seconds(small, "all", release="skip")
    project_us = await hold_for_ten_seconds(small, "project", job.project_id, release="once")
    job_us = await hold_for_ten_seconds(small, "job", job.id, release="each")

    rows = await rows_after_a_restart(small, job)
    assert slots_of(rows, since_us=global_us) == Slots(ran=0, skipped=10)
    assert slots_of(rows, since_us=project_us) == Slots(ran=1, skipped=9)
    assert slots_of(rows, since_us=job_us) == Slots(ran=10, skipped=0)


@on_small_cluster()
async def test_of_two_overlapping_holds_the_last_release_decides_all_slots(small):
    job = await job_without_a_node(small)
    began_us = small.clock.now_us()
    global_hold = await holds.add(small.services, LOCAL, "all")
    await passes(10)
    job_hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(1)

    await holds.release(small.services, LOCAL, global_hold.id, "skip")
    await passes(9)
    await holds.release(small.services, LOCAL, job_hold.id, "each")

    rows = await rows_after_a_restart(small, job)
    assert slots_of(rows, since_us=began_us, seconds=20) == Slots(ran=20, skipped=0)


@on_small_cluster()
async def test_skip_also_covers_a_run_that_was_claimed_just_before_the_hold(small):
    job = await small.job("a", schedule="@every 1s", delivery="at_most_once")
    await passes(0.75)  # a node claims a slot half a second ahead

    began_us = await hold_for_ten_seconds(small, "job", job.id, release="skip")
    await passes(5)

    assert slots_of(await small.rows(job), since_us=began_us) == Slots(ran=0, skipped=10)


@on_small_cluster()
async def test_if_two_holds_expire_during_an_outage_the_longer_decides_even_a_claimed_run(small):
    job = await small.job("a", schedule="@every 1s", delivery="at_most_once", overlap="queue")
    await passes(0.75)  # a node claims a slot half a second ahead
    began_us = small.clock.now_us()
    await holds.add(small.services, LOCAL, "job", job.id, end=holds.End(began_us + 8 * US, "each"))
    await holds.add(small.services, LOCAL, "all", end=holds.End(began_us + 4 * US, "skip"))
    await passes(2)

    crash_the_node(small)
    await passes(10)

    rows = await rows_after_a_restart(small, job)
    assert slots_of(rows, since_us=began_us, seconds=8) == Slots(ran=8, skipped=0)


@on_small_cluster()
async def test_skip_warns_of_overdue_slots_from_before_the_hold_and_records_them_as_missed(small):
    job = await job_without_a_node(small, misfire=Misfire(policy="all"))
    await passes(3)  # three slots are overdue when the hold begins
    hold = await holds.add(small.services, LOCAL, "all")
    await passes(10)

    [warning] = await release_and_get_warnings(small, hold, "skip")

    assert "job `a` misses 3 runs" in warning
    assert missed_count(await rows_after_a_restart(small, job), "held") == 3


@on_small_cluster()
async def test_each_warns_of_the_slots_that_it_cannot_run_and_records_them_as_missed(small):
    # Four slots pass. With `replace`, only the newest of them can run.
    job = await small.job("a", schedule="@every 10s", overlap="replace")
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(45)

    [warning] = await release_and_get_warnings(small, hold, "each")
    await passes(3)

    assert "job `a` misses 3 runs" in warning
    assert missed_count(await small.rows(job), "queue_full") == 3
    assert len(small.calls) == 1


@pytest.mark.parametrize("hold_ends_before_slot_s", [0, 3])
@on_small_cluster()
async def test_the_first_slot_after_a_hold_waits_behind_the_catch_ups(
    small, hold_ends_before_slot_s
):
    # Three held slots take two seconds each, so they still run when the fourth is due.
    small.script["a", "work"] = [(2, DONE)] * 4
    job = await small.job("a", schedule="@every 20s")
    fourth_slot_us = job.next_slot_us + 60 * US
    end = holds.End(fourth_slot_us - hold_ends_before_slot_s * US, "each")
    await holds.add(small.services, LOCAL, "job", job.id, end=end)

    await passes(95)

    assert [row.state for row in await small.rows(job)] == ["succeeded"] * 4
