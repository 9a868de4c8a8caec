"""A run that shutdowns keep interrupting is reported, but one rolling restart is not."""

import asyncio

import pytest

from everbell.core.health.health import Examiner
from everbell.ports.store import JobFilter, Page
from everbell.usecases.context import LOCAL
from everbell.usecases.jobs import job_pages
from support.sim.agent_site import with_agent
from support.virtual.small_cluster import DONE, on_small_cluster


async def start_long_run(small):
    small.script["backup", "work"] = [(3000, DONE)]
    job = await small.job("backup")
    await small.start(job)
    await asyncio.sleep(5)
    return job


async def restart_node_of(small, job):
    """Restart the node that has the job's run, and wait for the next attempt."""
    [run] = await small.rows(job)
    lives = small.cluster.lives.values()
    [life] = [life for life in lives if life.engine.heartbeat.last_sent.id == run.node]
    await small.cluster.stop(life, 1)
    small.boot(life.slot)
    await asyncio.sleep(10)


async def failing_names(small):
    page = await job_pages.read(small.services, LOCAL, JobFilter(failing=True), Page(limit=10))
    return [job.name for job in page.jobs]


@pytest.mark.parametrize("nodes", [1, 3])
@on_small_cluster()
async def test_a_stall_takes_two_more_interruptions_than_there_are_nodes(small, nodes):
    job = await start_long_run(small)
    await asyncio.sleep(600)
    for _ in range(nodes + 1):
        await restart_node_of(small, job)
        assert await failing_names(small) == []

    await restart_node_of(small, job)

    [run] = await small.rows(job)
    assert run.state == "running"
    assert await failing_names(small) == ["backup"]


@on_small_cluster()
async def test_an_interrupted_run_is_only_stalled_once_its_slot_is_overdue(small):
    job = await start_long_run(small)
    for _ in range(3):
        await restart_node_of(small, job)
    assert await Examiner(small.store, small.clock.now_us()).problems(job) == []

    await asyncio.sleep(570)

    [problem] = await Examiner(small.store, small.clock.now_us()).problems(job)
    assert problem.code == "interrupted"


@with_agent
async def test_an_alert_reports_the_restarts_of_an_agent_once_and_then_the_recovery(site):
    await site.add_alert()
    await site.run_once()

    for _ in range(6):
        await asyncio.sleep(150)
        site.shut_down_agent()
        await asyncio.sleep(50)
        site.start_agent()

    [message] = await site.messages()
    assert "--let-finish" in message.text()
    assert "execution.shutdown_grace" in message.text()

    run = await site.run_after(700)

    assert run.state == "succeeded"
    assert run.interruptions == 6
    titles = [message.title for message in await site.messages()]
    assert titles == ["job is stalled", "job works again"]
