"""Finds the runs whose periods overlap that of a retry or a backfill, after a schedule's edit.

A job that uses ``${run.previous_slot}`` processes a *period* in each run: the time since its
previous slot. A period is *sent* if its run has succeeded or is still unfinished.

Suppose that an hourly job is held, and 01:00, 02:00 and 03:00 are overdue. The user changes it to
every three hours. The edit skips 01:00 and 02:00 (``is_rescheduled``). 03:00 is on both schedules,
so it is still run, late. It *covers* the skipped slots: its period is extended back to 00:00. A
retry of 01:00 would then send that hour twice.

We refuse that retry if the cover is such a late run, and has sent the hour. Any other overlap only
gives a warning. If the cover has failed, the hour is still missing. If the edit is made at 02:30,
03:00 is an ordinary slot of the new schedule, whose period just happens to begin at 00:00.

All functions raise StoreError.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.attempts.periods import read_period, read_planned_period, rows_of_slot
from everbell.domain.cluster.formats import Since
from everbell.domain.errors import ConflictError
from everbell.domain.hint_codes import see_run, with_hint
from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.jobs.run_values import has_periods
from everbell.domain.jobs.slot_versions import schedule_of
from everbell.domain.messages import At, Message, Text
from everbell.domain.questions import Doubt
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.states import FINAL, UNFINISHED
from everbell.domain.work.slots import UndoneSlot, is_undone
from everbell.ports.cluster import ClusterStore
from everbell.ports.store import RunFilter, RunStore, Store
from everbell.usecases.context import Services

_PAGE_ROWS = 200


class Cover(NamedTuple):
    """The next slot after skipped ones, whose period reaches back into theirs."""

    slot_us: int
    start_us: int
    """Where its period begins."""
    is_extended: bool
    """Whether it was overdue at the edit, and its period was lengthened over the skipped slots."""
    is_catch_up: bool
    """Whether its run has the trigger ``catch_up``, as after an outage."""

    @property
    def is_overdue(self) -> bool:
        """Whether it runs late, to make up for lost time, instead of at its own time."""
        return self.is_extended or self.is_catch_up

    @property
    def warning(self) -> Text:
        """What a person must know who runs the skipped slots anyway."""
        return Message(
            t"the run planned for {At(self.slot_us)} covers the time from {At(self.start_us)}, so"
            t" the receiver can get that time twice"
        )


async def check_retry(services: Services, job: Job, run: Run, work: RunKey) -> None:
    """Raise ConflictError if a caught-up run has covered the skipped slot that ``run`` belongs to.

    ``run`` is the run to retry, and may itself be a retry. ``work`` is the key of the original run.
    Any other overlap with the period of another slot raises a Question.
    """
    # Only the runs of a slot are checked. An ordinary manual run, for example, isn't one.
    if not (_may_overlap(job) and is_of_slot(work)):
        return
    store = services.store
    versions = await store.job_versions(job.id)
    slot_us = work.slot_us
    was_skipped = any(row.is_rescheduled for row in await rows_of_slot(store, job, slot_us))
    what = f"the run of `{job.name:.80}`"
    subject = f"overlaps {work.id}"
    if was_skipped and (cover := await refuse_covered(store, job, versions, slot_us)):
        services.confirm("retry", what, [Doubt(subject, cover.warning)])
        return

    # Look for a sent slot inside this period, or a later one whose period reaches back into it.
    start_us = await period_start_us(store, job, versions, run, slot_us)
    sent = await sent_inside(store, job, start_us, slot_us)
    sent = sent or await sent_across(store, job, versions, slot_us)
    if sent is not None:
        text = f"this period overlaps that of run {sent.id}, so part of it is sent twice"
        services.confirm("retry", what, [Doubt(subject, text)])
    elif warning := await open_across(store, job, versions, slot_us):
        services.confirm("retry", what, [Doubt(subject, warning)])


async def refuse_covered(
    store: Store, job: Job, versions: Sequence[JobVersion], skipped_us: int
) -> Cover | None:
    """Raise ConflictError if a caught-up run has sent the period of a slot that an edit skipped.

    Otherwise return the slot whose period overlaps it, if there is one, for a warning. That slot
    may have failed, have no run yet, or be an ordinary slot of the new schedule.
    """
    cover = await _read_cover(store, job, versions, skipped_us)
    if cover is None or not cover.is_overdue:
        return cover

    skipped = await read_planned_period(store, job, versions, skipped_us)
    skipped_start_us = (skipped and skipped.start_us) or skipped_us
    for run in await store.runs_at_slots([RunKey(cover.slot_us, job.id)]):
        if not (is_of_slot(run.key) and is_sent(run)):
            continue
        # Refuse only if this run really includes the whole skipped period.
        if await period_start_us(store, job, versions, run, cover.slot_us) > skipped_start_us:
            continue  # a backfill of the cover, for example, may have had a shorter period
        if cover.is_extended and await _ran_without_extension(store, run):
            continue  # a node of an old release has sent only the slot's own period
        state = "has succeeded" if run.state == "succeeded" else "hasn't ended yet"
        raise ConflictError(
            (
                t"an edit skipped the slot of {At(skipped_us)}, and run {run.id} covers its period;"
                t" that run {state}"
            ),
            hint=with_hint("this would send the period twice", see_run(run.id)),
        )
    return cover


async def without_covered(store: Store, slots: Sequence[UndoneSlot]) -> list[UndoneSlot]:
    """Return the undone slots (those that `failed retry` would repeat), without the covered ones.

    A slot that an edit skipped isn't undone. But if a user retries or backfills it and that run
    fails, it looks undone. If a later slot was extended to cover it, we leave the time to that
    slot.
    """
    requested = [
        slot
        for slot in slots
        if not slot.run.key.is_planned and not slot.is_under_way and _may_overlap(slot.job)
    ]
    times = [(slot.job.id, slot.key.slot_us) for slot in requested]
    covered_keys = set()
    for slot, rows in zip(requested, await store.slot_runs(times) if times else [], strict=True):
        slot_us = slot.key.slot_us
        # The skipped row may stand for several slots, up to its `until_us`.
        if any(row.is_rescheduled and (row.until_us or row.key.slot_us) >= slot_us for row in rows):
            versions = await store.job_versions(slot.job.id)
            cover = await _read_cover(store, slot.job, versions, slot_us)
            if cover is not None and cover.is_extended:
                covered_keys.add(slot.key)
    return [slot for slot in slots if slot.key not in covered_keys]


def _may_overlap(job: Job) -> bool:
    was_edited = job.version > 1
    return was_edited and has_periods(job.definition)


async def _read_cover(
    store: Store, job: Job, versions: Sequence[JobVersion], skipped_us: int
) -> Cover | None:
    """Return the next slot after a skipped one, if its period begins before the skipped slot."""
    planned = await _next_planned_row(store, job, skipped_us)
    # A backfill can give a row to a slot beyond those that no node has decided yet.
    planned_us = None if planned is None else planned.key.slot_us
    slots_us = (planned_us, _next_undecided_us(job, skipped_us))
    slot_us = min(filter(None, slots_us), default=None)
    if slot_us is None:
        return None  # the job has no further slot

    period = await read_planned_period(store, job, versions, slot_us)
    if period is None or period.start_us is None:
        return None  # its start is unknown, for example because its schedule is no longer stored
    if period.start_us >= skipped_us:
        return None  # the two periods don't overlap
    is_catch_up = planned is not None and slot_us == planned_us and planned.trigger == "catch_up"
    return Cover(slot_us, period.start_us, period.is_extended, is_catch_up)


def _next_undecided_us(job: Job, after_us: int) -> int | None:
    """Return the first slot after a time that no node has decided, as during a hold."""
    schedule = readable_schedule(job)
    if schedule is None or job.next_slot_us is None:
        return None
    return job.next_slot_us if job.next_slot_us > after_us else schedule.next_us(after_us)


async def _ran_without_extension(store: ClusterStore, run: Run) -> bool:
    """Return whether a run's node is known to be too old to cover skipped slots."""
    nodes = await store.list_nodes()
    return any(node.id == run.node and node.format < Since.EXTENDED_PERIODS for node in nodes)


async def _next_planned_row(store: RunStore, job: Job, after_us: int) -> Run | None:
    """Return the first planned slot after a time that no edit has skipped; None = it has no row."""
    planned = tuple(sorted(PLANNED))
    where = RunFilter(job_id=job.id, triggers=planned, future=None, oldest_first=True)
    while page := await store.list_runs(replace(where, from_us=after_us + 1), _PAGE_ROWS):
        for row in page:
            if not row.is_rescheduled:
                return row
        after_us = page[-1].key.slot_us
    return None


def is_sent(run: Run) -> bool:
    """Return whether a run has delivered its period, or is about to."""
    return run.state == "succeeded" or run.state not in FINAL


async def sent_inside(store: RunStore, job: Job, start_us: int, end_us: int) -> Run | None:
    """Return a successful or unfinished run of a slot between two times, which are left out."""
    where = RunFilter(
        job_id=job.id,
        from_us=start_us + 1,
        to_us=end_us - 1,
        states=("succeeded", *UNFINISHED),
        future=None,
    )
    runs = await store.list_runs(where, _PAGE_ROWS)
    return next((run for run in runs if is_of_slot(run.key)), None)


async def sent_across(
    store: Store, job: Job, versions: Sequence[JobVersion], at_us: int
) -> Run | None:
    """Return a successful or unfinished run after a time whose period begins before it."""
    return next(filter(is_sent, await _runs_across(store, job, versions, at_us)), None)


async def open_across(store: Store, job: Job, versions: Sequence[JobVersion], at_us: int) -> Text:
    """Return a warning if a later slot, which isn't sent yet, begins before a time; "" = none does.

    ``failed retry`` or the release of a hold sends such a period without checking it again.
    """
    slot_us = None
    for run in filter(is_undone, await _runs_across(store, job, versions, at_us)):
        # Another run, perhaps with a shorter period, may have done that slot since.
        if not any(map(is_sent, await rows_of_slot(store, job, run.key.slot_us))):
            slot_us = run.key.slot_us
    if slot_us is None and (undecided_us := _next_undecided_us(job, at_us)):
        period = await read_planned_period(store, job, versions, undecided_us)
        if period is not None and (period.start_us or at_us) < at_us:
            slot_us = undecided_us
    if slot_us is None:
        return ""
    return Message(
        t"the slot of {At(slot_us)} isn't done, and its period overlaps this one, so the receiver"
        t" can get that time twice"
    )


async def _runs_across(
    store: Store, job: Job, versions: Sequence[JobVersion], at_us: int
) -> list[Run]:
    """Return the runs of slots after a time whose periods begin before it."""
    # Of each schedule, only the next slot reaches back.
    schedules = filter(None, (schedule_of(job, version) for version in versions))
    next_slots = set(filter(None, (schedule.next_us(at_us) for schedule in schedules)))
    # So may the slot that covers those which an edit skipped.
    if planned := await _next_planned_row(store, job, at_us):
        next_slots.add(planned.key.slot_us)
    runs = await store.runs_at_slots([RunKey(slot_us, job.id) for slot_us in next_slots])
    return [
        run
        for run in runs
        if is_of_slot(run.key)
        if await period_start_us(store, job, versions, run, run.key.slot_us) < at_us
    ]


async def period_start_us(
    store: Store, job: Job, versions: Sequence[JobVersion], run: Run, slot_us: int
) -> int:
    """Return where the period of a slot's run begins; the slot itself if that is unknown."""
    period = await read_period(store, job, versions, run, RunKey(slot_us, job.id))
    return slot_us if period is None or period.start_us is None else period.start_us
