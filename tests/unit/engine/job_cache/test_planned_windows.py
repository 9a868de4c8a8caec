"""No run starts in the window of a planned hold, and the slots around it run as usual."""

import asyncio

import pytest

from everbell.domain.jobs.policies import Misfire, Retry
from everbell.domain.times import US
from everbell.engine.base.dependencies import Transports
from everbell.usecases import holds, planned_holds
from everbell.usecases.context import LOCAL
from support.contracts.making import add_job, new_run
from support.sim.agent_site import with_agent
from support.sim.cluster import SPLIT
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, FAILED, on_small_cluster

START_S = 10
END_S = 20
LAST_S = 30
AROUND_WINDOW = [*range(1, START_S), *range(END_S, LAST_S)]


async def plan(stage, then="skip", start_s=START_S, end_s=END_S, **options):
    """Plan a global hold. Times are seconds since the story began."""
    base_us = stage.cluster.base_us
    end = holds.End(base_us + end_s * US, then)
    from_us = base_us + start_s * US
    added = await planned_holds.add(
        stage.services, LOCAL, "all", from_us=from_us, end=end, **options
    )
    stage.cluster.shared.writes += 1  # the change counter of simulated nodes
    return added


async def advance_to(second):
    await passes(second - asyncio.get_running_loop().time())


async def add_frequent_job(small):
    """Add a job that is due each second, and would catch up on every slot."""
    misfire = Misfire(policy="all", max_catch_up=100)
    return await small.job("a", schedule="* * * * * *", overlap="queue", misfire=misfire)


async def started_slots(small):
    """Return the seconds of the slots that ran, and check that none started in the window."""
    await advance_to(LAST_S - 0.1)
    assert [at_s for _, at_s in small.begun if START_S <= round(at_s, 6) < END_S] == []
    assert await small.store.list_planned_holds() == []
    assert small.cluster.history.stopped == []
    return sorted((work.run.key.slot_us - BASE_US) // US for work in small.given)


@pytest.mark.parametrize("cluster", [{"nodes": 1}, {"nodes": 2}, {"roles": SPLIT}])
@pytest.mark.parametrize("planned_s", [1, START_S - 0.2], ids=["early", "after_the_claim"])
@on_small_cluster()
async def test_only_the_slots_of_the_window_are_skipped(small, cluster, planned_s):
    await add_frequent_job(small)
    await advance_to(planned_s)
    await plan(small)
    assert await started_slots(small) == AROUND_WINDOW
    entries = await small.store.list_audit(None, 3)
    assert [entry.what for entry in entries] == ["hold.end.skip", "hold.start", "hold.plan"]


@pytest.mark.parametrize("back_s", [15, 24], ids=["in_the_window", "after_the_window"])
@pytest.mark.parametrize(
    ("then", "caught_up"), [("skip", []), ("once", [END_S - 1]), ("each", range(START_S, END_S))]
)
@on_small_cluster()
async def test_the_choice_decides_after_a_restart(small, back_s, then, caught_up):
    await add_frequent_job(small)
    await plan(small, then)
    await advance_to(6.7)
    await small.cluster.stop(small.cluster.lives[0], 1)
    await advance_to(back_s)
    small.boot()
    assert await started_slots(small) == sorted([*AROUND_WINDOW, *caught_up])


@pytest.mark.parametrize("back_s", [10.5, 15, 22])
@pytest.mark.parametrize("is_known", [True, False])
@on_small_cluster()
async def test_a_database_outage_across_the_start(small, back_s, is_known):
    await add_frequent_job(small)
    if is_known:
        await plan(small)
    await advance_to(7.7)
    small.cluster.faults.outage = True
    if not is_known:
        await plan(small)
    await advance_to(back_s)
    small.cluster.faults.outage = False
    assert await started_slots(small) == AROUND_WINDOW


@on_small_cluster()
async def test_a_cancelled_plan_holds_nothing(small):
    await add_frequent_job(small)
    added = await plan(small)
    await advance_to(START_S - 0.1)
    await planned_holds.cancel(small.services, LOCAL, added.id)
    await advance_to(END_S + 0.5)
    assert len(small.given) == END_S


@on_small_cluster()
async def test_a_plan_for_one_job_does_not_delay_another_job(small):
    held = await small.job("held")
    # The job is held by hand too, so its plan doesn't become a hold and lasts the whole window.
    await holds.add(small.services, LOCAL, "job", held.id)
    await small.job("other", schedule=f"{START_S} * * * * *")
    end = holds.End(BASE_US + END_S * US, "skip")
    from_us = BASE_US + START_S * US
    await planned_holds.add(small.services, LOCAL, "job", held.id, from_us=from_us, end=end)
    small.cluster.shared.writes += 1  # the change counter of simulated nodes

    await advance_to(LAST_S)

    [(_, started_s)] = small.begun
    assert started_s == pytest.approx(START_S, abs=0.001)


@on_small_cluster(nodes=2)
async def test_one_plan_follows_another_without_a_gap(small):
    await add_frequent_job(small)
    await plan(small, end_s=15)
    await plan(small, start_s=15)
    assert await started_slots(small) == AROUND_WINDOW


@on_small_cluster()
async def test_a_plan_never_ends_another_hold(small):
    held = await holds.add(small.services, LOCAL, "all")
    await add_frequent_job(small)
    await plan(small, "each")
    assert await started_slots(small) == []
    assert await small.store.list_holds() == [held]


@pytest.mark.parametrize("pause_retries", [True, False])
@on_small_cluster()
async def test_a_retry_waits_only_if_the_plan_pauses_retries(small, pause_retries):
    job = await small.job("a", retry=Retry(max=1, delay_s=12, jitter=0))
    small.script["a", "work"] = [(0, FAILED), (0, DONE)]
    await plan(small, pause_retries=pause_retries)
    await small.start(job)
    await small.ended(job)
    _, retried_s = small.begun[1]
    assert (retried_s >= END_S) == pause_retries


class NoWrites:
    """Lets a node rest: no other process writes."""

    async def version(self):
        return 0

    async def wait(self, version):
        await asyncio.Event().wait()


@on_small_cluster(nodes=0)
async def test_a_resting_node_starts_and_ends_a_plan_on_time(small):
    small.cluster.lines = lambda: Transports(writes=NoWrites())
    rest = small.boot().engine.rest
    await advance_to(3)
    added = await plan(small)
    await advance_to(START_S - 3)
    assert rest.is_resting
    await advance_to(START_S + 0.1)
    assert await small.store.list_holds() == [added]
    await advance_to(END_S + 0.5)
    assert await small.store.list_holds() == []


@pytest.mark.parametrize("roles", [("scheduler", "worker"), ("api",)])
@with_agent
async def test_an_agent_gets_no_queued_run_after_a_restart_in_the_window(stage, roles):
    await plan(stage, end_s=60)
    stage.cluster.crash(stage.node, "power cut")
    job = await add_job(stage.store, cursor=None, run_on="host=a0")
    await stage.store.enqueue(new_run(job), stage.services.clock.now_us())
    await advance_to(START_S + 1)
    stage.cluster.split((roles, ("scheduler",)))
    stage.cluster.boot(0)
    await advance_to(59)
    assert len(await stage.store.list_holds()) == 1
    assert stage.starts == []
    stage.cluster.boot(1)
    await advance_to(90)
    assert stage.starts == [1]


@on_small_cluster()
async def test_the_window_of_one_job_does_not_delay_the_slots_of_another(small):
    held = await small.job("held", schedule="* * * * * *")
    other = await small.job("other", schedule="* * * * * *")
    end = holds.End(BASE_US + END_S * US, "skip")
    from_us = BASE_US + START_S * US

    await planned_holds.add(small.services, LOCAL, "job", held.id, from_us=from_us, end=end)
    small.cluster.shared.writes += 1
    await advance_to(END_S + 0.5)

    rows = [row for row in await small.rows(other) if from_us <= row.key.slot_us < end.until_us]
    assert [row.state for row in rows] == ["succeeded"] * (END_S - START_S)
    assert max(row.claimed_us - row.key.slot_us for row in rows) < 0
