"""A wait lasts as long as it was meant to, whichever clock is wrong.

The stories play in virtual time, like those in `test_clock_differences.py`. Each request goes
through the API of a node, or through a command that opens the database itself.
"""

import dataclasses
from typing import NamedTuple

import pytest

from everbell.bootstrap.stored_run_times import StoredRunTimes
from everbell.core.pipelines.chains import followers
from everbell.domain.jobs.policies import Then
from everbell.domain.times import US
from everbell.engine.base.node_clock import DatabaseClock
from everbell.ports.store_clock import StoreTime
from everbell.testing.virtual import SimClock
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.run_time import by_run_time
from everbell.usecases.runs import future_runs
from support.virtual.clock_story import Story
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import on_small_cluster

HOUR_S = 3600
WAIT_S = 300
POLL_S = 2.5
"""A node finds the end of a wait within this time."""


class Clocks(NamedTuple):
    """How far each clock is ahead (s). Node 0 gets the requests, unless a command makes them."""

    nodes: tuple[float, ...]
    database: float = 0
    command: float | None = None
    with_ntp: tuple[int, ...] = ()


LAYOUTS = [
    pytest.param(Clocks((0,)), id="all right"),
    pytest.param(Clocks((-600,)), id="only node behind"),
    pytest.param(Clocks((600,)), id="only node ahead"),
    pytest.param(Clocks((0,), database=600), id="database ahead"),
    pytest.param(Clocks((0,), database=-600), id="database behind"),
    pytest.param(Clocks((-600, 0)), id="asked node behind"),
    pytest.param(Clocks((0, -600)), id="other node behind"),
    pytest.param(Clocks((-600, -30)), id="both nodes behind"),
    pytest.param(Clocks((0, 0), database=-600, with_ntp=(1,)), id="other node has NTP"),
    pytest.param(Clocks((0,), command=-600), id="command behind"),
    pytest.param(Clocks((0,), command=600), id="command ahead"),
    pytest.param(Clocks((-600,), command=0), id="command right, node behind"),
    pytest.param(Clocks((0,), database=600, command=0), id="command right, database ahead"),
    pytest.param(Clocks((0,), 600, command=-30, with_ntp=(0,)), id="node has NTP, database ahead"),
    pytest.param(Clocks((0,), -600, command=-600, with_ntp=(0,)), id="only the node is right"),
]


class StoreWithClock:
    def __init__(self, story):
        self.current_nodes = story.small.store.current_nodes
        self._clock = story.database

    async def read_clock(self):
        return StoreTime(self._clock.now_us(), is_elsewhere=True)


def api_of(story, node):
    return dataclasses.replace(
        story.small.services,
        clock=DatabaseClock(node.engine.clock),
        shift_to_run_time=node.engine.run_times.request_shift_us,
    )


def command_of(story, off_s):
    clock = SimClock(BASE_US, round(off_s * US))
    run_times = StoredRunTimes(StoreWithClock(story), clock)
    return dataclasses.replace(
        story.small.services, clock=clock, shift_to_run_time=run_times.shift_us
    )


async def begin(small, clocks):
    """Start the nodes, and return the services that make requests."""
    story = Story(small, database_off_s=clocks.database)
    nodes = [
        story.boot(position, off_s=off_s, has_ntp=position in clocks.with_ntp)
        for position, off_s in enumerate(clocks.nodes)
    ]
    await passes(20)
    if clocks.command is None:
        return api_of(story, nodes[0])
    return command_of(story, clocks.command)


async def seconds_until_start(small, name):
    begun_s = small.clock.monotonic()
    await passes(1000)
    [started_s] = [at_s for job_name, at_s in small.begun if job_name == name]
    return started_s - begun_s


async def request_in_five_minutes(services, job):
    dated = await by_run_time(services, job.definition.run_on)
    at_us = future_runs.read_time(job, "5m", dated.clock.now_us())
    await future_runs.run_at(dated, LOCAL, job, at_us)


@pytest.mark.parametrize("clocks", LAYOUTS)
@on_small_cluster(nodes=0)
async def test_a_hold_lasts_its_five_minutes(small, clocks):
    job = await small.job("backup")
    services = await by_run_time(await begin(small, clocks))
    end = holds.End(services.clock.now_us() + WAIT_S * US, "skip")

    await holds.add(services, LOCAL, "job", job.id, end=end)
    small.cluster.shared.writes += 1

    await passes(WAIT_S - 1)
    assert len(await small.store.list_holds()) == 1
    await passes(1 + POLL_S)
    assert await small.store.list_holds() == []


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("clocks", LAYOUTS)
@on_small_cluster(nodes=0)
async def test_a_run_starts_after_its_five_minutes(small, clocks):
    job = await small.job("backup")
    services = await begin(small, clocks)

    await request_in_five_minutes(services, job)

    assert WAIT_S - 0.1 <= await seconds_until_start(small, "backup") <= WAIT_S + POLL_S


@on_small_cluster(nodes=0)
async def test_a_run_that_is_bound_to_a_node_counts_from_that_nodes_time(small):
    job = await small.job("backup", run_on="host=m1")
    services = await begin(small, Clocks((0, -600)))

    await request_in_five_minutes(services, job)

    assert WAIT_S - 0.1 <= await seconds_until_start(small, "backup") <= WAIT_S + POLL_S


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("parent_on", ["host=m0", "host=m1"])
@pytest.mark.parametrize("follower_on", ["", "host=m0", "host=m1"])
@on_small_cluster(nodes=0)
async def test_a_follower_waits_its_delay_beside_a_node_that_is_behind(
    small, parent_on, follower_on
):
    await small.job("follower", run_on=follower_on)
    parent = await small.job("parent", run_on=parent_on, then=(Then("follower", delay_s=15),))
    services = await begin(small, Clocks((0, -30)))

    await request_in_five_minutes(services, parent)
    await passes(400)

    started_s = dict(small.begun)
    assert 14.9 <= started_s["follower"] - started_s["parent"] <= 15 + POLL_S


@on_small_cluster()
async def test_a_follower_without_a_delay_is_due_at_once_beside_a_node_that_is_ahead(small):
    await small.job("follower")
    parent = await small.job("parent", then=(Then("follower"),))
    run = await small.start(parent)
    now_us = small.clock.now_us()

    [new] = await followers(
        small.store, run, parent, "succeeded", now_us, shift_to_run_time=lambda _: 600 * US
    )

    assert new.due_us == now_us


@pytest.mark.deep
@on_small_cluster(nodes=0)
async def test_a_follower_is_not_postponed_by_a_node_whose_clock_is_an_hour_ahead(small):
    follower = await small.job("follower")
    parent = await small.job("parent", run_on="host=m0", then=(Then("follower", delay_s=600),))
    await begin(small, Clocks((-3600, 0)))

    await small.start(parent)
    await passes(4000)

    [parent_run] = await small.rows(parent)
    [run] = await small.rows(follower)
    assert run.due_us - parent_run.finished_us < 601 * US


@on_small_cluster(nodes=0)
async def test_a_hold_on_a_machine_that_has_booted_in_1970_outlasts_the_setting_of_its_clock(small):
    job = await small.job("backup")
    story = Story(small)
    node = story.boot(off_s=-BASE_US // US)
    await passes(20)
    services = await by_run_time(api_of(story, node))
    end = holds.End(services.clock.now_us() + WAIT_S * US, "skip")
    await holds.add(services, LOCAL, "job", job.id, end=end)

    node.clock.skew_us = 0

    await passes(WAIT_S - 1)
    assert len(await small.store.list_holds()) == 1


@on_small_cluster(nodes=0)
async def test_jobs_that_were_changed_continue_after_the_databases_clock_is_corrected(small):
    every_ten = {"schedule": "*/10 * * * * *"}
    story = Story(small, database_off_s=HOUR_S)
    enabled = await small.job("enabled", **every_ten)
    released = await small.job("released", **every_ten)
    requested = await small.job("requested")
    node = story.boot()
    await passes(25)

    # The node dates these requests by the database's clock.
    small.services = api_of(story, node)
    await small.job("created", **every_ten)
    await jobs.set_enabled(small.services, LOCAL, enabled.id, enabled=False)
    await jobs.set_enabled(small.services, LOCAL, enabled.id, enabled=True)
    hold = await holds.add(small.services, LOCAL, "job", released.id)
    await holds.release(small.services, LOCAL, hold.id, "skip")
    await small.start(requested)
    await passes(20)

    story.database.skew_us = 0
    small.begun.clear()
    await passes(30)

    assert {name for name, _ in small.begun} == {"created", "enabled", "released", "requested"}
