"""Starts the runs that people request now, and asks first if one wouldn't do what they expect."""

from collections.abc import Sequence
from shlex import quote

from msgspec.structs import replace

from everbell.core.pipelines.advice import blocked_by, remedies_for
from everbell.core.pipelines.needed import needs_of
from everbell.core.projects import read_hint_project
from everbell.domain.amounts import count
from everbell.domain.hint_codes import HintCode, coded_hint, with_hint
from everbell.domain.job import Job
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.jobs.run_values import has_periods
from everbell.domain.messages import Do, Message
from everbell.domain.pipelines.needs import has_given_up, obstacle
from everbell.domain.projects.hints import project_flag
from everbell.domain.questions import Doubt, undone_slot_doubt
from everbell.domain.run import Run, RunKey
from everbell.domain.run_input import NO_INPUT, RunInput
from everbell.domain.runs.states import FINAL
from everbell.domain.work.advice import retry_command
from everbell.domain.work.each_slot import SlotReason, why_each_slot_counts
from everbell.ports.idempotent_responses import Receipt
from everbell.usecases.alerts import coverage
from everbell.usecases.context import Actor, Services
from everbell.usecases.runs import runs
from everbell.usecases.work.search.counts import count_of_job


async def start(
    services: Services,
    actor: Actor,
    job: Job,
    key: RunKey | None = None,
    *,
    reason: str = "",
    given: RunInput = NO_INPUT,
    receipt: Receipt | None = None,
) -> Run:
    """Queue a run of the job now. Raises Question, and what ``runs.trigger`` does."""
    await confirm(services, actor, [job], has_input=given != NO_INPUT)
    return await runs.trigger(
        services, job, key, reason=reason, given=given, actor=actor, receipt=receipt
    )


async def confirm(
    services: Services, actor: Actor, jobs: Sequence[Job], *, has_input: bool = False
) -> None:
    """Raise a Question if a manual run of these jobs would double work, or do none."""
    actor.require("run")
    doubts = []
    # The doubts name other jobs and their runs.
    readable = [job for job in jobs if actor.has("read") and actor.sees(job.project_id)]
    for job in readable:
        doubts += _doubts_of_watched_job(job)
        doubts += await period_doubts(services, job)
        doubts += await _unmet_needs(services, job)
        blocked = await _still_blocked(services, job)
        # A run with input is other work, so its requester doesn't mean a slot.
        doubts += blocked if blocked or has_input else await _still_undone(services, job)
        for warning in await coverage.empty_alerts(services.store, [job], beside=()):
            services.warn(warning)
    what = f"`{jobs[0].name:.80}`" if len(jobs) == 1 else count(len(jobs), "job")
    services.confirm("run", f"{what} now", doubts)


def _doubts_of_watched_job(job: Job) -> list[Doubt]:
    if not kind_of(job.definition.action).runs_elsewhere:
        return []
    text = (
        f"`{job.name:.80}` runs elsewhere, so this starts nothing: the run waits for a ping, and"
        " fails without one"
    )
    return [Doubt(f"watched {job.id}", text)]


async def period_doubts(services: Services, job: Job) -> list[Doubt]:
    """Return a doubt if each run of a job covers the time since its previous slot."""
    if not has_periods(job.definition):
        return []
    project = await read_hint_project(services.store, job.project_id)
    advice = Message(
        t"to fill a gap, use `{retry_command(project, job.name)}`, or for times that you choose,"
        t" `{Do(f'backfill {quote(job.name)} --from TIME{project_flag(project)}')}`"
    )
    statement = (
        f"the period of a manual run of `{job.name:.80}` overlaps that of the next scheduled run"
    )
    text = with_hint(statement, coded_hint(HintCode.BACKFILL, advice, job.id))
    return [Doubt(f"period {job.id}", text)]


async def _unmet_needs(services: Services, job: Job) -> list[Doubt]:
    now = RunKey(services.clock.now_us(), job.id)
    unmet = obstacle(await needs_of(services.store, job, now))
    if unmet is None:
        return []
    text = Message(t"a manual run of `{job.name:.80}` doesn't wait for {unmet.text()}")
    return [Doubt(f"needs {job.id}", text)]


async def _still_undone(services: Services, job: Job) -> list[Doubt]:
    """Return a doubt if each slot of a job counts, and one has failed or was missed."""
    # A job that only sends its slot often means "now", and has many missed slots after an outage.
    if why_each_slot_counts(job.definition) in {None, SlotReason.SLOT}:
        return []
    undone = await count_of_job(services, job)
    if not undone.failed:
        return []
    project = await read_hint_project(services.store, job.project_id)
    statement = f"a manual run doesn't count for a slot of `{job.name:.80}`, and {undone.problem}"
    advice = Message(t"to retry instead: `{retry_command(project, job.name)}`")
    text = with_hint(statement, coded_hint(HintCode.RETRY_FAILED_WORK, advice, job.id))
    return [undone_slot_doubt(job.id, text)]


async def _still_blocked(services: Services, job: Job) -> list[Doubt]:
    """Return a doubt if other jobs need a slot of this job that hasn't succeeded.

    Say ``report`` needs last night's ``export``, which failed. Running ``export`` by hand doesn't
    count as that slot, so ``report`` keeps waiting. The hint says what to do instead.
    """
    blocked = await blocked_by(services.store, job)
    if not blocked:
        return []

    # Name one blocked job, preferably one whose run already exists over one that only will wait.
    first = min(blocked, key=lambda waiter: waiter.run is None)
    if first.run is None:
        verb = "will wait"
    elif has_given_up(first.run):
        verb = "gave up waiting"
    else:
        verb = "still waits"
    other_count = len({waiter.job.id for waiter in blocked}) - 1
    others = f" (like {other_count} more)" if other_count else ""
    need = replace(first.need, detail="")  # leave out the run's error or reason
    statement = Message(
        t"a manual run doesn't count for `{first.job.name:.80}`{others}: it {verb} for"
        t" {need.text()}"
    )

    advice = (await remedies_for(services.store, job, blocked)).hint
    if need.run is not None and need.run.state in FINAL and need.has_own_run:
        hint = coded_hint(HintCode.RETRY_SCHEDULED_RUN, advice, need.run.id)
    else:  # the slot has no run of its own that could be retried
        hint = coded_hint(HintCode.BACKFILL, advice, job.id)
    return [undone_slot_doubt(job.id, with_hint(statement, hint))]
