"""When a run stops waiting for the job that it needs, and *gives up*.

In each test, `bill` needs `load`. Time is virtual: it starts at 08:00:00.5, and both jobs are due
at 08:00:02. `load` gets one (seconds, outcome) for each attempt. An *outage* is a time in which no
node starts runs; it doesn't count as waiting.
"""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.config.schema import NodeSettings
from everbell.domain.jobs.policies import Needs
from everbell.domain.times import US
from everbell.engine.cluster.outages import end_outage
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import BASE_US, DONE, FAILED, on_small_cluster

DAILY = "2 0 8 * * *"
EVERY_2_MINUTES = "2 */2 * * * *"
SLOT_US = BASE_US + 2 * US


async def pipeline(small, *, wait_s, load=((0, FAILED),), schedule=DAILY):
    """Create both jobs, and return `bill`. By default, `load` fails at once."""
    small.script["load", "work"] = list(load)
    await small.job("load", schedule=schedule)
    return await small.job("bill", schedule=schedule, needs=Needs(jobs=("load",), wait_s=wait_s))


async def crash_all_nodes(small, *, seconds):
    lives = dict(small.cluster.lives)
    for life in lives.values():
        small.cluster.crash(life, "test")
    await passes(seconds)
    for position in lives:
        small.boot(position)


async def stop_all_nodes(small, *, seconds):
    lives = dict(small.cluster.lives)
    for life in lives.values():
        await small.cluster.stop(life, 0)
    await passes(seconds)
    for position in lives:
        small.boot(position)


async def lose_the_database(small, *, seconds):
    lives = list(small.cluster.lives.values())
    for life in lives:
        small.cluster.cut(life, "silent")
    await passes(seconds)
    for life in lives:
        small.cluster.cut(life, "open")


async def set_wait(small, job, wait_s):
    def edit(old):
        return Draft(definition=replace(old.definition, needs=Needs(jobs=("load",), wait_s=wait_s)))

    await jobs.change(small.services, LOCAL, job.id, edit)


async def gives_up_after_s(small, job):
    """Wait until the job's first run gives up, and return the seconds since its slot."""
    run, *_ = await small.ended(job, seconds=600)
    assert run.state == "failed"
    assert run.reason == "needs"
    return (run.finished_us - SLOT_US) / US


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(
    ("outage", "first_attempt_s"),
    # Without its database, a node continues `load`, so that attempt has to outlast the outage.
    [(crash_all_nodes, 4), (stop_all_nodes, 4), (lose_the_database, 64)],
)
@on_small_cluster()
async def test_a_pipeline_continues_after_an_outage_that_is_longer_than_its_wait(
    small, outage, first_attempt_s, nodes
):
    bill = await pipeline(small, wait_s=10, load=[(first_attempt_s, DONE), (4, DONE)])
    await passes(3)

    await outage(small, seconds=60)

    [run] = await small.ended(bill)
    assert run.state == "succeeded"


@pytest.mark.parametrize("outage", [crash_all_nodes, stop_all_nodes, lose_the_database])
@on_small_cluster()
async def test_an_outage_extends_the_wait_by_its_own_length(small, outage):
    bill = await pipeline(small, wait_s=100)
    await passes(60)

    await outage(small, seconds=200)

    # The margin covers the time since the last heartbeat, and two leases of 6 s for a takeover.
    assert 100 + 200 <= await gives_up_after_s(small, bill) < 100 + 200 + 20


@on_small_cluster()
async def test_two_nodes_that_return_together_give_at_most_one_whole_wait(small):
    await pipeline(small, wait_s=100)
    await passes(10)
    await small.cluster.stop(small.cluster.lives[0], 0)
    await passes(200)
    return_us = small.clock.now_us()

    # Each node sees the outage, because neither has written its heartbeat yet.
    await end_outage(small.store, small.clock, NodeSettings(), "sim", return_us)
    await end_outage(small.store, small.clock, NodeSettings(), "sim", return_us)

    [waiting] = await small.store.waiting_runs(0, 10)
    assert waiting.due_us == return_us + 100 * US


@on_small_cluster()
async def test_the_time_in_which_a_node_only_finishes_its_runs_is_an_outage(small):
    wait_s, outage_s = 45, 75
    small.script["backup", "work"] = [(200, DONE)]
    await small.start(await small.job("backup"))
    bill = await pipeline(small, wait_s=wait_s)
    await passes(10)

    # The only node starts nothing more, but stays up for `backup`. Its successor comes late.
    engine = small.cluster.lives[0].engine
    engine.step_aside(pid=4711)
    finishing = asyncio.create_task(engine.finish_runs())
    await passes(outage_s)
    small.boot(1)

    assert wait_s + outage_s <= await gives_up_after_s(small, bill) < wait_s + outage_s + 5
    await finishing


@on_small_cluster(nodes=2)
async def test_restarting_one_of_two_nodes_does_not_extend_the_wait(small):
    bill = await pipeline(small, wait_s=100)
    await passes(10)

    small.cluster.crash(small.cluster.lives[0], "test")
    await passes(50)
    small.boot(0)

    assert 100 <= await gives_up_after_s(small, bill) < 102


@pytest.mark.parametrize(
    ("schedule", "new_waits_s", "end_s"),
    [
        pytest.param(DAILY, [200], 200, id="longer"),
        pytest.param(DAILY, [30], 30, id="shorter"),
        pytest.param(DAILY, [200, 40], 40, id="the last change counts"),
        pytest.param(DAILY, [1], 8, id="already over, so it ends at the change"),
        pytest.param(EVERY_2_MINUTES, [500], 108, id="at most 90 % of the 120 s to the next slot"),
    ],
)
@pytest.mark.system
@on_small_cluster(nodes=2)
async def test_changing_the_wait_moves_its_end(small, schedule, new_waits_s, end_s):
    bill = await pipeline(small, wait_s=60, schedule=schedule)

    # The first change is at 08:00:10, which is 8 s after the slot.
    for wait_s in new_waits_s:
        await passes(9.5)
        await set_wait(small, bill, wait_s)

    assert end_s <= await gives_up_after_s(small, bill) < end_s + 2


@on_small_cluster()
async def test_a_retry_waits_from_its_own_start_when_the_wait_changes(small):
    bill = await pipeline(small, wait_s=10)
    [gave_up] = await small.ended(bill)

    await runs.retry(small.services, LOCAL, gave_up.id)
    await set_wait(small, bill, 50)

    _, retry = await small.ended(bill, count=2)
    assert 50 * US <= retry.finished_us - gave_up.finished_us < 52 * US


@on_small_cluster()
async def test_a_wait_that_was_lengthened_during_an_outage_counts(small):
    bill = await pipeline(small, wait_s=10)
    await passes(5)

    await small.cluster.stop(small.cluster.lives[0], 0)
    await set_wait(small, bill, 100)
    await passes(50)
    small.boot()

    assert 100 + 50 <= await gives_up_after_s(small, bill) < 100 + 50 + 5
