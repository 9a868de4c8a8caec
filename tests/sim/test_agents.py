"""Agents in virtual time: random faults, and one story for each kind of failure."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.job import US, Misfire, NotifyAction, Retry, Then
from everbell.domain.run import Outcome
from everbell.engine.agents.results import AgentResults
from everbell.ports.store import RunFilter
from support.contracts.making import NOW, add_job, hold, new_run
from support.effort import EFFORT
from support.sim.agent_site import with_agent
from support.sim.scenario import draw, simulate

BUSY_SEEDS = {2, 18, 23}
"""Agents get work in these. Another seed may draw no job that is due on an agent."""


@pytest.mark.parametrize("seed", sorted({*BUSY_SEEDS, *range(2, 2 * EFFORT + 1)}))
def test_all_promises_hold_with_agents(seed):
    result = simulate(draw(seed, minutes=2, agents=2))
    assert not result.violations, f"make sim SEED={seed} ARGS='--minutes 2 --agents 2'"
    if seed in BUSY_SEEDS:
        assert any(run.node.startswith("a") for run in result.history.rows)


@with_agent
async def test_a_command_outlasts_an_outage_of_the_database_and_of_all_nodes(site):
    await site.run_once(delivery="at_most_once")
    site.cluster.faults.outage = site.agent.link.is_cut = True
    await asyncio.sleep(100)
    site.cluster.faults.outage = False
    await asyncio.sleep(50)  # the agent returns late, but within a lease
    site.agent.link.is_cut = False
    await asyncio.sleep(10)
    site.cluster.crash(site.node, "power cut")
    site.agent.link.is_cut = True
    await asyncio.sleep(400)
    site.cluster.boot(0)
    await asyncio.sleep(50)
    site.agent.link.is_cut = False
    run = await site.run_after(10)
    assert (run.state, site.starts, round((run.finished_us - run.started_us) / US)) == (
        "succeeded",
        [1],
        500,
    )
    assert sum(len(one.data) for one in await site.store.read_output(site.key, 1, 0, 9999)) == 500


@with_agent
async def test_a_run_that_must_not_be_repeated_is_lost_as_soon_as_its_agent_restarts(site):
    await site.run_once(delivery="at_most_once")
    site.fleet.end_all()
    site.start_agent()
    assert ((await site.run_after(4)).state, site.starts) == ("lost", [1])


@with_agent
async def test_a_run_from_a_slow_reply_is_returned_unstarted(site):
    quick = site.agent.link.sync

    async def slow(message):
        orders = await quick(message)
        if orders.start:
            await site.store.add_hold(hold())
            await asyncio.sleep(5.1)
        return orders

    site.agent.link.sync = slow
    await site.run_once(delivery="at_most_once")
    run = await site.run_after(10)
    assert (run.state, run.attempt, run.started_us, site.starts) == ("queued", 1, None, [])


@with_agent
async def test_a_result_that_the_database_has_lost_is_reported_again_without_a_second_start(site):
    site.duration_s = 2
    await site.run_once(delivery="at_most_once")
    running = await site.run_after(0)
    assert (await site.run_after(5)).state == "succeeded"
    site.store._data.drop(running.key)
    site.store._data.put(running)
    assert ((await site.run_after(20)).state, site.starts) == ("succeeded", [1])


@with_agent
async def test_a_retry_waits_for_its_time_and_for_a_hold_that_pauses_retries(site):
    site.duration_s, site.outcome = 0, Outcome(state="failed", code=1)
    await site.run_once(retry=Retry(max=5, delay_s=100.0))
    first = await site.store.add_hold(hold())
    await asyncio.sleep(98)
    assert site.starts == [1]
    await asyncio.sleep(2)
    assert site.starts == [1, 2]
    await site.store.release(first.id, "skip", NOW)
    await site.store.add_hold(replace(first, pause_retries=True))
    assert ((await site.run_after(200)).state, site.starts) == ("queued", [1, 2])


@with_agent
async def test_a_paused_retry_leaves_its_agent_and_frees_its_shared_limit(site):
    site.duration_s = 0
    site.outcome = Outcome(state="failed", code=1)
    await site.run_once(limits=("db",), retry=Retry(max=1, delay_s=900))
    other = await add_job(site.store, "other", cursor=None, run_on="host=a0", limits=("db",))
    await site.store.enqueue(new_run(other), NOW)
    assert ((await site.run_after(60)).state, site.starts) == ("claimed", [1])
    await site.store.add_hold(replace(hold("job", site.job.id), pause_retries=True))
    assert ((await site.run_after(60)).state, site.starts) == ("queued", [1, 1])


@with_agent
async def test_an_agent_that_is_off_causes_an_alert_and_catches_up_by_the_misfire_policy(site):
    site.duration_s = 0
    site.cluster.loop.call_soon(site.agent.stop.set, context=site.agent.context)
    await asyncio.sleep(2)
    often = {"schedule": "*/5 * * * *", "misfire": Misfire(policy="latest")}
    job = await add_job(site.store, cursor=NOW + 300 * US, run_on="host=a0", **often)
    await site.add_alert()
    await asyncio.sleep(1100)
    assert await site.store.list_runs(RunFilter(job_id=job.id), 9) == []
    sent = (await site.messages())[0]
    assert dict(sent.facts)["Why"].startswith("the agent with the label `host=a0` has been offline")
    site.start_agent()
    await asyncio.sleep(5)
    runs = await site.store.list_runs(RunFilter(job_id=job.id), 9)
    assert [run.state for run in runs] == ["succeeded", "missed", "missed"]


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
    site.cluster.loop.call_soon(site.agent.stop.set, context=site.agent.context)
    run = await site.run_after(40)
    assert (run.state, run.error) == ("failed", "its node shut down before the run ended")
    assert run.id in {
        one.parent for one in await site.store.list_runs(RunFilter(job_id=alert.id), 9)
    }


@with_agent
async def test_behind_a_proxy_with_a_small_limit_all_output_arrives(site):
    site.agent.link.refuses = lambda output: len(output) > 5000
    site.duration_s, site.line = 3, bytes(range(256)) * 500
    await site.run_once()
    assert ((await site.run_after(20)).state, await site.output()) == ("succeeded", site.line * 3)


@pytest.mark.parametrize("word", [b"SELECT", b""])
@with_agent
async def test_if_a_firewall_refuses_the_output_the_result_arrives_without_it(site, word):
    site.agent.link.refuses = lambda output: bool(output) and word in output
    site.duration_s, site.line = 100, b"SELECT 1;" * 100
    await site.run_once(delivery="at_most_once")
    assert (await site.run_after(90)).state == "running"
    assert {node.state for node in await site.store.list_nodes()} == {"up"}
    run = await site.run_after(20)
    assert (run.state, run.truncated) == ("succeeded", True)
    assert (b"a proxy" in await site.output()) == bool(word)


@pytest.mark.parametrize(("kill_grace_s", "kills"), [(5, [1]), (60, [])])
@with_agent
async def test_a_command_that_timed_out_gets_the_whole_kill_grace(site, kill_grace_s, kills):
    site.start_other(kill_grace_s=kill_grace_s)
    site.duration_s = 10 + 59  # the timeout, and then the command cleans up
    site.outcome = Outcome(state="timed_out")
    await site.run_once("host=a1", timeout_s=10)
    run = await site.run_after(80)
    assert (run.state, site.starts, site.kills) == ("timed_out", [1], kills)


@with_agent
async def test_output_beyond_the_budget_of_a_project_marks_the_run_as_truncated(site, monkeypatch):
    site.line = b"x" * 100
    site.duration_s = 10
    await site.run_once()
    monkeypatch.setattr(AgentResults, "output_limit", lambda *_: 0)
    run = await site.run_after(15)
    assert len(await site.output()) < run.output_bytes
    assert run.truncated


@pytest.mark.parametrize("next_start", ["follower", "retry"])
@pytest.mark.parametrize("step", ["forward", "back"])
@with_agent
async def test_a_step_of_the_clock_while_a_result_is_stored_postpones_nothing(
    site, monkeypatch, step, next_start
):
    async def set_clock(ahead_s):
        site.cluster.jump[0] = ahead_s * US
        await asyncio.sleep(5)  # a new node follows its machine's clock within four seconds

    store_reports = AgentResults.store
    store_ends = AgentResults._store_ends

    async def step_forward_first(results, reports, *more):
        if any(report.result for _, report in reports):
            monkeypatch.undo()
            await set_clock(3600)
        return await store_reports(results, reports, *more)

    async def step_back_first(results, finishes):
        if finishes:
            monkeypatch.undo()
            await set_clock(0)
        return await store_ends(results, finishes)

    site.duration_s = 20
    if next_start == "retry":
        site.outcome = Outcome(state="failed", code=1)
        await site.run_once(retry=Retry(max=1, delay_s=60))
    else:
        await add_job(site.store, "report", cursor=None, run_on="host=a0")
        await site.run_once(then=(Then(job="report", delay_s=60),))
    if step == "forward":
        monkeypatch.setattr(AgentResults, "store", step_forward_first)
    else:
        await set_clock(3600)
        monkeypatch.setattr(AgentResults, "_store_ends", step_back_first)
    await asyncio.sleep(35)
    await set_clock(0)
    await asyncio.sleep(120)
    assert site.starts == ([1, 2] if next_start == "retry" else [1, 1])


@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("is_running", [False, True])
@with_agent
async def test_only_a_cancelled_attempt_that_had_started_is_followed(site, is_running, is_silent):
    follower = await add_job(site.store, "clean-up", cursor=None, run_on="host=a1")
    site.duration_s = 500 if is_running else 1
    site.outcome = Outcome(state="failed", code=1)
    await site.run_once(retry=Retry(max=1, delay_s=5), then=(Then(job="clean-up", on="always"),))
    assert (await site.run_after(2)).state == ("running" if is_running else "claimed")
    site.agent.link.is_cut = is_silent
    await site.store.request_cancel(site.key, site.services.clock.now_us())
    run = await site.run_after(200)
    assert (run.state, run.started_us is not None) == ("cancelled", is_running)
    assert bool(await site.store.list_runs(RunFilter(job_id=follower.id), 9)) == is_running
