"""Stopping everything that a job is running."""

from everbell.domain.jobs.actions import HttpAction
from everbell.domain.jobs.definition import Definition
from everbell.domain.runs.run_rules import kill_scope
from everbell.shapes.job_draft import Draft
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import jobs
from everbell.usecases.machines.machines import update_copies
from everbell.usecases.runs import runs, stopping
from everbell.usecases.runs.stopping import stop_runs
from support.contracts.making import node


async def test_all_runs_on_all_machines_are_cancelled_and_then_killed(services, monkeypatch):
    monkeypatch.setattr(stopping, "PAGE", 2)
    for host in ("web1", "web2"):
        joined = node(host, lease=1 << 60, host=host, labels=(f"host={host}",))
        await services.store.heartbeat(joined)
    action = HttpAction(url="http://example.com")
    definition = Definition(name="a", run_on="each", overlap="allow", action=action)
    [job] = await jobs.create(services, LOCAL, [Draft(definition=definition)])
    await update_copies(services)
    for copy in await jobs.copies(services, job):
        for _ in range(3):
            services.clock.us += 1
            await runs.trigger(services, copy)
    active = await services.store.take_queued("n1", services.clock.now_us(), 100)
    assert len(active) == 6
    stopped = await stop_runs(services, LOCAL, job, services.clock.now_us())
    assert sorted(stopped) == sorted(run.key for run in active)
    assert await services.store.cancel_flags("n1") == sorted(stopped)
    assert len(await services.store.recall([kill_scope(key) for key in stopped])) == 6


async def test_a_run_that_was_requested_after_the_stop_continues(services):
    await services.store.heartbeat(node("n1", lease=1 << 60))
    definition = Definition(name="a", overlap="allow", action=HttpAction(url="http://example.com"))
    [job] = await jobs.create(services, LOCAL, [Draft(definition=definition)])
    earlier = await runs.trigger(services, job)
    stop_us = services.clock.now_us() + 1
    services.clock.us += 2
    await runs.trigger(services, job)
    assert len(await services.store.take_queued("n1", services.clock.now_us(), 100)) == 2

    await stop_runs(services, LOCAL, job, stop_us)

    assert await services.store.cancel_flags("n1") == [earlier.key]
