"""Chooses the runs of one job for ``everbell backfill`` (``backfill_pipeline``).

For example, ``everbell backfill nightly --from "3d ago"`` lists the slots that the job's current
schedule has in that time. Each one that is neither done nor under way (an *open* slot) gets a run.

Much of this module protects jobs that use ``${run.previous_slot}``. Each of their runs processes a
*period*, the time since the previous slot. A period is *sent* if its run has succeeded or is still
unfinished, and no time should be sent twice or left out.

Normally a backfill gives a slot the period that it was planned with. But suppose that a daily
export has failed at midnight, and is then changed to hourly. The backfill of that day has 23 new
slots, and one that was planned with the whole day as its period. We call such a backfill *mixed*,
and give all of its slots the periods of the current schedule.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Collection
from itertools import pairwise

from msgspec.structs import replace

from everbell.core.lookup import all_runs
from everbell.core.work.runs import with_moved_runs
from everbell.domain.errors import (
    ConflictError,
    FieldProblem,
    LimitError,
    ScheduleError,
    ValidationError,
)
from everbell.domain.fields import BACKFILL_RUNS, BackfillPart
from everbell.domain.hint_codes import restated
from everbell.domain.job import Job
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.jobs.edits import reschedules
from everbell.domain.jobs.run_values import has_periods
from everbell.domain.messages import At, Do, Message
from everbell.domain.reasons import Reason
from everbell.domain.record import Record
from everbell.domain.run import BackfillPass, Run, RunKey
from everbell.domain.runs.keys import backfill_id, is_of_slot, origin_of
from everbell.domain.runs.states import FINAL
from everbell.domain.schedule import Schedule
from everbell.domain.work.results import deciding_run, is_done, replacement_in_note
from everbell.ports.store import NewRun, RunFilter
from everbell.usecases.context import Services
from everbell.usecases.ledger.period_overlaps import refuse_covered
from everbell.usecases.runs.runs import runs_on_each_machine
from everbell.usecases.work import backfill_checks
from everbell.usecases.work.backfill_periods import (
    SCHEDULED_ID,
    check_periods,
    has_sent_pieces,
    spans_of,
)

SLOTS_MAX = 100_000
PAGE_ROWS = 1_000
_NO_RUN = "no run"

SlotRows = dict[int, dict[str, Run]]
"""The runs of a job, by slot and then by trigger id."""


class Slot(Record, frozen=True):
    """A slot to run."""

    slot_us: int
    before: str
    """Its earlier result, in words."""
    is_skipped_by_hand: bool
    number: int
    """The number in the trigger id of its new run: 2 for ``backfill2``."""
    is_decided: bool
    """Whether it has a row as a scheduled slot, so that no node will catch it up."""
    is_rescheduled: bool
    """Whether an edit of the schedule has skipped it."""
    period_version: int | None = None
    """In a mixed backfill, the job version whose schedule gives the period; otherwise None."""
    run: Run | None = None
    """The new run, once it is stored."""


class Filled(Record, frozen=True):
    """The slots of one job that run, oldest first; ``more`` further ones are left out.

    ``done`` slots have a run that succeeded or had nothing to do. ``waiting`` ones have a run that
    has not ended, or whose period the run of another slot covers.
    """

    job: Job
    slots: tuple[Slot, ...]
    done: int
    waiting: int
    more: int
    started: bool = False
    """False = the slots are only chosen, and nothing is stored."""

    @property
    def has_slots(self) -> bool:
        """Whether the job's schedule has any slot in the range."""
        return bool(self.slots or self.done or self.waiting)

    @property
    def slots_us(self) -> list[int]:
        """The times of the slots."""
        return [slot.slot_us for slot in self.slots]


class BackfillRequest(Record, frozen=True):
    """A time range, both ends included, and the maximum number of runs of a job."""

    from_us: int
    to_us: int
    most: int = BACKFILL_RUNS.default
    dry_run: bool = False
    reason: str = ""
    include: Collection[BackfillPart] = ()

    @property
    def repeats(self) -> bool:
        """Whether slots run again although they have succeeded, or their history is gone."""
        return "succeeded" in self.include


class _ScheduleChange(Record, frozen=True):
    """The last change of a job's schedule, and how it affects the range of a backfill."""

    at_us: int
    """0 = the schedule has never changed."""
    has_old_slots: bool
    """Whether an open slot before the change has a run, so the job had that slot back then."""
    has_new_slots: bool
    """Whether an open slot before the change has no run, so the job may not have had it then."""
    off_schedule_runs: list[Run]
    """The runs in the range at times that aren't slots of the current schedule."""

    @property
    def mixes_periods(self) -> bool:
        """Whether the old slots can't keep the periods that they were planned with.

        Such a period begins at the previous slot of the old schedule. That is the wrong start if
        the current schedule has added a slot (daily to hourly), or dropped one (hourly to daily).
        """
        has_dropped_slots = bool(self.off_schedule_runs)
        return self.has_old_slots and (self.has_new_slots or has_dropped_slots)


async def choose(
    services: Services,
    job: Job,
    request: BackfillRequest,
    rows: SlotRows,
    repeated_us: Collection[int],
) -> Filled:
    """Choose the open slots of the job's current schedule, and ``repeated_us``. Stores nothing.

    Raises ValidationError for an invalid range, LimitError, and ConflictError if the job can't run
    or the work was done under another schedule. ``services.warn`` receives warnings.
    """
    # Without the history, only a backfill that repeats done work anyway is safe.
    if not request.repeats:
        await backfill_checks.check_known(services, job, request.from_us, request.to_us)

    # 1. Find the open slots.
    slots = await services.offload.run(_slots, job, request)
    open_slots, done, waiting = await services.offload.run(_classify, slots, rows, repeated_us)

    # 2. Find out whether the backfill is mixed: because an earlier one of these slots was, or
    # because the schedule has changed. Step 4 checks a mixed one for repeated work.
    is_mixed = await _continues_mixed(services, job, rows)
    if not is_mixed:
        change = await _last_change(services, job, open_slots, _off_schedule_runs(slots, rows))
        if has_periods(job.definition):
            has_new_periods = change.has_new_slots and not request.repeats
            is_mixed = change.mixes_periods or has_new_periods
            if change.has_old_slots and not is_mixed:
                open_us = {slot.slot_us for slot in open_slots}
                is_mixed = await has_sent_pieces(services, job, open_us, rows)
        elif change.has_new_slots and not request.repeats:
            await _refuse_or_warn_of_repeats(services, job, request, change, slots)

    # 3. Leave out the slots whose work another run is going to do. They count as waiting.
    needed = open_slots
    if has_periods(job.definition) and not is_mixed:
        needed = await _without_covered(services, job, request, needed)
    waiting += len(open_slots) - len(needed)
    chosen = needed[: request.most]

    # 4. Choose the periods, and check that they don't overlap what has been sent.
    if is_mixed and chosen:
        chosen = await _with_current_periods(services, job, request, chosen)

    more = len(needed) - len(chosen)
    return Filled(job=job, slots=tuple(chosen), done=done, waiting=waiting, more=more)


def _slots(job: Job, request: BackfillRequest) -> list[int]:
    """Return the slots of the range. Raises LimitError, ConflictError."""
    schedule = _checked_schedule(job, request)
    slots = schedule.slots_us(request.from_us - 1, SLOTS_MAX + 1, request.to_us)
    if len(slots) > SLOTS_MAX:
        raise LimitError(
            f"the range has more than {SLOTS_MAX} slots", hint="use several shorter ranges"
        )
    return slots


def _classify(
    slots: list[int], rows: SlotRows, repeated_us: Collection[int]
) -> tuple[list[Slot], int, int]:
    """Return the slots to run, and how many others are done and waiting. Raises ConflictError."""
    done = 0
    waiting = 0
    open_slots: list[Slot] = []
    ranges = _ranges_by_slot(slots, rows)
    for slot_us in slots:
        runs = rows.get(slot_us, {})
        counts_as_it_is = runs and slot_us not in repeated_us
        deciding = deciding_run(list(runs.values())) if counts_as_it_is else None
        if deciding and is_done(deciding):
            done += 1
        elif deciding and _has_expired_replacement(deciding, runs):
            raise ConflictError(
                t"the run of {At(slot_us)} was moved and has expired, so its result is unknown",
                hint="leave that slot out of the range, or include `succeeded` to run it anyway",
            )
        elif deciding and deciding.state not in FINAL:
            waiting += 1
        else:
            scheduled = runs.get(SCHEDULED_ID) or ranges.get(slot_us)
            slot = Slot(
                slot_us=slot_us,
                before=_earlier_result(runs, ranges.get(slot_us)),
                is_skipped_by_hand=deciding is not None and deciding.skip_note is not None,
                number=_next_try(runs),
                is_decided=scheduled is not None,
                is_rescheduled=scheduled is not None and scheduled.is_rescheduled,
            )
            open_slots.append(slot)
    return open_slots, done, waiting


def _has_expired_replacement(deciding: Run, runs: dict[str, Run]) -> bool:
    """Return whether a slot was moved with ``job run-instead``, and the moved run left no summary.

    Only the skipped row is left, whose note names that run.
    """
    replacement = replacement_in_note(deciding)
    return replacement is not None and all(run.key != replacement for run in runs.values())


def _ranges_by_slot(slots: list[int], rows: SlotRows) -> dict[int, Run]:
    """Map each slot to the row that it shares with other missed or skipped slots, if any."""
    ranges: dict[int, Run] = {}
    for first_us, runs in rows.items():
        row = runs.get(SCHEDULED_ID)
        if row is not None and row.until_us is not None:
            inside = slots[bisect_left(slots, first_us) : bisect_right(slots, row.until_us)]
            ranges.update(dict.fromkeys(inside, row))
    return ranges


def _off_schedule_runs(slots: list[int], rows: SlotRows) -> list[Run]:
    """Return the runs at times that aren't slots of the current schedule."""
    return [run for slot_us in rows.keys() - slots for run in rows[slot_us].values()]


async def _last_change(
    services: Services, job: Job, open_slots: list[Slot], off_schedule_runs: list[Run]
) -> _ScheduleChange:
    """Read when the job's schedule last changed, and compare the open slots with that time."""
    changed_us = 0
    for old, new in pairwise(await services.store.job_versions(job.id)):
        if reschedules(old.definition, new.definition):
            changed_us = new.since_us

    earlier = [slot for slot in open_slots if slot.slot_us <= changed_us]
    return _ScheduleChange(
        at_us=changed_us,
        has_old_slots=any(slot.before != _NO_RUN for slot in earlier),
        has_new_slots=any(slot.before == _NO_RUN for slot in earlier),
        off_schedule_runs=off_schedule_runs,
    )


async def _refuse_or_warn_of_repeats(
    services: Services,
    job: Job,
    request: BackfillRequest,
    change: _ScheduleChange,
    slots: list[int],
) -> None:
    """Raise ConflictError if the old schedule has done the work of new slots; otherwise warn.

    If a nightly job is moved from 02:00 to 03:00, no earlier night has a run at 03:00. Those slots
    look open, although their work may have been done at 02:00.
    """
    what = Message(t"the schedule changed at {At(change.at_us)}")
    schedule = _checked_schedule(job, request)
    # The run of 02:00 may be just outside the range. It belongs to the new slot that is closest.
    previous_us = await services.offload.run(schedule.previous_us, slots[0]) or slots[0]
    next_us = await services.offload.run(schedule.next_us, slots[-1]) or slots[-1]
    from_us = min(request.from_us, (previous_us + slots[0]) // 2 + 1)
    to_us = max(request.to_us, (slots[-1] + next_us) // 2)
    rows = await read_rows(services, job, replace(request, from_us=from_us, to_us=to_us))
    has_succeeded = any(run.state == "succeeded" for run in _off_schedule_runs(slots, rows))
    if has_succeeded and not request.dry_run:
        raise ConflictError(
            t"{what}, so this would repeat work that has succeeded at the earlier times",
            hint=Message(
                "choose a period without successful runs, or ",
                restated(t"use `{Do('run retry ID')}`", "retry single runs"),
            ),
        )
    services.warn(
        Message(t"{what}, so the work of earlier slots may have been done at other times")
    )


async def _continues_mixed(services: Services, job: Job, rows: SlotRows) -> bool:
    """Return whether an earlier backfill in this time was mixed, so that this one must be too."""
    if not has_periods(job.definition):
        return False
    keys = [run.key for runs in rows.values() for run in runs.values() if run.trigger == "backfill"]
    return bool(keys and await services.store.period_versions(keys))


async def _with_current_periods(
    services: Services, job: Job, request: BackfillRequest, chosen: list[Slot]
) -> list[Slot]:
    """Give slots the periods of the current schedule. Raises ConflictError."""
    slots = [slot.slot_us for slot in chosen]

    # A span joins adjacent periods: the hourly slots 01:00 to 03:00 give 00:00 to 03:00. The first
    # period can begin before the requested range, so read the runs again.
    schedule = _checked_schedule(job, request)
    spans = await services.offload.run(spans_of, schedule, slots)
    whole_time = replace(request, from_us=spans[0].start_us, to_us=spans[-1].end_us)
    rows = await read_rows(services, job, whole_time)
    await check_periods(services, job, schedule, slots, spans=spans, rows=rows)
    return [replace(slot, period_version=job.version) for slot in chosen]


async def _without_covered(
    services: Services, job: Job, request: BackfillRequest, open_slots: list[Slot]
) -> list[Slot]:
    """Leave out the slots whose time is inside the period of a later open slot.

    If an edit has skipped 01:00 and 02:00, the period of 03:00 may reach back to 00:00. That slot
    is then their *cover*. There are three cases:

    - The cover was caught up, and has sent their time: ``refuse_covered`` raises ConflictError.
    - The cover is open too: it is enough to run the cover, so leave out the skipped slots.
    - Otherwise keep them, and warn that their time may be sent twice.
    """
    skipped_us = [slot.slot_us for slot in open_slots if slot.is_rescheduled]
    if not skipped_us:
        return open_slots
    versions = await services.store.job_versions(job.id)
    open_us = {slot.slot_us for slot in open_slots}
    covered_us: set[int] = set()

    # Skipped slots that follow each other form one span. Its cover comes after its last slot.
    spans = await services.offload.run(spans_of, _checked_schedule(job, request), skipped_us)
    for span in spans:
        cover = await refuse_covered(services.store, job, versions, span.end_us)
        if cover is not None and cover.slot_us in open_us:
            # Drop the skipped slots that are inside the cover's period.
            first = bisect_right(skipped_us, cover.start_us)
            end = bisect_left(skipped_us, cover.slot_us)
            covered_us.update(skipped_us[first:end])
        elif cover is not None:
            services.warn(cover.warning)
    return [slot for slot in open_slots if slot.slot_us not in covered_us]


def check_range(services: Services, request: BackfillRequest) -> None:
    """Raise ValidationError if a range is reversed, or ends in the future."""
    if request.to_us < request.from_us:
        raise ValidationError.of(FieldProblem("/to", "is before `from`"))
    if request.to_us > services.clock.now_us():
        hint = "use the current time or earlier"
        raise ValidationError.of(FieldProblem("/to", "is in the future", hint=hint))


def _checked_schedule(job: Job, request: BackfillRequest) -> Schedule:
    if job.definition.on_each:
        raise runs_on_each_machine(job)
    is_one_slot = request.from_us == request.to_us
    backfill_checks.check_job(job, starts_several=not request.dry_run and not is_one_slot)
    try:
        schedule = compile_schedule(job.definition, job.uuid, job.created_us)
    except ScheduleError as error:
        raise ConflictError(t"job {job.id}: {error.statement}", hint=error.advice) from error
    if schedule is None:
        raise ConflictError(
            f"job {job.id} has no schedule", hint="only jobs with a schedule have slots"
        )
    return schedule


async def read_rows(services: Services, job: Job, request: BackfillRequest) -> SlotRows:
    """Return the runs in the requested time, by slot and then by trigger id.

    A slot can have a scheduled run, retries, backfills, and a run that replaces it at another time.
    """
    where = RunFilter(job_id=job.id, from_us=request.from_us, to_us=request.to_us, future=None)
    runs_by_slot: SlotRows = {}
    earlier = RunFilter(job_id=job.id, to_us=request.from_us - 1, triggers=("schedule", "catch_up"))
    for run in await services.store.list_runs(earlier, 1):
        if run.until_us is not None:  # its range may reach into the period
            runs_by_slot[run.key.slot_us] = {SCHEDULED_ID: run}

    async for run in all_runs(services.store, where, PAGE_ROWS):
        if is_of_slot(run.key):
            for stand_in in await with_moved_runs(services.store, [run]):
                runs_by_slot.setdefault(run.key.slot_us, {})[stand_in.key.trigger_id] = stand_in
    return runs_by_slot


def _earlier_result(runs: dict[str, Run], range_row: Run | None) -> str:
    """Return a slot's earlier result in words: that of its last backfill, or its scheduled run."""
    tried = _next_try(runs) - 1
    last = runs.get(backfill_id(tried)) or runs.get(SCHEDULED_ID) or range_row
    if last is None:
        return _NO_RUN
    if any(run.state == "succeeded" for run in runs.values()):
        return deciding_run(list(runs.values())).state
    return f"{last.state} ({last.reason})" if last.reason else last.state


def _next_try(runs: dict[str, Run]) -> int:
    # Older backfills expire first, so a free number may be below one that is in use.
    numbers = (origin_of(run.key).backfill_number for run in runs.values())
    return max(numbers, default=0) + 1


def new_run(job: Job, slot: Slot, of_pass: BackfillPass, now_us: int) -> NewRun:
    """Return the run of a chosen slot. All of them are due at once, and so start oldest first."""
    default_note = "repeats a success" if slot.before == "succeeded" else f"was {slot.before}"
    new = NewRun(
        key=RunKey(slot.slot_us, job.id, backfill_id(slot.number)),
        project_id=job.project_id,
        version=job.version,
        trigger="backfill",
        due_us=now_us,
        work=RunKey(slot.slot_us, job.id),
        period_version=slot.period_version,
        reason=Reason(note=of_pass.reason or default_note).stored,
        backfill_pass=of_pass,
    )
    is_ahead = job.next_slot_us is not None and slot.slot_us >= job.next_slot_us
    if is_ahead and not slot.is_decided:
        # A node has yet to decide this slot, for example when a hold ends. If the run has the
        # slot's own key, the database refuses a second one.
        return replace(new, key=RunKey(slot.slot_us, job.id), trigger="catch_up")
    return new
