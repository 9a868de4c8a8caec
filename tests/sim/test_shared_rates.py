"""`callbacks.rates` holds for the whole cluster, and needs no retries.

Rates are requests per second, in virtual time. `SICK` and `HEALTHY` are the ports of two receivers.
`with_receivers` gives the node a test's `settings`. By path, `world.arrived` has each request and
`world.done` each successful one. `world.requests` has their times by port.
"""

from contextlib import nullcontext
from itertools import pairwise
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from everbell.domain.jobs.policies import Retry
from everbell.domain.runs.shared_rates import Senders, SharedRate
from everbell.domain.times import US
from everbell.usecases.context import LOCAL
from everbell.usecases.projects import projects
from support.eventually import eventually
from support.virtual.rate_limits import Bucket
from support.virtual.receivers import BASE_US, HEALTHY, SICK, call, with_receivers

CALLS = 40


def cluster_rate(rate):
    """Return the settings that limit all nodes together to a rate for the receiver `SICK`."""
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
    gaps_s = [later - earlier for earlier, later in pairwise(world.requests[SICK])]

    assert len(world.arrived["limited"]) == CALLS
    assert len(world.done["limited"]) == CALLS
    # A request may be a tenth of the gap late, so the next one may follow after 0.9 of the gap.
    assert min(gaps_s) > 0.89 / rate


def at_cluster_rates(*rates):
    return [pytest.param(rate, cluster_rate(rate), id=f"{rate} per second") for rate in rates]


@pytest.mark.parametrize(("rate", "settings"), at_cluster_rates(2, 0.3))
@with_receivers({"callbacks.rate": 0.01})
async def test_one_node_keeps_the_rate_instead_of_the_general_one(world, settings, rate):
    await deliver_all(world, rate)

    assert_rate_was_kept(world, rate)


@with_receivers(cluster_rate(2))
async def test_two_nodes_take_turns(world):
    async with world.second_node():
        await world.clock.sleep(5)  # until the nodes have seen each other

        runs = await deliver_all(world, rate=2)

        sending_nodes = {run.node for run in runs}
        assert_rate_was_kept(world, rate=2)
        assert len(sending_nodes) == 2


@with_receivers(cluster_rate(2))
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
        *at_cluster_rates(2, 1, 0.5, 0.13),
        pytest.param(0.5, {"callbacks.rate": 0.5, "callbacks.burst": 1}, id="the general rate"),
    ],
)
@with_receivers()
async def test_projects_take_turns(world, settings, rate, node_count):
    shop = await projects.create(world.services, LOCAL, "shop")
    backlog = await world.job("backlog", call(SICK, "backlog"), overlap="allow")
    few = await world.job("few", call(SICK, "few"), shop.id, overlap="allow")
    time_for_eight_requests_per_node_s = 8 * node_count / rate
    further_nodes = {1: nullcontext, 2: world.second_node}[node_count]

    async with further_nodes():
        # The default project has a backlog of 40 calls when the shop requests three.
        await world.request(backlog, CALLS)
        await world.clock.sleep(3)
        await world.request(few, 3)

        await world.clock.sleep(time_for_eight_requests_per_node_s)

        assert len(world.done["few"]) == 3, "the shop must not wait for the whole backlog"
        assert len(world.done["backlog"]) >= 4, "the backlog must get half of eight requests"


# --- one node's share of 5,000 requests per second, on a clock that the test moves ----------------


def node(name, **fields):
    """Return a live worker node, unless the fields say otherwise."""
    usual = {"state": "up", "drained": "", "roles": ("worker",), "is_agent": False}
    return Mock(id=name, lease_until_us=2 * BASE_US, **(usual | fields))


OWN = node("own")
AGENT = node("agent", is_agent=True)
API_ONLY = node("api", roles=("api",))
DRAINED = node("drained", drained="yes")
DEAD = node("dead", state="dead")
SHARES = [
    pytest.param([], 0, id="nothing before the node has seen itself"),
    pytest.param([OWN], 5000, id="all if it is alone"),
    pytest.param([OWN, node("peer")], 2500, id="half beside a peer"),
    pytest.param([OWN, AGENT, API_ONLY], 5000, id="agents and API nodes get no share"),
    pytest.param([OWN, DRAINED, DEAD], 5000, id="drained and dead nodes get no share"),
]


def own_rate(clock, nodes):
    """Return the rate limiter of the node `own`, which has seen these nodes."""
    senders = Senders(lambda: clock.now_us)
    senders.on_nodes_seen(nodes, "own")
    return SharedRate(5000, senders)


def send_for_a_second(clock, rate):
    """Send as fast as the limiter allows, and return the number of requests."""
    end_us = clock.now_us + US
    sent = 0
    while clock.now_us < end_us:
        if rate.wait_s(0):  # the limiter ignores this argument, and reads the clock
            clock.now_us += 2000  # a timer that fires a millisecond late
        else:
            rate.spend(0)
            sent += 1
    return sent


@pytest.mark.parametrize(("nodes", "share"), SHARES)
def test_a_node_reaches_its_share_of_a_high_rate(nodes, share):
    clock = SimpleNamespace(now_us=BASE_US)
    rate = own_rate(clock, nodes)

    sent = send_for_a_second(clock, rate)

    assert sent == pytest.approx(share, rel=0.03)


@pytest.mark.parametrize(("nodes", "share"), SHARES)
def test_a_node_keeps_its_share_after_the_clock_is_set_back_an_hour(nodes, share):
    clock = SimpleNamespace(now_us=BASE_US + 3600 * US)
    rate = own_rate(clock, nodes)
    rate.wait_s(0)  # the limiter reads the later time

    clock.now_us = BASE_US
    sent = send_for_a_second(clock, rate)

    assert sent == pytest.approx(share, rel=0.03)
