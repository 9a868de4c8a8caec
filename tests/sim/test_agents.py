"""Agents in virtual time: random faults, and one scenario for each kind of failure."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.jobs.policies import Misfire, Retry, Then
from everbell.domain.run import Outcome
from everbell.domain.times import US
from everbell.engine.agents.results import AgentResults
from everbell.usecases.cluster import nodes
from everbell.usecases.context import LOCAL
from support.contracts.making import NOW, add_job, hold, new_run
from support.databases.direct import put_back
from support.effort import EFFORT
from support.sim.agent_site import with_agent
from support.sim.scenario import draw, simulate

BUSY_SEEDS = {2, 18, 23}
"""Agents get work in these. Another seed may draw no job that is due on an agent."""


@pytest.mark.deep_after_first_case
@pytest.mark.parametrize("seed", sorted({*BUSY_SEEDS, *range(2, 2 * EFFORT + 1)}))
def test_all_promises_hold_with_agents(seed):
    result = simulate(draw(seed, minutes=2, agents=2))

    assert not result.violations, f"make sim SEED={seed} ARGS='--minutes 2 --agents 2'"
    if seed in BUSY_SEEDS:
        assert any(run.node.startswith("a") for run in result.history.rows)


@with_agent
async def test_a_command_outlasts_an_outage_of_the_database_and_of_all_nodes(site):
    await site.run_once(delivery="at_most_once")

    # The database is down, and the agent is cut off.
    site.cluster.faults.outage = True
    site.agent.link.is_cut = True
    await asyncio.sleep(100)
    site.cluster.faults.outage = False
    await asyncio.sleep(50)  # the agent returns late, but within a lease
    site.agent.link.is_cut = False
    await asyncio.sleep(10)

    # The only node is down, and the command ends meanwhile.
    site.cluster.crash(site.node, "power cut")
    site.agent.link.is_cut = True
    await asyncio.sleep(400)
    site.cluster.boot(0)
    await asyncio.sleep(50)
    site.agent.link.is_cut = False
    run = await site.run_after(10)

    assert run.state == "succeeded"
    assert site.starts == [1]
    assert round((run.finished_us - run.started_us) / US) == 500
    assert len(await site.output()) == 500


@with_agent
async def test_a_run_that_must_not_be_repeated_is_lost_as_soon_as_its_agent_restarts(site):
    await site.run_once(delivery="at_most_once")

    site.fleet.end_all()
    site.start_agent()
    run = await site.run_after(4)

    assert run.state == "lost"
    assert site.starts == [1]


@with_agent
async def test_a_run_from_a_slow_reply_is_returned_unstarted(site):
    sync = site.agent.link.sync

    async def sync_slowly(message):
        orders = await sync(message)
        if orders.start:
            await site.store.add_hold(hold())
            await asyncio.sleep(5.1)
        return orders

    site.agent.link.sync = sync_slowly

    await site.run_once(delivery="at_most_once")
    run = await site.run_after(10)

    assert run.state == "queued"
    assert run.attempt == 1
    assert run.started_us is None
    assert site.starts == []


@with_agent
async def test_a_result_that_the_database_has_lost_is_reported_again_without_a_second_start(site):
    site.duration_s = 2
    await site.run_once(delivery="at_most_once")
    running = await site.run_after(0)
    run = await site.run_after(5)
    assert run.state == "succeeded"

    await put_back(site.store, running)
    run = await site.run_after(20)

    assert run.state == "succeeded"
    assert site.starts == [1]


@with_agent
async def test_a_retry_starts_at_its_time_despite_an_ordinary_hold(site):
    site.duration_s = 0
    site.outcome = Outcome(state="failed", code=1)
    await site.run_once(retry=Retry(max=5, delay_s=100.0))

    await site.store.add_hold(hold())
    await asyncio.sleep(98)
    starts_before_its_time = list(site.starts)
    await asyncio.sleep(2)

    assert starts_before_its_time == [1]
    assert site.starts == [1, 2]


@with_agent
async def test_a_retry_waits_for_a_hold_that_pauses_retries(site):
    site.duration_s = 0
    site.outcome = Outcome(state="failed", code=1)
    await site.run_once(retry=Retry(max=5, delay_s=100.0))
    await asyncio.sleep(100)  # until the second attempt

    await site.store.add_hold(replace(hold(), pause_retries=True))
    run = await site.run_after(200)

    assert run.state == "queued"
    assert site.starts == [1, 2]


@with_agent
async def test_a_paused_retry_leaves_its_agent_and_frees_its_shared_limit(site):
    site.duration_s = 0
    site.outcome = Outcome(state="failed", code=1)
    await site.run_once(limits=("db",), retry=Retry(max=1, delay_s=900))
    other = await add_job(site.store, "other", cursor=None, run_on="host=a0", limits=("db",))
    await site.store.enqueue(new_run(other), NOW)
    run = await site.run_after(60)
    assert run.state == "claimed"
    assert site.starts == [1]

    await site.store.add_hold(replace(hold("job", site.job.id), pause_retries=True))
    run = await site.run_after(60)

    assert run.state == "queued"
    assert site.starts == [1, 1]


async def miss_three_slots(site):
    """Return a job whose agent has been off for three of its slots."""
    site.duration_s = 0
    site.shut_down_agent()
    await asyncio.sleep(2)
    job = await add_job(
        site.store,
        cursor=NOW + 300 * US,
        run_on="host=a0",
        schedule="*/5 * * * *",
        misfire=Misfire(policy="latest"),
    )
    await site.add_alert()
    await asyncio.sleep(1100)
    return job


@with_agent
async def test_an_agent_that_is_off_causes_an_alert(site):
    job = await miss_three_slots(site)

    assert await site.runs_of(job) == []
    messages = await site.messages()
    cause = dict(messages[0].facts)["Why"]
    assert cause.startswith("the agent with the label `host=a0` has been offline")


@with_agent
async def test_an_agent_that_was_off_catches_up_by_the_misfire_policy(site):
    job = await miss_three_slots(site)

    site.start_agent()
    await asyncio.sleep(5)

    assert [run.state for run in await site.runs_of(job)] == ["succeeded", "missed", "missed"]


@with_agent
async def test_a_run_that_the_shutdown_of_its_agent_cuts_off_fails_and_is_reported(site):
    async def until_stopped(_work, cancel, _sink):
        await cancel.wait()
        return Outcome(state="cancelled", error="stopped")

    site.agent.executor.run = until_stopped
    alert = await add_job(
        site.store, "ops", cursor=None, action=NotifyAction(to=("a@example.com",))
    )
    await site.run_once(delivery="at_most_once")

    site.shut_down_agent()
    run = await site.run_after(40)

    assert run.state == "failed"
    assert run.error == "its node shut down before the run ended"
    assert run.id in {message.parent for message in await site.runs_of(alert)}


@with_agent
async def test_behind_a_proxy_with_a_small_limit_all_output_arrives(site):
    site.agent.link.refuses = lambda output: len(output) > 5000
    site.duration_s = 3
    site.line = bytes(range(256)) * 500

    await site.run_once()
    run = await site.run_after(20)

    assert run.state == "succeeded"
    assert await site.output() == site.line * 3


@pytest.mark.parametrize(
    ("refused_word", "has_note"), [(b"SELECT", True), (b"", False)], ids=["one word", "any output"]
)
@with_agent
async def test_if_a_firewall_refuses_the_output_the_result_arrives_without_it(
    site, refused_word, has_note
):
    site.agent.link.refuses = lambda output: bool(output) and refused_word in output
    site.duration_s = 100
    site.line = b"SELECT 1;" * 100

    await site.run_once(delivery="at_most_once")
    run_meanwhile = await site.run_after(90)
    nodes_meanwhile = await site.store.list_nodes()
    run = await site.run_after(20)

    assert run_meanwhile.state == "running"
    assert {node.state for node in nodes_meanwhile} == {"up"}
    assert run.state == "succeeded"
    assert run.truncated
    assert (b"a proxy" in await site.output()) == has_note


@pytest.mark.parametrize(("kill_grace_s", "kills"), [(5, [1]), (60, [])])
@with_agent
async def test_a_command_that_timed_out_gets_the_whole_kill_grace(site, kill_grace_s, kills):
    site.start_other(kill_grace_s=kill_grace_s)
    site.duration_s = 10 + 59  # the timeout, and then the command cleans up
    site.outcome = Outcome(state="timed_out")

    await site.run_once("host=a1", timeout_s=10)
    run = await site.run_after(80)

    assert run.state == "timed_out"
    assert site.starts == [1]
    assert site.kills == kills


@with_agent
async def test_output_beyond_the_budget_of_a_project_marks_the_run_as_truncated(site, monkeypatch):
    site.line = b"x" * 100
    site.duration_s = 10
    await site.run_once()

    monkeypatch.setattr(AgentResults, "output_limit", lambda *_: 0)
    run = await site.run_after(15)

    assert len(await site.output()) < run.output_bytes
    assert run.truncated


async def set_clock(site, ahead_s):
    site.cluster.jump[0] = ahead_s * US
    await asyncio.sleep(5)  # a new node follows its machine's clock within four seconds


async def step_forward_at_the_result(site, monkeypatch):
    store_reports = AgentResults.store

    async def step_and_store(results, reports, *more):
        if any(report.result for _, report in reports):
            monkeypatch.undo()
            await set_clock(site, ahead_s=3600)
        return await store_reports(results, reports, *more)

    monkeypatch.setattr(AgentResults, "store", step_and_store)
    await asyncio.sleep(35)


async def step_back_at_the_result(site, monkeypatch):
    store_ends = AgentResults._store_ends

    async def step_and_store(results, finishes):
        if finishes:
            monkeypatch.undo()
            await set_clock(site, ahead_s=0)
        return await store_ends(results, finishes)

    await set_clock(site, ahead_s=3600)
    monkeypatch.setattr(AgentResults, "_store_ends", step_and_store)
    await asyncio.sleep(35)


@pytest.mark.parametrize("step_clock", [step_forward_at_the_result, step_back_at_the_result])
@with_agent
async def test_a_step_of_the_clock_postpones_no_retry(site, monkeypatch, step_clock):
    site.duration_s = 20
    site.outcome = Outcome(state="failed", code=1)
    await site.run_once(retry=Retry(max=1, delay_s=60))

    await step_clock(site, monkeypatch)
    await set_clock(site, ahead_s=0)
    await asyncio.sleep(120)

    assert site.starts == [1, 2]


@pytest.mark.parametrize("step_clock", [step_forward_at_the_result, step_back_at_the_result])
@with_agent
async def test_a_step_of_the_clock_postpones_no_follower(site, monkeypatch, step_clock):
    site.duration_s = 20
    await add_job(site.store, "report", cursor=None, run_on="host=a0")
    await site.run_once(then=(Then(job="report", delay_s=60),))

    await step_clock(site, monkeypatch)
    await set_clock(site, ahead_s=0)
    await asyncio.sleep(120)

    assert site.starts == [1, 1]


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("is_running", [False, True])
@with_agent
async def test_only_a_cancelled_attempt_that_had_started_is_followed(site, is_running, is_silent):
    follower = await add_job(site.store, "clean-up", cursor=None, run_on="host=a1")
    site.duration_s = 500 if is_running else 1
    site.outcome = Outcome(state="failed", code=1)
    await site.run_once(retry=Retry(max=1, delay_s=5), then=(Then(job="clean-up", on="always"),))
    run = await site.run_after(2)
    assert run.state == ("running" if is_running else "claimed")

    site.agent.link.is_cut = is_silent
    await site.store.request_cancel(site.key, site.services.clock.now_us())
    run = await site.run_after(200)

    assert run.state == "cancelled"
    assert (run.started_us is not None) == is_running
    assert bool(await site.runs_of(follower)) == is_running


@with_agent
async def test_a_cancelled_run_that_was_returned_to_the_queue_does_not_start(site):
    now_us = site.services.clock.now_us()
    job = await add_job(site.store, cursor=None, run_on="host=a0")
    await site.store.enqueue(new_run(job), now_us)
    [session] = [node for node in await site.store.list_nodes() if node.is_agent]
    [claimed] = await site.store.take_queued(session.id, now_us, 1, labels=session.labels)
    await site.store.request_cancel(claimed.key, now_us)

    await site.store.hand_back([claimed], now_us)
    await asyncio.sleep(20)

    assert site.starts == []
    assert (await site.store.get_run(claimed.key)).state == "cancelled"


@with_agent
async def test_a_drained_agent_gets_no_run(site):
    await nodes.drain(site.services, LOCAL, "a0")
    await asyncio.sleep(30)

    await site.run_once()
    run = await site.run_after(60)

    assert site.starts == []
    assert run.state == "queued"


@with_agent
async def test_slots_that_a_drain_has_cost_cause_no_message(site):
    await site.add_alert()
    await nodes.drain(site.services, LOCAL, "a0")
    site.duration_s = 1
    job = await add_job(
        site.store,
        cursor=NOW + 60 * US,
        schedule="@every 1m",
        run_on="host=a0",
        misfire=Misfire(policy="skip"),
    )
    await asyncio.sleep(900)

    await nodes.resume(site.services, LOCAL, "a0")
    await asyncio.sleep(120)

    assert "missed" in {run.state for run in await site.runs_of(job)}
    assert await site.messages() == []


@with_agent
async def test_a_slot_is_missed_if_its_agent_was_drained_just_after_a_power_cut(site):
    site.duration_s = 0
    job = await add_job(
        site.store,
        cursor=NOW + 20 * US,  # before the agent's lease expires
        schedule="@every 1h",
        run_on="host=a0",
        misfire=Misfire(policy="skip"),
    )
    site.fleet.end_all()
    await nodes.drain(site.services, LOCAL, "a0")
    await asyncio.sleep(300)

    site.start_agent()
    await nodes.resume(site.services, LOCAL, "a0")
    await asyncio.sleep(30)

    assert site.starts == []
    assert [run.state for run in await site.runs_of(job)] == ["missed"]
