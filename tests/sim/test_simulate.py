"""`everbell simulate` predicts what a real node does.

Times are in *ticks* of 12 seconds from 08:00, when the cluster starts. The job is due every ten
ticks, so it has a usual duration after its run at 10. No node runs from 25 to 55.
"""

import math

import pytest

from everbell.domain.jobs.policies import Misfire, Needs, Then
from everbell.domain.times import US
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger.simulate import SimulateRequest, simulate
from everbell.usecases.runs import future_runs
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, on_small_cluster

TICK_S = 12
ALL = Misfire(policy="all")


async def until(small, tick):
    await passes((BASE_US + tick * TICK_S * US - small.clock.now_us()) / US)


def tick_of(at_us):
    return None if at_us is None else (at_us - BASE_US) // US // TICK_S


@pytest.mark.parametrize(
    ("takes_s", "fields"),
    [
        pytest.param(0, {"misfire": ALL}, id="all, instant"),
        pytest.param(12, {"misfire": ALL}, id="all, one after another"),
        pytest.param(72, {}, id="cut, latest"),
        pytest.param(72, {"misfire": ALL}, id="cut, all"),
        pytest.param(72, {"misfire": Misfire(policy="skip")}, id="cut, skip"),
        pytest.param(72, {"delivery": "at_most_once"}, id="cut, at most once"),
    ],
)
@on_small_cluster()
async def test_each_slot_ends_as_predicted(small, takes_s, fields):
    job = await small.job("sync", schedule="*/2 * * * *", **fields)
    small.script["sync", "work"] = [(takes_s, DONE)]
    await until(small, 19)
    prediction = await simulate(small.services, LOCAL, SimulateRequest(down=("08:05-08:11",)))
    # The last start of each slot, and None if it has no result.
    predicted = {
        tick_of(fate.outcome.slot_us): tick_of(fate.outcome.at_us)
        for fate in prediction.jobs[0].outcomes
    }

    await until(small, 25)
    small.cluster.crash(small.cluster.lives[0], "power")
    await until(small, 55)
    small.boot()
    await until(small, 87)

    happened = {
        tick_of(run.key.slot_us): tick_of(run.started_us if run.state == "succeeded" else None)
        for run in (await small.rows(job))[1:6]
    }
    assert {slot: predicted[slot] for slot in happened} == happened


async def first_quiet_minute(small):
    """Return when the longest window of the day begins, in minutes from 08:00, if runs take 10."""
    answer = await simulate(small.services, LOCAL, SimulateRequest(down=(), takes_s=600))
    return (answer.quiet.day[0].from_us - BASE_US) / US / 60


@on_small_cluster()
async def test_a_quiet_window_begins_after_a_run_with_a_random_delay(small):
    job = await small.job("dump", schedule="0 9 * * *", jitter_s=3600)

    end_minute = (job.next_slot_us - BASE_US) / US / 60 + 10
    assert await first_quiet_minute(small) == math.ceil(end_minute)


@on_small_cluster()
async def test_a_quiet_window_begins_after_a_follower(small):
    await small.job("upload")
    await small.job("dump", schedule="0 9 * * *", then=(Then("upload", delay_s=60),))

    assert await first_quiet_minute(small) == 60 + 10 + 1 + 10


@on_small_cluster()
async def test_a_quiet_window_begins_after_a_job_that_waits_for_another(small):
    await small.job("dump", schedule="0 9 * * *")
    await small.job("report", schedule="0 9 * * *", needs=Needs(jobs=("dump",)))

    assert await first_quiet_minute(small) == 60 + 10 + 10


@on_small_cluster()
async def test_a_quiet_window_begins_after_a_run_that_was_requested_for_a_time(small):
    job = await small.job("dump")
    await future_runs.run_at(small.services, LOCAL, job, BASE_US + 3600 * US)

    assert await first_quiet_minute(small) == 60 + 10
