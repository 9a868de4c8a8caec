"""What an operator chose at a release holds, whatever happens before a node acts on it."""

import dataclasses

import pytest

from everbell.domain.job import Misfire
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from support.engine_bench import passes
from support.small_cluster import DONE, on_small_cluster

HELD_S = 10


async def held(small, scope, target=None, choice=None):
    """Hold a scope for ten seconds and release it."""
    hold = await holds.add(small.services, LOCAL, scope, target)
    await passes(HELD_S)
    await holds.release(small.services, LOCAL, hold.id, choice)


def outcomes(rows, since_us, seconds):
    """Return how many slots of these seconds ran, and how many the release skipped."""
    found = [row for row in rows if since_us < row.key.slot_us <= since_us + seconds * 1_000_000]
    ran = sum(row.state == "succeeded" for row in found)
    return ran, sum(row.count for row in found if (row.state, row.reason) == ("skipped", "held"))


async def stopped(small, **given):
    """Return a job that is due every second, with its only node gone, and the time."""
    job = await small.job("a", schedule="@every 1s", overlap="queue", **given)
    await passes(0.25)  # nothing is claimed ahead yet
    small.cluster.crash(small.cluster.lives[0], "by the test")
    return job, small.clock.now_us()


async def decided(small, job):
    """Start a node and let it act on all that passed."""
    small.boot()
    await passes(20)
    return await small.rows(job)


@on_small_cluster()
async def test_each_release_decides_the_slots_that_its_own_hold_kept_back(small):
    job, since_us = await stopped(small, misfire=Misfire(policy="skip"))
    await held(small, "job", job.id, "each")
    between_us = small.clock.now_us()
    await held(small, "job", job.id, "skip")
    rows = await decided(small, job)
    assert outcomes(rows, since_us, HELD_S) == (HELD_S, 0)
    assert outcomes(rows, between_us, HELD_S) == (0, HELD_S)


@on_small_cluster()
async def test_also_the_other_way_round_and_in_every_scope(small):
    job, since_us = await stopped(small, misfire=Misfire(policy="all"))
    await held(small, "all", choice="skip")
    await held(small, "project", job.project_id, "once")
    await held(small, "job", job.id, "each")
    rows = await decided(small, job)
    seconds = [since_us + turn * HELD_S * 1_000_000 for turn in range(3)]
    assert [outcomes(rows, one, HELD_S) for one in seconds] == [
        (0, HELD_S),
        (1, HELD_S - 1),
        (HELD_S, 0),
    ]


@on_small_cluster()
async def test_a_release_under_another_hold_leaves_the_choice_to_the_last_one(small):
    job, since_us = await stopped(small)
    everything = await holds.add(small.services, LOCAL, "all")
    await passes(HELD_S)
    one = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(1)
    await holds.release(small.services, LOCAL, everything.id, "skip")
    await passes(HELD_S - 1)
    await holds.release(small.services, LOCAL, one.id, "each")
    assert outcomes(await decided(small, job), since_us, 2 * HELD_S) == (2 * HELD_S, 0)


@on_small_cluster()
async def test_skip_also_covers_a_run_that_was_claimed_just_before_the_hold(small):
    job = await small.job("a", schedule="@every 1s", delivery="at_most_once")
    await passes(0.75)  # the first slot is claimed ahead
    since_us = small.clock.now_us()
    await held(small, "job", job.id, "skip")
    await passes(5)
    assert outcomes(await small.rows(job), since_us, HELD_S) == (0, HELD_S)


@on_small_cluster()
async def test_of_holds_that_expire_during_an_outage_the_longest_decides_on_such_a_run(small):
    job = await small.job("a", schedule="@every 1s", delivery="at_most_once", overlap="queue")
    await passes(0.75)
    since_us = small.clock.now_us()
    for scope, target, seconds, then in (("job", job.id, 8, "each"), ("all", None, 4, "skip")):
        end = holds.End(since_us + seconds * 1_000_000, then)
        await holds.add(small.services, LOCAL, scope, target, end=end)
    await passes(2)
    small.cluster.crash(small.cluster.lives[0], "by the test")
    await passes(HELD_S)
    assert outcomes(await decided(small, job), since_us, 8) == (8, 0)


async def warnings_of_release(small, hold, choice):
    warnings = []
    services = dataclasses.replace(small.services, warn=warnings.append)
    await holds.release(services, LOCAL, hold.id, choice)
    return warnings


def missed_count(rows, reason):
    return sum(row.count for row in rows if (row.state, row.reason) == ("missed", reason))


@on_small_cluster()
async def test_a_manual_skip_names_the_slots_from_before_the_hold_and_records_them_as_missed(small):
    job, _ = await stopped(small, misfire=Misfire(policy="all"))
    await passes(3)
    hold = await holds.add(small.services, LOCAL, "all")
    await passes(HELD_S)

    [warning] = await warnings_of_release(small, hold, "skip")

    assert "job `a` misses 3 runs" in warning
    assert missed_count(await decided(small, job), "held") == 3


@on_small_cluster()
async def test_each_says_how_many_slots_it_cannot_run_and_records_them_as_missed(small):
    job = await small.job("a", schedule="@every 10s", overlap="replace")
    hold = await holds.add(small.services, LOCAL, "job", job.id)
    await passes(45)

    [warning] = await warnings_of_release(small, hold, "each")
    await passes(3)

    assert "job `a` misses 3 runs" in warning
    assert missed_count(await small.rows(job), "queue_full") == 3
    assert len(small.calls) == 1


@pytest.mark.parametrize("before_slot_s", [0, 3])
@on_small_cluster()
async def test_the_first_slot_after_a_hold_waits_behind_the_catch_ups(small, before_slot_s):
    small.script["a", "work"] = [(2, DONE)] * 4
    job = await small.job("a", schedule="@every 20s")
    end = holds.End(job.next_slot_us + (60 - before_slot_s) * 1_000_000, "each")
    await holds.add(small.services, LOCAL, "job", job.id, end=end)

    await passes(95)

    assert [row.state for row in await small.rows(job)] == ["succeeded"] * 4
