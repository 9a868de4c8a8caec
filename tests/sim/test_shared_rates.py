"""`callbacks.rates` holds for the whole cluster, and needs no retries."""

from contextlib import nullcontext
from itertools import pairwise
from unittest.mock import Mock

import pytest

from everbell.domain.job import US, Retry
from everbell.domain.runs.shared_rates import Senders, SharedRate
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import projects
from support.eventually import eventually
from support.virtual.rate_limits import Bucket
from support.virtual.receivers import BASE_US, HEALTHY, SICK, call, with_receivers

CALLS = 40


def rate_of(rate):
    return {"callbacks.rates": {f"http://127.0.0.1:{SICK}": rate}}


async def deliver_all(world, rate):
    """Send all calls to a receiver that accepts two per second, and return their runs."""
    world.limit = Bucket(2)
    job = await world.job("remind", call(SICK, "limited"), retry=Retry(max=0), overlap="allow")
    await world.request(job, CALLS)
    await eventually(
        lambda: len(world.done["limited"]) == CALLS, within_s=CALLS / rate + 6, poll_s=0.5
    )
    return await world.ledger(job)


def assert_rate_was_kept(world, rate):
    assert len(world.arrived["limited"]) == CALLS
    assert len(world.done["limited"]) == CALLS
    gaps_s = [later - earlier for earlier, later in pairwise(world.requests[SICK])]
    assert min(gaps_s) > 0.89 / rate


@pytest.mark.parametrize(("rate", "settings"), [(2, rate_of(2)), (0.3, rate_of(0.3))])
@with_receivers({"callbacks.rate": 0.01})
async def test_one_node_keeps_the_rate_instead_of_the_general_one(world, settings, rate):
    await deliver_all(world, rate)

    assert_rate_was_kept(world, rate)


@with_receivers(rate_of(2))
async def test_two_nodes_take_turns(world):
    async with world.second_node():
        await world.clock.sleep(5)

        runs = await deliver_all(world, 2)

        assert_rate_was_kept(world, 2)
        assert len({run.node for run in runs}) == 2


@with_receivers(rate_of(2))
async def test_other_destinations_do_not_wait(world):
    for port in (SICK, HEALTHY):
        job = await world.job(f"call{port}", call(port, "ok"), overlap="allow")
        await world.request(job, CALLS)

    await world.clock.sleep(0.5)

    assert len(world.requests[HEALTHY]) == CALLS


@pytest.mark.parametrize("node_count", [1, 2])
@pytest.mark.parametrize(
    ("rate", "settings"),
    [
        *((rate, rate_of(rate)) for rate in (2, 1, 0.5, 0.13)),
        (0.5, {"callbacks.rate": 0.5, "callbacks.burst": 1}),
    ],
)
@with_receivers()
async def test_projects_take_turns(world, settings, rate, node_count):
    shop = await projects.create(world.services, LOCAL, "shop")
    backlog = await world.job("backlog", call(SICK, "backlog"), overlap="allow")
    few = await world.job("few", call(SICK, "few"), shop.id, overlap="allow")
    async with world.second_node() if node_count == 2 else nullcontext():
        await world.request(backlog, CALLS)
        await world.clock.sleep(3)

        await world.request(few, 3)
        await world.clock.sleep(8 * node_count / rate)

        assert len(world.done["few"]) == 3
        assert len(world.done["backlog"]) >= 4


def node(name, **fields):
    usual = {"state": "up", "drained": "", "roles": ("worker",), "is_agent": False}
    return Mock(id=name, lease_until_us=2 * BASE_US, **(usual | fields))


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ([], 0),
        ([node("own")], 5000),
        ([node("own"), node("peer")], 2500),
        ([node("own"), node("agent", is_agent=True), node("api", roles=("api",))], 5000),
        ([node("own"), node("drained", drained="yes"), node("dead", state="dead")], 5000),
    ],
)
def test_a_node_reaches_its_part_of_a_high_rate_even_after_the_clock_is_set_back(nodes, expected):
    now_us = BASE_US + 3600 * US
    senders = Senders(lambda: now_us)
    senders.on_nodes_seen(nodes, "own")
    rate = SharedRate(5000, senders)
    rate.wait_s(0)
    now_us = BASE_US
    sent = 0

    while now_us < BASE_US + US:
        if rate.wait_s(0):
            now_us += 2000  # a timer that fires a millisecond late
        else:
            rate.spend(0)
            sent += 1

    assert sent == pytest.approx(expected, rel=0.03)
