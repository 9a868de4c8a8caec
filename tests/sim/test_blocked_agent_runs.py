"""Runs that no agent can take don't hide the runs behind them."""

from everbell.domain.jobs.actions import NotifyAction
from everbell.ports.store import BOUND_MAX
from support.contracts.making import NOW, add_job, new_run
from support.sim.agent_site import with_agent

ONLY_ON_NODES = NotifyAction(to=("a@example.com",))


@with_agent
async def test_a_run_starts_behind_a_page_of_jobs_that_no_agent_can_take(site):
    for number in range(BOUND_MAX + 1):
        job = await add_job(
            site.store, f"blocked-{number}", cursor=None, run_on="host=a0", action=ONLY_ON_NODES
        )
        await site.store.enqueue(new_run(job), NOW)

    await site.run_once()
    run = await site.run_after(1)

    assert run.state == "running"
