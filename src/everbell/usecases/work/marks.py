"""Records that a person has done scheduled work by hand, as in ``everbell run mark-done``.

A *mark* is a retry that has succeeded without running. So ``needs``, backfills and the list of
failed work need no rule of their own for it, and neither does a node of the previous release.

A mark doesn't start the jobs in ``then``, because the person may have done their work too. It lists
them as undone instead.
"""

from datetime import date
from shlex import quote

from msgspec.structs import replace

from everbell.core.health.records import note_end
from everbell.core.pipelines.chains import followers
from everbell.core.pipelines.resuming import resume_steps
from everbell.core.projects import read_hint_project
from everbell.core.work.runs import Work, read_work
from everbell.domain.errors import ConflictError
from everbell.domain.hint_codes import HintCode, cancel_hint, coded_hint, not_on_pages, with_hint
from everbell.domain.job import Job
from everbell.domain.jobs.definition import needed_names
from everbell.domain.messages import At, Do, Message, Text
from everbell.domain.projects.hints import project_flag
from everbell.domain.reasons import Reason, ReasonCode
from everbell.domain.run import NewRun, Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.states import FAILED, FINAL
from everbell.domain.work.advice import list_command
from everbell.domain.work.marks import mark_command
from everbell.domain.work.results import does_work, is_done
from everbell.ports.observer import Change
from everbell.ports.store import RunFilter, Store
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services, require_on
from everbell.usecases.pipelines.slot_graph import downstream_of
from everbell.usecases.runs import runs
from everbell.usecases.work.slot_work import (
    first_run,
    is_undecided,
    next_run,
    read_slot_work,
    slots_of_date,
)


async def mark_run(services: Services, actor: Actor, run_id: str, reason: str = "") -> Run:
    """Mark the work of a slot's run, or of a follower, as done, and return the mark.

    If the work has succeeded already, return that run. Raises NotFoundError, ConflictError.
    """
    actor.require("write")  # like a dismissal, it takes work off the list
    run = await runs.find(services, actor, run_id)
    job = await services.store.get_job(run.key.job_id)
    if run.until_us is not None:
        project = await read_hint_project(services.store, job.project_id)
        command = mark_command(project, job.name, run.key)
        message = f"run {run.id} stands for {run.count:,} scheduled times"
        raise ConflictError(message, hint=t"name one of them, such as the first: `{command}`")
    work = await read_work(services.store, run)
    if not is_of_slot(work.key) and not run.parent:
        advice = Message(
            t"to take it off the list of failed work: `{Do(f'failed dismiss {run.id}')}`"
        )
        hint = coded_hint(HintCode.DISMISS_RUN, advice, run.id)
        raise ConflictError(f"run {run.id} isn't scheduled work, so no job needs it", hint=hint)
    return await _mark(services, actor, job, work, reason)


async def mark_slot(
    services: Services, actor: Actor, job: Job, slot_us: int, reason: str = ""
) -> Run:
    """Like ``mark_run``, for a slot that may have no run of its own. Raises ConflictError."""
    require_on(actor, "write", job)
    work = await read_slot_work(services, job, slot_us)
    if work is not None:
        return await _mark(services, actor, job, work, reason)

    # No node has decided a held slot yet. If the mark has the slot's own key, none will run it.
    now_us = services.clock.now_us()
    if not is_undecided(job, slot_us, now_us):
        raise await _no_slot(services, job, At(slot_us))
    return await _store_mark(services, actor, job, Work(RunKey(slot_us, job.id), []), reason)


async def mark_date(services: Services, actor: Actor, job: Job, day: date, reason: str = "") -> Run:
    """Like ``mark_slot``, for the only slot of a date in the job's zone. Raises ConflictError."""
    require_on(actor, "write", job)
    slots_us = await slots_of_date(services, job, day)
    if not slots_us:
        raise await _no_slot(services, job, day.isoformat())
    if len(slots_us) > 1:
        now_us = services.clock.now_us()
        example_us = max((at_us for at_us in slots_us if at_us <= now_us), default=slots_us[0])
        raise ConflictError(
            f"job `{job.name:.80}` has several scheduled runs on {day}",
            hint=t"give the time of one, such as {At(example_us)}",
        )
    return await mark_slot(services, actor, job, slots_us[0], reason)


async def _no_slot(services: Services, job: Job, when: Text) -> ConflictError:
    project = await read_hint_project(services.store, job.project_id)
    return ConflictError(
        t"job `{job.name:.80}` has no scheduled run for {when} in its history",
        hint=not_on_pages(t"give the exact time, as `{list_command(project, job.name)}` shows it"),
    )


async def _mark(services: Services, actor: Actor, job: Job, work: Work, reason: str) -> Run:
    now_us = services.clock.now_us()
    last = work.deciding
    if last.state == "succeeded":
        services.warn(f"run {last.id} has already done this work, so no mark was added")
        await _resume_steps(services, job, work, last)
        return last
    if last.state not in FINAL:
        hint = cancel_hint("wait for it, or cancel it first", last.id)
        raise ConflictError(f"run {last.id} is still going to do this work", hint=hint)
    if work.key.slot_us > now_us and last.started_us is None:
        message = f"run {last.id} is planned for the future"
        raise ConflictError(message, hint="mark it after its scheduled time")
    return await _store_mark(services, actor, job, work, reason)


async def _store_mark(services: Services, actor: Actor, job: Job, work: Work, reason: str) -> Run:
    store = services.store
    now_us = services.clock.now_us()
    new = next_run(job, work, now_us) if work.runs else first_run(job, work.key.slot_us, now_us)
    note = ": ".join(filter(None, (f"by {actor.name}", reason)))
    new = replace(new, reason=Reason(ReasonCode.MARKED_DONE, note).stored)
    # The latest attempt at a slot counts, so the mark must be that even if clocks differ.
    ended_us = max([now_us, *((run.finished_us or 0) + 1 for run in work.runs)])
    has_later_failure = await _has_later_failure(store, job, work)
    ended_failures = 0 if has_later_failure else job.failures
    undone = await _undone_followers(store, job, work, new)

    await note_end(store, new.key)  # the health checks only read the latest slots otherwise
    audited = audited_store(
        services, actor, "run.mark_done", target=new.key.id, project_id=job.project_id
    )
    is_stored = await audited.add_mark(new, ended_us, ended_failures, undone)
    mark = (await store.get_runs([new.key])).get(new.key)
    if mark is None or mark.state != "succeeded":
        advice = "see how it ends, and then try again"
        raise ConflictError("another run has just begun to do this work", hint=advice)
    if is_stored:
        services.signals.changed(Change())
    await _resume_steps(services, job, work, mark)
    await _warn_if_parked(services, job)
    return mark


async def _undone_followers(store: Store, job: Job, work: Work, new: NewRun) -> list[NewRun]:
    """Return the runs that a real success would start, unless other runs do their work."""
    mark = Run(
        key=new.key,
        project_id=new.project_id,
        version=new.version,
        state="succeeded",
        trigger=new.trigger,
        due_us=new.due_us,
        parent=new.parent,
    )
    undone = []
    for follower_run in await followers(store, mark, job, "succeeded", new.due_us):
        follower = await store.get_job(follower_run.key.job_id)
        has_own_slot = job.name in needed_names(follower.definition)
        if has_own_slot or not does_work(follower.definition):
            continue
        if not await _has_followed(store, follower, work):
            undone.append(follower_run)
    return undone


async def _has_followed(store: Store, follower: Job, work: Work) -> bool:
    """Return whether a job has done its part after an earlier run of the work, or is doing it."""
    parent_ids = {run.id for run in work.runs}
    slots = {RunKey(run.key.slot_us, follower.id) for run in work.runs}
    return any(
        run.parent in parent_ids and (is_done(run) or run.state not in FINAL)
        for run in await store.runs_at_slots(slots)
    )


async def _has_later_failure(store: Store, job: Job, work: Work) -> bool:
    """Return whether the job's latest failed slot is a later one, which still isn't done.

    Marking Monday says nothing about a job that has failed on Tuesday too.
    """
    where = RunFilter(
        job_id=job.id,
        states=FAILED,
        triggers=("schedule", "catch_up", "backfill", "chain"),
        from_us=work.key.slot_us + 1,
    )
    for failed in await store.list_runs(where, 1):
        other = await read_work(store, failed)
        return other.key != work.key and other.deciding.state != "succeeded"
    return False


async def _resume_steps(services: Services, job: Job, work: Work, success: Run) -> None:
    """Resume the steps that gave up waiting for the work, and warn of those that remain."""
    if not is_of_slot(work.key):
        return
    if await resume_steps(services.store, job, work.key.slot_us, services.clock.now_us()):
        services.signals.changed(Change())
    downstream = await downstream_of(services.store, job, work.key)
    if amount := len(downstream.runs):
        subject = "1 run has" if amount == 1 else f"{amount:,} runs have"
        advice = Message(t"to continue: `{Do(f'run retry {success.id} --downstream')}`")
        hint = coded_hint(HintCode.RETRY_SCHEDULED_RUN, advice, success.id)
        services.warn(with_hint(f"{subject} given up waiting for it", hint))


async def _warn_if_parked(services: Services, job: Job) -> None:
    # Work done by hand doesn't show that the job works again, so it stays switched off.
    if job.parked:
        flag = project_flag(await read_hint_project(services.store, job.project_id))
        advice = Message(t"when it can run again: `{Do(f'job resolve {quote(job.name)}{flag}')}`")
        hint = coded_hint(HintCode.OPEN_JOB, advice, job.id)
        services.warn(with_hint(f"job `{job.name:.80}` is still parked", hint))
