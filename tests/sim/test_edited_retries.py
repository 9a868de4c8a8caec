"""A retry uses its job as it is now, through whichever process the job was edited."""

import asyncio

import pytest
from msgspec.structs import replace

from everbell.domain.jobs.actions import CommandAction
from everbell.domain.jobs.policies import Retry
from everbell.domain.run import Outcome
from support.contracts.making import NOW
from support.sim.agent_site import with_agent
from support.virtual.engine_bench import passes
from support.virtual.small_cluster import FAILED, WORK, on_small_cluster

CORRECTED = CommandAction(argv=("corrected",))


async def edit_elsewhere(store, job):
    """Store another action, without the notification that a node gets in its own process."""
    edited = replace(job, definition=replace(job.definition, action=CORRECTED))
    await store.change_job(edited, job.version, NOW)


@pytest.mark.parametrize("edit_after_s", [5, 20], ids=["during the attempt", "during the backoff"])
@on_small_cluster()
async def test_a_retry_on_a_node_has_the_edited_action(small, edit_after_s):
    small.script["a", "work"] = [(15, FAILED)]
    job = await small.job("a", retry=Retry(max=1, delay_s=10))
    await small.start(job)
    await passes(edit_after_s)

    await edit_elsewhere(small.store, job)
    await small.ended(job)

    assert [work.action for work in small.given] == [WORK, CORRECTED]


@with_agent
async def test_a_retry_on_an_agent_has_the_edited_action(site):
    actions = []

    async def fail_slowly(work, cancel, sink):
        actions.append(work.action.argv)
        await asyncio.sleep(15)
        return Outcome(state="failed", code=1)

    site.agent.executor.run = fail_slowly
    await site.run_once(action=WORK, retry=Retry(max=1, delay_s=10))

    await edit_elsewhere(site.store, site.job)
    await asyncio.sleep(60)

    assert actions == [("work",), ("corrected",)]
