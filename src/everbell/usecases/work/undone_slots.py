"""Lists, retries and dismisses the scheduled runs that recurring jobs have failed or missed.

A *slot* is one scheduled time of a job, and it is *undone* while it still needs a successful run.
Suppose that two nightly jobs both failed on Monday and on Tuesday:

- ``export`` has ``--misfire all``, or its action names the slot's time. Both slots count.
- ``sync`` has neither, so only Tuesday counts. A retry runs Tuesday, and just
  reports Monday as an *earlier* slot, which the user can run with ``--include earlier``.

Undone slots aren't stored. Each request works them out from the current run history, so pasting the
retry command from an old alert can't repeat work that has succeeded since.

Each call handles one page, and returns a cursor for the next. The cursor holds the position
(``slots_from``) and the time at which the user's command began (``until_us``).
"""

from collections import Counter
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from everbell.core.work.queueing import queue_work
from everbell.core.work.slots import SlotRules
from everbell.domain.attempts.retries import has_unasked_check
from everbell.domain.run import NewRun, RunKey
from everbell.domain.runs.keys import next_retry_key
from everbell.domain.work.retries import due_retry
from everbell.domain.work.slots import EARLIER, Dismissal, EarlierSlots, UndoneSlot, slot_groups
from everbell.ports.observer import Change
from everbell.ports.work import WorkFilter
from everbell.usecases.context import Actor, Services
from everbell.usecases.rights import control
from everbell.usecases.runs.runs import waiting_for_needs
from everbell.usecases.work.search.candidates import Position
from everbell.usecases.work.search.earlier_slots import count_earlier
from everbell.usecases.work.search.pages import finished_jobs, read_page
from everbell.usecases.work.search.scope import Scope
from everbell.usecases.work.selection import (
    PAGE,
    Cursor,
    Handled,
    by_project,
    cancel_waiting_retries,
    still_running_text,
    warn_of_refusals,
    was_edited,
)
from everbell.usecases.work.slot_work import as_backfill

_FIRST = Position(job_id=0)


async def list_page(
    services: Services, actor: Actor, where: WorkFilter, cursor: Cursor, limit: int
) -> tuple[list[UndoneSlot], Cursor | None]:
    """Return a page of undone slots, and the next cursor (None after the last page)."""
    actor.require("read")
    scope = _scope(where, cursor)
    page, next_cursor = await _page(services, scope, cursor, limit)
    if not page:
        return page, next_cursor
    slot_rules = await SlotRules.read(services.store, [slot.job for slot in page])
    page = [
        replace(slot, is_replaceable=not slot_rules.each_slot_counts(slot.job)) for slot in page
    ]
    return page, next_cursor


async def retry(
    services: Services,
    actor: Actor,
    where: WorkFilter,
    cursor: Cursor,
    *,
    include: Collection[str],
    dry_run: bool,
) -> Handled:
    """Queue a new run for each undone slot on one page, and report what was left out.

    A slot is left out if it has an ``obstacle``: a reason not to retry it blindly, such as its job
    being disabled. ``include`` has the user's ``--include`` values, which waive some of them.
    """
    actor.require("run")
    scope = _scope(where, cursor)
    page, next_cursor = await _page(services, scope, cursor, PAGE, include)

    # Skip slots that already have a retry, whether it is still unfinished or has just failed.
    waiting = [slot for slot in page if not slot.is_under_way and not _is_newer(slot, cursor)]
    waiting = await _with_rights_checked(services, actor, waiting, include)
    chosen = [slot for slot in waiting if slot.obstacle is None]

    warn_of_refusals(services, ((slot.run, slot.job) for slot in chosen))

    # For the report only, count the earlier slots that we aren't going to run. If the user gave a
    # start time, count from there for every selected job. Otherwise count only for the jobs being
    # retried, since their last success.
    earlier: list[EarlierSlots] = []
    if EARLIER not in include and (chosen or where.from_us is not None):
        # A job can span several pages. To count it once, take only the jobs that end on this one.
        end = None if next_cursor is None else next_cursor.slots_from
        jobs = await finished_jobs(services.store, scope, cursor.slots_from or _FIRST, end)
        if where.from_us is None:
            retried_ids = {slot.job.id for slot in chosen}
            jobs = [job for job in jobs if job.id in retried_ids]
        # If the user named particular runs, drop that filter: it would hide the slots before them.
        period = _scope(replace(where, keys=None), cursor)
        handled = {slot.key for slot in page}
        earlier = await count_earlier(
            services, jobs, period, handled, is_since_success=where.from_us is None
        )

    queued = len(chosen) if dry_run else await _queue(services, actor, chosen)
    if queued < len(chosen) and await was_edited(services.store, [slot.job for slot in chosen]):
        # The store rejects the retries of a job that was edited after we read it. Point the cursor
        # at this page again, so that the next call reconsiders them with the new definition.
        return Handled(queued, Cursor(cursor.until_us, slots_from=cursor.slots_from or _FIRST))

    # Otherwise, a concurrent request got there first, or the job was deleted. Those slots count as
    # `retrying`, together with the ones that we skipped at the top.
    reported = waiting if queued else [slot for slot in waiting if slot.obstacle is not None]
    return Handled(
        amount=queued,
        next=next_cursor,
        left_out=Counter(slot.obstacle for slot in waiting if slot.obstacle is not None),
        retrying=len(page) - len(waiting) + len(chosen) - queued,
        slots=slot_groups(reported),
        earlier=earlier,
    )


def _is_newer(slot: UndoneSlot, cursor: Cursor) -> bool:
    """Return whether the slot's latest run ended after the user's command began.

    The user can't have seen that failure, and it may be this command's own retry from a previous
    page, so it must be neither retried nor dismissed.
    """
    return (slot.run.finished_us or 0) > cursor.until_us


async def _with_rights_checked(
    services: Services, actor: Actor, slots: Sequence[UndoneSlot], include: Collection[str]
) -> list[UndoneSlot]:
    """Return the slots, with the obstacle ``old_input`` on those whose input can't be trusted.

    A chained run receives the output of its ``parent``, the run that triggered it. Its job may
    have become more privileged since then, say by changing from an HTTP call to a shell command.
    A retry could then feed that command text from a user who isn't allowed to run commands.

    ``--include old_input`` accepts this risk, but raises ForbiddenError unless the actor has all
    the rights that the job now requires.
    """
    following_jobs = {slot.job.id: slot.job for slot in slots if slot.run.parent}
    old_keys: set[RunKey] = set()
    for job in following_jobs.values():
        raised_us = await control.raised_us(services.store, job)
        keys = [slot.key for slot in slots if slot.job.id == job.id and slot.run.parent]
        keys = [key for key in keys if control.may_predate(key, raised_us)]
        if keys and "old_input" in include:
            await control.require(services.store, actor, [job])
        else:
            old_keys.update(keys)
    return [replace(slot, obstacle="old_input") if slot.key in old_keys else slot for slot in slots]


async def _queue(services: Services, actor: Actor, slots: Sequence[UndoneSlot]) -> int:
    """Queue a run for each slot, and return how many the store has accepted."""
    if not slots:
        return 0

    # Use one due time for all runs. Ties are broken by slot, so a job's oldest slot starts first.
    now_us = services.clock.now_us()

    # If a job depends on others (its `needs`), always queue its run as waiting for them, even if
    # they look satisfied. A dependency's missed slot can count as done because a later one ran in
    # its place, but only until the missed slot is itself queued, perhaps by this very request.
    # A run that wasn't waiting would then fail at once.
    retries = [waiting_for_needs(slot.job, _new_run(slot, now_us)) for slot in slots]

    # Write each project separately, so that each gets its own entry in the audit log.
    queued = 0
    for audited, runs in by_project(services, actor, "retry", (slot.run for slot in slots)):
        project_id = runs[0].project_id
        queued += await queue_work(
            audited, [new for new in retries if new.project_id == project_id]
        )
    services.signals.changed(Change())  # wake the scheduler
    return queued


def _new_run(slot: UndoneSlot, now_us: int) -> NewRun:
    """Build the run that retries a slot.

    Its key is deterministic, so if two requests retry the slot at once, only one run is stored.
    """
    retry_run = due_retry(slot.job, slot.run, next_retry_key(slot.run), slot.key, now_us)
    # A retry normally skips the job's "is there anything to do?" check. If the slot never got as
    # far as that check, the retry has to run it.
    retry_run = replace(retry_run, asks_check=has_unasked_check(slot.job.definition, slot.run))
    if slot.run.until_us is None:
        return retry_run

    # `slot.run` is one row for a whole range of missed or skipped slots, so this slot has no run of
    # its own to retry.
    return replace(as_backfill(retry_run, slot.key), reason=f"was {slot.run.state}")


async def dismiss(
    services: Services, actor: Actor, where: WorkFilter, cursor: Cursor, *, dry_run: bool
) -> Handled:
    """Record that the selected slots on one page need no retry, and cancel their queued retries.

    Unlike ``retry``, this leaves alone the slots that are on the page only through a dependency.
    """
    actor.require("write")
    scope = _scope(where, cursor)
    page, next_cursor = await _page(services, scope, cursor, PAGE)
    slots = [
        replace(slot, obstacle=None)  # obstacles only matter for retries
        for slot in page
        if scope.selects(slot.key) and not _is_newer(slot, cursor)
    ]
    handled = Handled(len(slots), next_cursor, slots=slot_groups(slots))
    if dry_run:
        return handled

    # A dismissal covers a range of time, normally one per job. But if the user named Monday's and
    # Wednesday's runs by id, one range would dismiss Tuesday too, so each slot gets its own.
    groups = handled.slots if scope.keys is None else [slot_groups([slot])[0] for slot in slots]
    for audited, runs in by_project(services, actor, "dismiss", (slot.run for slot in slots)):
        dismissals = [
            Dismissal(
                job_id=group.job.id,
                first_us=group.first_us,
                last_us=group.last_us,
                at_us=min(cursor.until_us, services.clock.now_us()),
            )
            for group in groups
            if group.job.project_id == runs[0].project_id
        ]
        await audited.add_dismissals(dismissals)

    if running := await cancel_waiting_retries(services, actor, slots):
        services.warn(still_running_text(running))
    return handled


def _scope(where: WorkFilter, cursor: Cursor) -> Scope:
    """Turn the user's filter into the jobs and the range of slots to search.

    The filter's times are compared with when a slot was scheduled, not with when it failed.
    """
    from_us = where.from_us or 0
    to_us = cursor.until_us if where.to_us is None else min(where.to_us, cursor.until_us)
    job_ids = None if where.job_ids is None else frozenset(where.job_ids)
    keys = None
    if where.keys is not None:  # the user named particular runs
        keys = frozenset(key for key in where.keys if job_ids is None or key.job_id in job_ids)
        job_ids = frozenset(key.job_id for key in keys)
        from_us = max(from_us, min((key.slot_us for key in keys), default=0))
    return Scope(where.project_ids, job_ids, keys, from_us, to_us, began_us=cursor.until_us)


async def _page(
    services: Services, scope: Scope, cursor: Cursor, limit: int, include: Collection[str] = ()
) -> tuple[list[UndoneSlot], Cursor | None]:
    """Read the page at the cursor, and return it with the next cursor.

    Besides the selected slots, it has the undone slots that they depend on or are blocking, so it
    can exceed ``limit``. Each call searches only so far, so an empty page needn't be the last.
    """
    slots, end = await read_page(services, scope, cursor.slots_from or _FIRST, limit, include)
    return slots, None if end is None else Cursor(cursor.until_us, slots_from=end)
