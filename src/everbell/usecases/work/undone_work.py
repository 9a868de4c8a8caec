"""Lists, retries and dismisses failed work, for ``everbell failed`` and the dashboard.

*Work* is what one request or slot asks for, however many runs attempt it. There are two kinds:

- *Listed* work is stored in a table when it fails, because no later run would make up for it: a run
  with input, such as a reminder for user 7, a deferred run, or the run of a one-time job. Once its
  runs are deleted with the old history, it has *expired*, and can only be dismissed.
- *Undone slots* are the failed or missed slots of recurring jobs that still need a run.
  A request adds them with ``scheduled``, and ``undone_slots`` handles them.

A change handles one page, and returns the cursor of the next. The listed work comes first; once the
cursor has ``slots_from``, only undone slots are left. The store checks each retry again, so a
caller can repeat a request, or stop at any point.
"""

from collections import Counter
from collections.abc import Collection, Sequence

from msgspec.structs import asdict, replace

from everbell.core.rights import Chains
from everbell.core.work.queueing import with_ids
from everbell.core.work.runs import link_earlier_runs, read_works
from everbell.domain.attempts.retries import has_unasked_check
from everbell.domain.database.stored import fitting, is_readable
from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.hint_codes import not_on_pages, with_hint
from everbell.domain.job import Job
from everbell.domain.remembered import FOREVER_US
from everbell.domain.run import NewRun, RunKey
from everbell.domain.runs.expiry import expiry_us
from everbell.domain.runs.keys import is_later, next_retry_key, origin_of
from everbell.domain.runs.states import FAILED, NOT_RUN
from everbell.domain.work.slots import EARLIER, SCHEDULED, UndoneSlot, includes_slots
from everbell.domain.work.undone import FailedCount, FailedWork, Obstacle, listing_of, obstacles
from everbell.ports.observer import Change
from everbell.ports.store import DefinitionStore, RunFilter
from everbell.ports.work import WorkFilter, WorkPosition, WorkStore
from everbell.shapes.work import ExpiredWorkOut, FailedCountOut
from everbell.usecases.context import Actor, Services
from everbell.usecases.health.job_health import CURRENT_S
from everbell.usecases.rights import control
from everbell.usecases.runs.runs import new_retry
from everbell.usecases.work import undone_slots
from everbell.usecases.work.selection import (
    PAGE,
    Cursor,
    Handled,
    WorkSelection,
    audited_for,
    by_project,
    cancel_waiting_retries,
    still_running_text,
    warn_of_refusals,
    was_edited,
    work_filter,
)

PAGE_BYTES = 4_194_304
"""The most input that one request copies."""
EXPIRED_JOBS = 100
"""How many jobs with expired work a summary names."""


async def summary(services: Services, actor: Actor, selection: WorkSelection) -> FailedCountOut:
    """Return the count with the first jobs that have expired work. Raises as ``count``."""
    actor.require("read")
    store = services.store
    where = await work_filter(services, actor, selection)
    counted = await store.count_failed(where)
    amounts = dict(await store.list_expired(where, EXPIRED_JOBS)) if counted.expired else {}
    stored_jobs = await store.get_jobs(list(amounts)) if amounts else []
    expired_jobs = tuple(
        ExpiredWorkOut(job_id=job.id, job=job.name, count=amounts[job.id]) for job in stored_jobs
    )
    return FailedCountOut(**asdict(counted), expired_jobs=expired_jobs)


async def count(services: Services, actor: Actor, selection: WorkSelection) -> FailedCount:
    """Count the work that isn't done. Raises ForbiddenError, NotFoundError, ValidationError."""
    actor.require("read")
    return await services.store.count_failed(await work_filter(services, actor, selection))


async def recent_count(services: Services, actor: Actor) -> FailedCount | None:
    """Count all of the actor's failed work. Callers share the result; None = none is ready."""
    actor.require("read")
    where = WorkFilter(project_ids=actor.project_ids)
    return await services.recent.get(
        services.clock, where, lambda _: services.store.count_failed(where), max_age_s=CURRENT_S
    )


async def list_all(
    services: Services, actor: Actor, selection: WorkSelection, cursor: Cursor, limit: int
) -> tuple[list[FailedWork], Cursor | None]:
    """Return a page of failed work, oldest first, and the next cursor. Raises as ``count``."""
    actor.require("read")
    return await _page(services.store, await work_filter(services, actor, selection), cursor, limit)


async def expiry_times(
    services: Services, actor: Actor, listed: Sequence[FailedWork]
) -> dict[RunKey, int]:
    """Return the earliest time at which each work expires; FOREVER_US = not while it is open."""
    actor.require("read")
    project_ids = {work.run.project_id for work in listed}
    first_kept_us = {owner: await services.store.first_kept_us(owner) for owner in project_ids}
    days = services.settings.engine.history_days

    def expires_us(work: FailedWork) -> int:
        is_kept = work.failed_us >= first_kept_us[work.run.project_id]
        return FOREVER_US if is_kept else expiry_us(work.run, days)

    return {work.key: expires_us(work) for work in listed}


def slot_expiry_us(services: Services, slot: UndoneSlot) -> int:
    """Return when a listed slot expires; FOREVER_US = not while it is undone."""
    return (
        min(slot.key.slot_us + services.history_us, FOREVER_US)
        if slot.is_replaceable
        else FOREVER_US
    )


async def list_slots(
    services: Services, actor: Actor, selection: WorkSelection, cursor: Cursor, limit: int
) -> tuple[list[UndoneSlot], Cursor | None]:
    """Return a page of undone slots, and the next cursor. Raises as ``count``.

    The page can be empty although another follows. It also has the slots of other jobs that its
    slots depend on, so it can exceed ``limit``.
    """
    actor.require("read")
    where = await work_filter(services, actor, selection)
    return await undone_slots.list_page(services, actor, where, cursor, limit)


async def retry(
    services: Services,
    actor: Actor,
    selection: WorkSelection,
    cursor: Cursor,
    *,
    include: Collection[str] = (),
    dry_run: bool = False,
) -> Handled:
    """Retry a page of failed work. Raises as ``count``.

    ``include`` has the user's ``--include`` values. Most accept a risk, such as retrying a disabled
    job. With ``scheduled`` or ``earlier``, the undone slots follow the listed work.
    ``services.warn`` receives advice about the status 429.
    """
    actor.require("run")
    if EARLIER in include and selection.from_us is None:
        hint = with_hint(
            "name the first slot to run", not_on_pages("on the command line, use --since")
        )
        raise ValidationError.of(FieldProblem("/from", "is needed to include `earlier`", hint=hint))
    where = await work_filter(services, actor, selection)
    listed = await _retry_listed(services, actor, where, cursor, include=include, dry_run=dry_run)
    if listed.next is not None or not includes_slots(include):
        return listed
    return listed.followed_by(
        await undone_slots.retry(services, actor, where, cursor, include=include, dry_run=dry_run)
    )


async def _retry_listed(
    services: Services,
    actor: Actor,
    where: WorkFilter,
    cursor: Cursor,
    *,
    include: Collection[str],
    dry_run: bool,
) -> Handled:
    store = services.store
    page, next_cursor = await _page(store, where, cursor, PAGE, PAGE_BYTES)

    # 1. Choose. Skip work with an unfinished retry, and work that has failed again since the user's
    # command began, because that has had its retry.
    waiting = [
        work
        for work in page
        if not work.is_retrying and (work.run.finished_us or 0) <= cursor.until_us
    ]
    retrying = len(page) - len(waiting)
    chosen, left_out = await _choose(store, actor, waiting, include)
    warn_of_refusals(services, ((work.run, job) for job, work in chosen))
    if dry_run or not chosen:
        return Handled(len(chosen), next_cursor, left_out, retrying)

    # 2. Queue, with the keys that a simultaneous `run retry` would use.
    works = await read_works(store, [work.run for _, work in chosen])
    retries: dict[RunKey, NewRun] = {}
    for job, work in chosen:
        # `work.run` is the run that failed last, and `work.key` the key of the work's first run.
        key = next_retry_key(works[work.run.key].last_ended)
        new = await new_retry(services, job, work.run, key, work.key)
        # A retry normally skips the job's check, but not if the slot never got as far as that.
        retries[work.run.key] = replace(new, asks_check=has_unasked_check(job.definition, work.run))
    queued = 0
    for audited, runs in by_project(services, actor, "retry", (work.run for _, work in chosen)):
        queued += await audited.retry_failed(
            await with_ids(store, [retries[run.key] for run in runs])
        )
    services.signals.changed(Change())

    # 3. The store refuses the retries of a job that was edited meanwhile. Return the same cursor,
    # so that the next call reconsiders them with the new definition.
    if queued < len(chosen) and await was_edited(store, [job for job, _ in chosen]):
        return Handled(queued, cursor)
    return Handled(queued, next_cursor, left_out, retrying + len(chosen) - queued)


async def dismiss(
    services: Services,
    actor: Actor,
    selection: WorkSelection,
    cursor: Cursor,
    *,
    include: Collection[str] = (),
    dry_run: bool = False,
) -> Handled:
    """Take a page of failed work off the list. The runs stay. Raises as ``count``.

    Retries that wait are cancelled, and ``services.warn`` receives those that are running.
    Expired work goes with the last page, unless the selection has times or ids.
    If ``include`` has ``scheduled``, the undone slots follow the listed work.
    """
    actor.require("write")
    where = await work_filter(services, actor, selection)
    listed = Handled(0, None)
    if cursor.slots_from is None:
        listed = await _dismiss_listed(services, actor, where, cursor, dry_run=dry_run)
    if listed.next is not None or SCHEDULED not in include:
        return listed
    return listed.followed_by(
        await undone_slots.dismiss(services, actor, where, cursor, dry_run=dry_run)
    )


async def _dismiss_listed(
    services: Services, actor: Actor, where: WorkFilter, cursor: Cursor, *, dry_run: bool
) -> Handled:
    store = services.store
    page, next_cursor = await _page(store, where, cursor, PAGE)
    if dry_run:
        amount = 0 if next_cursor else (await store.count_failed(where)).expired
        return Handled(len(page) + amount, next_cursor)

    # Cancel the waiting retries before dismissing. In the other order, a request that is
    # interrupted in between and repeated would no longer find the work, and so miss its retries.
    await cancel_waiting_retries(services, actor, page)
    dismissed = 0
    now_us = services.clock.now_us()
    # The store knows work by the key of its first run, not by that of its last.
    first_runs = (replace(work.run, key=work.key) for work in page)
    for audited, runs in by_project(services, actor, "dismiss", first_runs):
        dismissed += await audited.dismiss_failed([run.key for run in runs], now_us)
    # Cancel again, because a retry may have been queued meanwhile.
    if running := await cancel_waiting_retries(services, actor, page):
        services.warn(still_running_text(running))
    if next_cursor is None:
        dismissed += await _dismiss_expired(services, actor, where)
    return Handled(dismissed, next_cursor)


async def _dismiss_expired(services: Services, actor: Actor, where: WorkFilter) -> int:
    """Dismiss expired work with an entry in the audit log for each project; return its amount."""
    dismissed = 0
    while expired := await services.store.list_expired(where, 1):
        job_id, _amount = expired[0]
        for job in await services.store.get_jobs([job_id]):
            audited = audited_for(services, actor, "dismiss", job.project_id, ())
            in_project = replace(where, project_ids=(job.project_id,))
            dismissed += await audited.dismiss_expired(in_project)
    return dismissed


async def scan(
    services: Services, actor: Actor, selection: WorkSelection, cursor: Cursor
) -> Handled:
    """Add the failed work in a page of the run history to the list, if it is missing there.

    This finds the failures from releases that didn't keep the list. The times of the selection are
    those of slots here. Raises as ``count``.
    """
    actor.require("write")
    store = services.store
    where = await work_filter(services, actor, selection)
    failed = RunFilter(
        project_ids=where.project_ids,
        job_ids=where.job_ids or (),
        states=(*FAILED, *NOT_RUN),
        from_us=where.from_us,
        to_us=where.to_us,
        future=None,
    )
    page = await store.list_runs(failed, PAGE, cursor.after.key if cursor.after else None)

    owners = await store.get_jobs(sorted({run.key.job_id for run in page}))
    definitions = {job.id: job.definition for job in owners if is_readable(job)}
    listings = {
        run.key: listing_of(run, definitions.get(run.key.job_id), run.state) for run in page
    }
    job_ids = {job.id for job in owners}  # the runs of a deleted job may remain for a while
    candidates = [run for run in page if listings[run.key] != "no" and run.key.job_id in job_ids]

    added = 0
    await link_earlier_runs(store, [run.key for run in candidates])
    for audited, runs in by_project(services, actor, "scan", candidates):
        added += await audited.add_failures([(run.key, listings[run.key]) for run in runs])
    if len(page) < PAGE:
        return Handled(added, None)
    return Handled(added, cursor._replace(after=WorkPosition(0, page[-1].key)))


async def _page(
    store: WorkStore, where: WorkFilter, cursor: Cursor, limit: int, max_bytes: int | None = None
) -> tuple[list[FailedWork], Cursor | None]:
    """Return a page of listed work, and the next cursor; None = there is no more listed work."""
    if cursor.slots_from is not None:
        return [], None
    to_us = cursor.until_us if where.to_us is None else min(where.to_us, cursor.until_us)
    listed = await store.list_failed(replace(where, to_us=to_us), limit + 1, cursor.after)
    page = fitting(listed[:limit], lambda work: work.input_bytes, max_bytes)
    if len(page) == len(listed):
        return page, None
    return page, cursor._replace(after=WorkPosition(page[-1].failed_us, page[-1].key))


async def _choose(
    store: DefinitionStore, actor: Actor, works: Sequence[FailedWork], include: Collection[str]
) -> tuple[list[tuple[Job, FailedWork]], Counter[Obstacle]]:
    """Return the work to retry with its jobs, and count the rest by its first obstacle.

    Raises ForbiddenError if the actor accepts ``old_input`` without the rights that the job needs.
    """
    works_by_job: dict[int, list[FailedWork]] = {}
    for work in works:
        works_by_job.setdefault(work.key.job_id, []).append(work)
    chosen = list[tuple[Job, FailedWork]]()
    left_out = Counter[Obstacle]()
    for job in await store.get_jobs(list(works_by_job)):
        with_old_input = await _with_old_input(store, actor, job, works_by_job[job.id])
        if with_old_input and "old_input" in include:
            await control.require(store, actor, [job])
        for work in works_by_job[job.id]:
            all_obstacles = obstacles(work.run, job, has_old_input=work.key in with_old_input)
            if remaining := [obstacle for obstacle in all_obstacles if obstacle not in include]:
                left_out[remaining[0]] += 1
            else:
                chosen.append((job, work))
    return chosen, left_out


async def _with_old_input(
    store: DefinitionStore, actor: Actor, job: Job, works: Sequence[FailedWork]
) -> set[RunKey]:
    """Return the work whose input may be from a user who couldn't give it to the job today.

    The job may have changed from an HTTP call to a shell command, which requires higher rights. An
    administrator who retries everything would then pass that input to the command unseen.
    """
    keys = [work.key for work in works if work.input_bytes]
    if not keys:
        return set()
    needed = await Chains(store, job.project_id).rights(job.definition)
    # When the rights that the job requires last rose; None = never.
    raised_us = await control.raised_us(store, job)

    def is_old(key: RunKey) -> bool:
        # The key of a deferred run records its requester's rights. Other keys pass this test.
        if origin_of(key).allowed_rights < needed:
            return True
        # Otherwise, distrust input that may be older than the rise. A deferred run has just shown
        # that its requester had the rights, so an actor who has them too may retry it.
        return control.may_predate(key, raised_us) and (not is_later(key) or actor.rights < needed)

    return set(filter(is_old, keys))
