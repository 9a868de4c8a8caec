"""No kind of work starves another, with the database up to 30 ms away.

Each load returns when it has begun. A healthy job must then keep its slots, and a manual run, its
follower and the alert about that follower must start soon.
"""

import asyncio
import random

import pytest

from everbell.config.schema import Callbacks, Settings
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Then
from everbell.domain.times import US
from everbell.shapes.job_draft import Draft
from everbell.testing.virtual import VirtualLoop
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.runs import runs
from support.effort import EFFORT
from support.sim.distant import DistantNode, call
from support.sim.world import Faults

ROUND_TRIP_MAX_S = 0.03
JITTER_S = 0.002
"""The random part of the delay, in each direction."""
WATCHED_S = 6
"""How long the manual run, its follower and the alert may take together."""
PERIOD_S = 2
"""Of the healthy job."""
MESSAGE_TO = ("https://people.test/",)


async def burst(node, tasks):
    await node.add_crowd(2000, call("crowd"))
    await node.clock.sleep(1)


async def mass_failure(node, tasks):
    await node.add_crowd(500, call("crowd", "fails"))
    await node.clock.sleep(1)


async def backlog(node, tasks):
    """Nearly fill the node's queue, while each of a user's requests makes the node verify it."""
    requested = await node.add_job("requested", call("requested"), overlap="allow")

    async def request_steadily():
        for _ in range(WATCHED_S + 2):
            await runs.trigger(node.cli, requested)
            await node.clock.sleep(1)

    await node.add_crowd(9900, call("crowd", "slow"))
    await node.clock.sleep(0.5)
    tasks.create_task(request_steadily())
    await node.clock.sleep(2)


async def importing(node, tasks):
    """Create jobs one by one through the node, with twice as many clients as connections."""
    until_s = node.clock.monotonic() + WATCHED_S

    async def create_jobs(client):
        for number in range(50):  # a limit, to save CPU time if the database is near
            if node.clock.monotonic() > until_s:
                return
            name = f"new-{client}-{number}"
            definition = Definition(name=name, action=call("crowd"), schedule="@every 1h")
            await jobs.create(node.api, LOCAL, [Draft(definition=definition)])

    for client in range(16):
        tasks.create_task(create_jobs(client))


async def restart(node, tasks):
    """Start the node again while 100 slots per second come due."""
    await node.engine.stop(1)
    busy_s = WATCHED_S + 3
    await node.add_crowd(100 * busy_s, call("crowd"), over_s=busy_s)
    await node.clock.sleep(2)
    await node.start()


async def starved_during(load, node):
    """Return the names of the jobs that haven't made progress."""
    await node.add_job("default-alert", NotifyAction(to=MESSAGE_TO))
    # The default alert rightly keeps further failures for its summary, so this job has its own.
    alert = await node.add_job("alert", NotifyAction(to=MESSAGE_TO, jobs=("follower",)))
    follower = await node.add_job("follower", call("follower", "fails"))
    manual = await node.add_job("manual", call("manual"), then=(Then(job="follower"),))
    healthy = await node.add_job("healthy", call("healthy"), schedule=f"@every {PERIOD_S}s")
    started = node.receiver.started
    await node.clock.sleep(PERIOD_S)  # until its first slot

    async with asyncio.TaskGroup() as tasks:
        await load(node, tasks)
        begun_us = node.clock.now_us()
        await runs.trigger(node.cli, manual)
        await node.clock.sleep(WATCHED_S)
        starved = [job.definition.name for job in (manual, follower, alert) if not started[job.id]]

    await node.clock.sleep(PERIOD_S)  # for the last slot
    watched_us = range(begun_us, begun_us + WATCHED_S * US)
    watched = [run for run in started[healthy.id] if run.key.slot_us in watched_us]
    on_time = [run for run in watched if run.started_us - run.key.slot_us < PERIOD_S * US]
    if len(on_time) < WATCHED_S // PERIOD_S:
        starved.append("healthy")
    return starved


def simulate_load(load, seed):
    """Put a new node under a load, and return the names of the jobs that starved."""
    chance = random.Random(f"{load.__name__}/{seed}")
    distance = chance.random() if seed else 1.0  # the first seed tries the worst case
    faults = Faults(round_trip_s=distance * (ROUND_TRIP_MAX_S - 2 * JITTER_S), latency_s=JITTER_S)

    async def scenario():
        node = DistantNode(str(seed), faults)
        await node.start()
        try:
            await node.clock.sleep(chance.random())
            starved = await starved_during(load, node)
            assert not node.engine.failure
            return starved
        finally:
            await node.engine.stop(0)
            await node.database.close()

    with asyncio.Runner(loop_factory=lambda: VirtualLoop(seed)) as runner:
        return runner.run(scenario())


@pytest.mark.parametrize("seed", range(EFFORT))
@pytest.mark.parametrize("load", [burst, mass_failure, backlog, importing, restart])
def test_each_kind_of_work_makes_progress(load, seed):
    starved_jobs = simulate_load(load, seed)

    assert starved_jobs == []


async def request_runs_beside_backlog(count):
    """Request a run each second from a node that reads jobs slowly. Return those that started."""
    node = DistantNode("narrow link", Faults(round_trip_s=ROUND_TRIP_MAX_S))
    get_jobs = node.store.get_jobs

    async def get_jobs_slowly(ids):
        await node.clock.sleep(len(ids) / 1000)
        return await get_jobs(ids)

    node.store.get_jobs = get_jobs_slowly
    await node.start()
    manual = await node.add_job("manual", call("manual"), overlap="allow")
    await node.add_crowd(3000, call("crowd", "slow"))

    for _ in range(count):
        await runs.trigger(node.cli, manual)
        await node.clock.sleep(1)

    started = list(node.receiver.started[manual.id])
    await node.engine.stop(0)
    await node.database.close()
    return started


def test_a_node_returns_a_backlog_that_it_cannot_verify_in_time():
    request_count = 15

    with asyncio.Runner(loop_factory=lambda: VirtualLoop(0)) as runner:
        started = runner.run(request_runs_beside_backlog(request_count))

    assert len(started) == request_count


async def request_run_from_overloaded_worker():
    """Request a run while the node's CPU limits its callbacks. Return the run's starts."""
    settings = Settings(callbacks=Callbacks(max_connections=50))
    node = DistantNode("short of CPU", Faults(), settings)
    node.receiver.cpu_s = 0.02
    await node.start()
    manual = await node.add_job("manual", call("crowd"))
    # The node can send 50 of these 250 slots per second. Far more runs wait than it has
    # connections, although most connections stay free.
    await node.add_crowd(500, call("crowd"), over_s=2, schedule="@every 2s")
    await node.clock.sleep(10)

    await runs.trigger(node.cli, manual)
    await node.clock.sleep(20)

    started = list(node.receiver.started[manual.id])
    await node.engine.stop(0)
    await node.database.close()
    return started


def test_a_manual_run_starts_while_callbacks_to_its_destination_overload_a_sole_worker():
    # Returning late runs looks useless without another worker. But if the node kept them, new
    # slots would keep their lane full, and it would never claim a run from the database's queue.
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(0)) as runner:
        started = runner.run(request_run_from_overloaded_worker())

    assert len(started) == 1
