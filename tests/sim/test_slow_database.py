"""A database that answers every call slowly makes jobs late, but doesn't stop them.

That happens in the queue of a pooler, or on a slow connection. The stories play in virtual time.
"""

import dataclasses

import pytest
from msgspec.structs import replace

from everbell.bootstrap.pooler_lease import POOLER_LEASE_S
from everbell.bootstrap.watches.own_problems import own_problems
from everbell.domain.jobs.actions import HttpAction
from everbell.domain.times import US
from everbell.telemetry.disk import DatabaseDisk
from everbell.usecases import holds
from everbell.usecases.context import LOCAL, NoSignals
from support.sim.agent_site import with_agent
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, on_small_cluster

DIRECT_LEASE_S = 6.0
EACH_MINUTE = "* * * * *"
KINDS = [
    pytest.param({}, id="plain"),
    pytest.param({"delivery": "at_most_once"}, id="stores its start"),
    pytest.param({"check": HttpAction(url="http://check.test/")}, id="with a check"),
]


async def boot_on_slow_database(small, wait_s, lease_s=POOLER_LEASE_S):
    cluster = small.cluster
    cluster.settings = replace(cluster.settings, node=replace(cluster.settings.node, lease=lease_s))
    node = small.boot()
    await passes(5)
    cluster.faults.round_trip_s = wait_s
    return node


def started_slots_s(small):
    actions = [work for work in small.given if not isinstance(work.action, HttpAction)]
    return [(work.run.key.slot_us - BASE_US) // US for work in actions]


def problem_codes(node):
    return [problem.code for problem in own_problems(node.engine, "n0", DatabaseDisk(None))]


@pytest.mark.parametrize("fields", KINDS)
@pytest.mark.parametrize(
    ("wait_s", "lease_s"),
    [(0.5, POOLER_LEASE_S), (1.1, POOLER_LEASE_S), (2.6, POOLER_LEASE_S), (1.5, DIRECT_LEASE_S)],
)
@on_small_cluster(nodes=0)
async def test_each_slot_runs_once(small, wait_s, lease_s, fields):
    await small.job("tick", schedule=EACH_MINUTE, **fields)
    node = await boot_on_slow_database(small, wait_s, lease_s)

    await passes(345)

    assert started_slots_s(small) == [60, 120, 180, 240, 300]
    assert problem_codes(node) == []


@on_small_cluster(nodes=0)
async def test_runs_start_although_other_jobs_change_all_the_time(small):
    await small.job("tick", schedule=EACH_MINUTE)
    other = await small.job("other")
    await boot_on_slow_database(small, 1.1)

    for _ in range(170):
        hold = await holds.add(small.services, LOCAL, "job", other.id)
        await holds.release(small.services, LOCAL, hold.id, "skip")
        small.cluster.shared.writes += 1
        await passes(1)

    assert started_slots_s(small) == [60, 120]


@on_small_cluster(nodes=0)
async def test_a_direct_node_continues_after_a_gap_in_its_lease(small):
    await small.job("tick", schedule=EACH_MINUTE)
    await boot_on_slow_database(small, 1.5, DIRECT_LEASE_S)
    await passes(54)

    small.cluster.faults.outage = True
    await passes(10)
    small.cluster.faults.outage = False
    await passes(100)

    assert started_slots_s(small) == [60, 120]


@on_small_cluster(nodes=0, workers=1)
async def test_one_late_reply_does_not_start_a_run_that_was_held_meanwhile(small):
    first = await small.job("first")
    held = await small.job("held")
    small.script["first", "work"] = [(3, DONE)]
    node = await boot_on_slow_database(small, 0)
    await small.start(first)
    await small.start(held)
    await passes(0.5)

    # The reply to one poll takes 3 s, and is outdated by then.
    read_counter = node.store.change_counter

    async def late_reply():
        node.store.change_counter = read_counter
        counter = await read_counter()
        await holds.add(
            dataclasses.replace(small.services, signals=NoSignals()), LOCAL, "job", held.id
        )
        small.cluster.shared.writes += 1
        await passes(3)
        return counter

    node.store.change_counter = late_reply
    await passes(20)

    assert [name for name, _ in small.begun] == ["first"]


@on_small_cluster(nodes=0, workers=1)
async def test_runs_that_wait_for_a_worker_are_not_a_problem_of_the_server(small):
    await small.job("long", schedule=EACH_MINUTE, overlap="allow")
    small.script["long", "work"] = [(1000, DONE)]
    node = await boot_on_slow_database(small, 0)

    codes = set()
    for _ in range(300):
        await passes(1)
        codes.update(problem_codes(node))

    assert codes == set()


@with_agent
async def test_an_agent_starts_its_run(site):
    site.duration_s = 1
    site.cluster.faults.round_trip_s = 1.5
    await passes(60)

    await site.run_once()
    run = await site.run_after(120)

    assert run.state == "succeeded"
    assert site.starts == [1]
