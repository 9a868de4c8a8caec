"""No difference between the clocks of nodes and their database stops jobs, or starts one early.

Each story plays in virtual time, with a job that is due every ten seconds. The cluster's own clock
is the true time, by which the tests judge when a run has started. A clock's `off_s` is positive if
it is ahead. Nodes have no NTP unless a story says so.
"""

import dataclasses
import math

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Outcome
from everbell.domain.times import US
from everbell.engine.base.node_clock import DatabaseClock
from everbell.testing.virtual import SimClock
from everbell.usecases import holds
from everbell.usecases.context import LOCAL
from everbell.usecases.ledger.explain_run import why
from support.sim.agent_site import with_agent
from support.sim.cluster import SPLIT
from support.virtual.clock_story import JITTER_S, Story
from support.virtual.engine_bench import BASE_US, passes
from support.virtual.small_cluster import DONE, on_small_cluster

HOUR_S = 3600
YEAR_S = 365 * 86_400
IN_1970_S = -BASE_US // US
TAKEOVER_S = 1.1
"""Within this time, a node starts a slot that its owner, whose clock is behind, has left."""


# --- clocks that differ from the start ------------------------------------------------------------


@pytest.mark.parametrize(
    ("off_s", "database_off_s", "has_ntp", "late_by_s"),
    [
        pytest.param(0.12, 0, False, 0, id="node just beyond the limit"),
        pytest.param(3, 0, False, 0, id="node 3 s ahead"),
        pytest.param(HOUR_S, 0, False, 0, id="node an hour ahead"),
        pytest.param(-3, 0, False, 3, id="node 3 s behind"),
        pytest.param(0, 3, False, 0, id="database 3 s ahead"),
        pytest.param(0, HOUR_S, False, 0, id="database an hour ahead"),
        pytest.param(0, -3, False, 3, id="database 3 s behind"),
        pytest.param(0, -3, True, 0, id="database 3 s behind, with NTP"),
        pytest.param(0, -HOUR_S, True, 0, id="database an hour behind, with NTP"),
    ],
)
@on_small_cluster(nodes=0)
async def test_the_only_node_runs_every_slot(small, off_s, database_off_s, has_ntp, late_by_s):
    story = Story(small, database_off_s=database_off_s)
    await story.add_job()

    story.boot(off_s=off_s, has_ntp=has_ntp)
    await passes(125)

    story.assert_each_slot_ran_once(until_s=120, late_by_s=late_by_s)
    await story.assert_no_node_died()


@on_small_cluster(nodes=0)
async def test_a_database_that_is_an_hour_behind_delays_jobs_by_that_hour(small):
    story = Story(small, database_off_s=-HOUR_S)
    await story.add_job()
    story.boot()

    await passes(HOUR_S)
    assert story.starts() == []

    await passes(25)
    story.assert_each_slot_ran_once(until_s=20, late_by_s=HOUR_S)


@pytest.mark.parametrize(
    ("off_s", "first_slot_s"),
    [pytest.param(YEAR_S, 10, id="a year ahead"), pytest.param(IN_1970_S, 120, id="in 1970")],
)
@on_small_cluster(nodes=0)
async def test_a_machine_boots_with_a_wrong_date_for_two_minutes(small, off_s, first_slot_s):
    story = Story(small)
    await story.add_job()
    node = story.boot(off_s=off_s)
    await passes(120)

    node.clock.skew_us = 0
    await passes(65)

    starts = story.starts()
    assert [start.slot_s for start in starts] == list(range(first_slot_s, 181, 10))
    assert min(start.late_s for start in starts) >= -JITTER_S


@on_small_cluster(nodes=0)
async def test_a_node_with_ntp_runs_the_jobs_of_one_that_follows_a_database_behind(small):
    story = Story(small, database_off_s=-HOUR_S)
    await story.add_job()
    await small.job("bound", schedule="*/10 * * * * *", run_on="host=m1")

    story.boot(0, has_ntp=True)
    story.boot(1)
    await passes(125)

    assert {name for name, _ in small.begun} == {"tick"}
    story.assert_each_slot_ran_once(until_s=120, late_by_s=TAKEOVER_S)
    await story.assert_no_node_died()


@pytest.mark.parametrize("worker_off_s", [-HOUR_S, HOUR_S])
@on_small_cluster(nodes=0)
async def test_a_worker_with_a_wrong_clock_keeps_no_run_from_the_other_worker(small, worker_off_s):
    story = Story(small)
    small.cluster.split(SPLIT)
    await story.add_job()

    story.boot(0)
    story.boot(1, off_s=worker_off_s)
    story.boot(2)
    await passes(125)

    story.assert_each_slot_ran_once(until_s=120, late_by_s=2 * TAKEOVER_S)


# --- clocks that change while nodes run -----------------------------------------------------------


@pytest.mark.parametrize("other_nodes", [0, 1])
@on_small_cluster(nodes=0)
async def test_a_machine_that_is_set_an_hour_ahead_starts_nothing_early(small, other_nodes):
    story = Story(small)
    await story.add_job()
    node = story.boot()
    if other_nodes:
        story.boot(1)
    await passes(30)

    node.clock.skew_us = HOUR_S * US
    await passes(15 * 60)
    node.clock.skew_us = 0
    await passes(35)

    story.assert_each_slot_ran_once(until_s=960)
    await story.assert_no_node_died()


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize(
    ("database_off_s", "has_ntp", "last_slot_s", "late_by_s"),
    [
        pytest.param(0.2, False, 930, 0, id="0.2 s ahead"),
        pytest.param(-3, False, 930, 3, id="3 s behind"),
        pytest.param(-HOUR_S, False, 630, 0, id="an hour behind"),
        pytest.param(-HOUR_S, True, 930, 0, id="an hour behind, with NTP"),
    ],
)
@on_small_cluster(nodes=0)
async def test_a_failover_to_another_time(small, database_off_s, has_ntp, last_slot_s, late_by_s):
    story = Story(small)
    await story.add_job()
    story.boot(0, has_ntp=has_ntp)
    story.boot(1, has_ntp=has_ntp)
    await passes(32)

    story.database.skew_us = round(database_off_s * US)
    await passes(15 * 60 + 3)

    story.assert_each_slot_ran_once(until_s=last_slot_s, late_by_s=late_by_s)
    await story.assert_no_node_died()


@pytest.mark.parametrize("drift_s", [0.01, -0.01], ids=["ahead", "behind"])
@on_small_cluster(nodes=0)
async def test_a_database_that_drifts_stops_no_node(small, drift_s):
    story = Story(small)
    await story.add_job()
    story.boot(0)
    story.boot(1)

    for _ in range(305):
        story.database.skew_us += round(drift_s * US)
        await passes(1)

    story.assert_each_slot_ran_once(until_s=300, late_by_s=3)
    await story.assert_no_node_died()


@on_small_cluster(nodes=0)
async def test_the_run_of_a_killed_node_is_not_kept_by_a_node_that_is_behind(small):
    story = Story(small)
    job = await small.job("long")
    small.script["long", "work"] = [(600, DONE), (0, DONE)]
    doomed = story.boot(0)
    story.boot(1, off_s=-HOUR_S)
    await passes(20)
    await small.start(job)
    await passes(5)
    story.boot(2)
    await passes(20)

    small.cluster.crash(doomed, "killed")
    [run] = await small.ended(job, seconds=20)

    assert run.state == "succeeded"
    assert run.attempt == 2


# --- a raised limit -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("off_s", "late_s"),
    [pytest.param(4, -4, id="within the limit"), pytest.param(6, 0, id="beyond the limit")],
)
@on_small_cluster(nodes=0)
async def test_a_raised_limit_lets_a_node_keep_a_time_within_it(small, off_s, late_s):
    story = Story(small, max_offset_s=5)
    await story.add_job()

    story.boot(off_s=off_s)
    await passes(33)

    assert [start.late_s for start in story.starts()] == pytest.approx([late_s] * 3, abs=JITTER_S)


@on_small_cluster(nodes=0)
async def test_a_node_that_drifts_beyond_a_raised_limit_repeats_no_slot(small):
    story = Story(small, max_offset_s=30)
    await story.add_job()
    node = story.boot()
    story.boot(1)

    for _ in range(400):
        node.clock.skew_us += US // 10
        await passes(1)

    starts = story.starts()
    assert [start.slot_s for start in starts] == list(range(10, 401, 10))
    assert starts[-1].late_s == pytest.approx(0, abs=JITTER_S)
    await story.assert_no_node_died()


# --- pauses, agents and answers -------------------------------------------------------------------


@pytest.mark.parametrize(("off_s", "late_s"), [(HOUR_S, 0), (-20, 20)])
@on_small_cluster(nodes=0)
async def test_a_pause_ends_by_the_earlier_time(small, off_s, late_s):
    story = Story(small)
    await story.add_job()
    at_second_35 = holds.End(BASE_US + 35 * US, "skip")
    await holds.add(small.services, LOCAL, "job", story.job.id, end=at_second_35)

    story.boot(off_s=off_s)
    await passes(55 + late_s)

    assert [start.slot_s for start in story.starts()] == [40, 50]


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("database_off_s", [-HOUR_S, -0.5, 0.5, HOUR_S])
@with_agent
async def test_an_agent_keeps_its_run_while_its_node_differs(site, database_off_s):
    database = SimClock(site.cluster.base_us, round(database_off_s * US))
    site.cluster.shared.clock_us = database.now_us
    site.duration_s = 700  # the database's new time counts after ten minutes

    await site.run_once()
    run = await site.run_after(720)

    assert site.node.engine.clock.problem
    assert run.state == "succeeded"
    assert site.starts == [1]


async def seconds_until_retry(site, name="job"):
    """Let a command of the agent fail, and return how long its retry of 120 s has waited."""
    site.duration_s = 0
    site.outcome = Outcome(state="failed", code=1)
    site.starts.clear()
    await site.run_once(retry=Retry(max=1, delay_s=120, jitter=0), name=name)
    for waited_s in range(1000):
        if site.starts == [1, 2]:
            return waited_s
        await passes(1)
    return math.inf


@with_agent
async def test_a_node_that_is_behind_does_not_shorten_the_wait_for_an_agents_retry(site):
    site.cluster.shared.clock_us = SimClock(site.cluster.base_us).now_us
    site.cluster.skews[1] = -300 * US
    site.cluster.boot(1).clock.is_synchronized = lambda: False
    await passes(30)

    # Each of the agent's requests reaches either node, so try several times.
    waits_s = [await seconds_until_retry(site, f"job{number}") for number in range(8)]

    assert min(waits_s) >= 118


@with_agent
async def test_a_database_that_is_ahead_of_all_nodes_does_not_delay_an_agents_retry(site):
    site.cluster.shared.clock_us = SimClock(site.cluster.base_us, HOUR_S * US).now_us
    await passes(700)  # the database's new time counts after ten minutes

    assert await seconds_until_retry(site) <= 125


@with_agent
async def test_a_node_that_has_not_compared_its_clock_yet_does_not_delay_an_agents_retry(site):
    site.cluster.shared.clock_us = SimClock(site.cluster.base_us, HOUR_S * US).now_us
    await passes(700)  # the database's new time counts after ten minutes
    running = site.node.engine.heartbeat.last_sent
    starting = replace(running, id="new", name="new", clock_offset_s=None)
    await site.store.heartbeat(starting)
    await passes(5)

    assert await seconds_until_retry(site) <= 125


async def facts_of_why(story, node, at_us=None):
    """Return the facts that a node's API gives about `tick`."""
    services = dataclasses.replace(story.small.services, clock=DatabaseClock(node.engine.clock))
    return "\n".join(map(str, (await why(services, story.job, at_us)).facts))


@on_small_cluster(nodes=0)
async def test_why_names_the_clock_for_which_a_slot_waits(small):
    story = Story(small)
    await story.add_job()
    node = story.boot(off_s=-90)
    await passes(15)

    facts = await facts_of_why(story, node, BASE_US + 10 * US)

    assert "the clock of node n0 is 1m30s behind the database's" in facts


@on_small_cluster(nodes=0)
async def test_why_names_the_clock_that_has_delayed_the_latest_run(small):
    story = Story(small, database_off_s=-3)
    await story.add_job()
    node = story.boot()
    await passes(15)

    assert "the clock of node n0 is 3s ahead of the database's" in await facts_of_why(story, node)


@on_small_cluster(nodes=0)
async def test_why_does_not_blame_the_clock_of_a_node_that_did_not_have_the_run(small):
    story = Story(small)
    await story.add_job()
    right = story.boot(0)
    story.boot(1, off_s=-90)
    await passes(15)

    facts = await facts_of_why(story, right)

    assert "on node n0" in facts
    assert "clock" not in facts
