"""Runs that end together share their queries, and the alert still reports each of them once."""

import asyncio
from collections import Counter

import pytest

from everbell.core.alerts.periods import close_period
from everbell.domain.alerts.alerts import scope_of
from everbell.domain.jobs.actions import NotifyAction
from everbell.ports.store import RunFilter
from everbell.testing.virtual import VirtualLoop
from support.sim.distant import DistantNode, call
from support.sim.world import Faults, FaultyStore

JOBS = 600


@pytest.fixture
def calls(monkeypatch):
    """Counts the calls of the store by their names."""
    counts = Counter()
    send = FaultyStore._send

    def count_and_send(store, verb, *args, **named):
        counts[verb] += 1
        return send(store, verb, *args, **named)

    monkeypatch.setattr(FaultyStore, "_send", count_and_send)
    return counts


async def events_after_burst(action):
    """Let all jobs run the action at once, and return the events that the alert reports."""
    node = DistantNode("mass", Faults(round_trip_s=0.02))
    await node.start()
    alert = await node.add_job("alert", NotifyAction(to=("https://people.test/",)))
    await node.add_crowd(JOBS, action)
    await node.clock.sleep(12)
    await node.engine.stop(0)

    database = node.database
    results = RunFilter(states=("succeeded", "failed"), without_alerts=True)
    assert len(await database.list_runs(results, JOBS + 1)) == JOBS
    messages = await database.list_runs(RunFilter(job_id=alert.id), JOBS)
    events = []
    for scope in {scope_of(message.key) for message in messages}:
        events += await close_period(database, scope, node.clock.now_us())
    await database.close()
    return events


def simulate_burst(action):
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(0)) as runner:
        return runner.run(events_after_burst(action))


def test_each_failure_is_reported_once_with_shared_queries(calls):
    events = simulate_burst(call("crowd", "fails"))

    assert Counter(event.job for event in events) == {f"crowd-{n}": 1 for n in range(JOBS)}
    assert calls.total() < 2 * JOBS, calls


def test_successes_share_their_queries_and_report_nothing(calls):
    events = simulate_burst(call("crowd"))

    assert events == []
    assert calls.total() < JOBS, calls
