"""The status of the whole server: nodes, holds, active runs, and jobs that need attention.

This is the answer to ``everbell status``. A job *needs attention* if it has failed, or if it is
*stalled*: the health rule finds its work overdue. It is *parked* if it was switched off after
repeated failures, and *quarantined* if no node can read its definition.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.core.lookup import jobs_by_id
from everbell.domain.job import Job
from everbell.domain.rights.credentials import ApiKey
from everbell.domain.run import Run
from everbell.domain.runs.keys import is_summary
from everbell.ports.store import PAGE_BYTES, JobFilter, Page, RunFilter
from everbell.shapes.job_forms import JobOut
from everbell.shapes.overview import ServerProblemOut, StatusOut, UndoneSlotsOut
from everbell.shapes.records import RunOut
from everbell.usecases import hold_views, holds, planned_holds
from everbell.usecases.cluster import cluster_views, nodes
from everbell.usecases.context import Actor, Services
from everbell.usecases.health import health_views, job_health, server
from everbell.usecases.health.long_runs import long_runs
from everbell.usecases.health.unreadable import unreadable_jobs
from everbell.usecases.jobs import job_details
from everbell.usecases.ledger.run_lists import explained_runs, with_explanation
from everbell.usecases.ledger.run_state import explain_state
from everbell.usecases.rights import credential_views, credentials
from everbell.usecases.runs import future_runs, lingering, run_views
from everbell.usecases.work import undone_work
from everbell.usecases.work.search import counts
from everbell.usecases.work.selection import WorkSelection

RUNS = 200
"""The most runs in a list."""
JOBS = 50
"""The most jobs in a list."""
EXPLAINED = 10
"""How many of the waiting runs get a full explanation, which takes queries for each."""
COUNT_WAIT_S = 0.5
"""How long we wait for the count of slots that failed or were missed, and still need a run.

It is short, because people ask for the status in an emergency.
"""


async def status(services: Services, actor: Actor) -> StatusOut:
    """Return what is going on in the actor's projects. Raises ForbiddenError."""
    actor.require("read")
    store = services.store
    project_ids = actor.project_ids
    now_us = services.clock.now_us()
    held = await holds.without_retired_jobs(services, actor)
    plans = await planned_holds.list_all(services, actor)

    async def with_status(listed: Sequence[Job]) -> tuple[JobOut, ...]:
        return tuple(await job_details.show(services, actor, listed, ["status"]))

    # The lists are cut, so `totals` has the whole length of each, by its name. The two functions
    # below add an entry whenever they read a list, including in the arguments of `StatusOut`.
    totals: dict[str, int] = {}

    async def jobs(name: str, where: JobFilter) -> tuple[JobOut, ...]:
        page, total = await store.list_jobs(where, Page(limit=JOBS, max_bytes=PAGE_BYTES))
        totals[name] = total
        return await with_status(page)

    async def runs(name: str, where: RunFilter) -> list[Run]:
        page = await store.list_runs(where, RUNS)
        total = await store.count_unfinished_runs(where) if len(page) == RUNS else len(page)
        # Hide the queued summaries of alerts. They wait on purpose, to collect
        # further events.
        shown = [run for run in page if run.state != "queued" or not is_summary(run.key)]
        totals[name] = total - len(page) + len(shown)
        return shown

    running = await runs("running", RunFilter(project_ids=project_ids, states=("running",)))
    waiting = RunFilter(project_ids=project_ids, future=False).only_waiting(now_us)
    attention = await job_health.search(store, now_us, project_ids)
    stall_count = attention.stall_count
    totals |= {"stalled": stall_count, "attention": attention.total, "overdue": stall_count}

    parked = await jobs("parked", JobFilter(project_ids=project_ids, parked=True))
    # The list of parked jobs includes the quarantined ones. But a node only marks a job as
    # quarantined when it comes due, so add the unreadable jobs that haven't been marked yet.
    parked_ids = {job.id for job in parked}
    unreadable = await unreadable_jobs(store, project_ids, services.offload)
    unlisted = [job for job in unreadable if job.id not in parked_ids]
    parked += await with_status(unlisted[: JOBS - len(parked)])
    totals["parked"] = max(totals["parked"], len(parked_ids) + len(unlisted))

    return StatusOut(
        timezone=services.settings.server.timezone,
        nodes=tuple(map(cluster_views.node, (await nodes.survey(services, actor)).members)),
        holds=tuple(await hold_views.holds(services, held)),
        planned_holds=tuple(await hold_views.planned_holds(services, plans)),
        running=tuple(await run_views.runs(services, running)),
        lingering=tuple(
            replace(run_views.run(work.as_run(), None), job=work.job_name, why=work.text)
            for work in await lingering.list_all(services, actor)
        ),
        waiting=await _explained(services, await runs("waiting", waiting)),
        future_runs=await future_runs.count(services, actor, RunFilter(future=True)),
        failed_work=await undone_work.summary(services, actor, WorkSelection()),
        long_runs=await health_views.long_runs(
            services, await long_runs(store, now_us, project_ids=project_ids)
        ),
        stalled=await health_views.stalls(services, attention.stalls),
        failing=await jobs("failing", attention.where),
        attention=await health_views.stalls(services, attention.problems),
        parked=parked,
        overdue=await with_status([it.job for it in attention.stalls[:JOBS]]),
        totals=totals,
        server_problems=tuple(
            ServerProblemOut(
                code=problem.code, node=problem.node, title=problem.title, detail=problem.detail
            )
            for problem in await server.problems(services, actor)
        ),
        expiring_keys=tuple(map(credential_views.credential, await expiring_keys(services, actor))),
        has_uncounted=attention.is_cut,
        undone_slots=await _undone_slots(services, actor),
    )


async def _undone_slots(services: Services, actor: Actor) -> UndoneSlotsOut | None:
    undone = await counts.recent_count(services, actor, COUNT_WAIT_S)
    if undone is None:
        return None
    return UndoneSlotsOut(failed=undone.failed, skipped=undone.skipped, is_cut=undone.is_cut)


async def expiring_keys(services: Services, actor: Actor) -> list[ApiKey]:
    """Return the API keys that expire soon, among those that the actor may list."""
    return await credentials.expiring(services.store, actor, services.clock.now_us())


async def _explained(services: Services, runs: Sequence[Run]) -> tuple[RunOut, ...]:
    """Return the views of waiting runs, of which the first ``EXPLAINED`` get a full explanation."""
    shown_runs = await explained_runs(services, runs)
    jobs = await jobs_by_id(services.store, (run.key.job_id for run in runs[:EXPLAINED]))
    for index, run in enumerate(runs[:EXPLAINED]):
        if job := jobs.get(run.key.job_id):
            explanation = await explain_state(services, run, job)
            shown_runs[index] = with_explanation(shown_runs[index], explanation)
    return tuple(shown_runs)
