"""Checks that a backfill across a schedule change sends no time twice, and leaves none out.

A job that uses ``${run.previous_slot}`` processes a *period* in each run: the time since its
previous slot. A period is *sent* if its run has succeeded or is still unfinished.

Suppose that a daily export has failed on Tuesday at 00:00, with all of Monday as its period. The
user changes it to hourly, and backfills from Monday 01:00 to Tuesday 00:00. These runs take the
periods of the current schedule, and so send Monday in 24 *pieces*.

In ``rows``, each slot has its runs by trigger id.
"""

from bisect import bisect_right
from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from everbell.core.projects import read_hint_project
from everbell.domain.amounts import count
from everbell.domain.errors import ConflictError
from everbell.domain.hint_codes import HintCode, coded_hint
from everbell.domain.job import Job
from everbell.domain.jobs.run_values import previous_slot_us
from everbell.domain.messages import At, Message, Text
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.schedule import Schedule
from everbell.domain.work.advice import retry_command
from everbell.domain.work.results import deciding_run
from everbell.domain.work.slots import is_undone
from everbell.ports.store import DefinitionStore
from everbell.usecases.context import Services
from everbell.usecases.ledger.period_overlaps import (
    is_sent,
    open_across,
    period_start_us,
    sent_across,
    sent_inside,
)

SCHEDULED_ID = ""
"""The trigger id of a slot's scheduled run. Its retries and backfills have other ids."""
_PIECES_MAX = 10_000
"""How many earlier pieces of a failed period are checked."""


class Span(NamedTuple):
    """Periods that adjoin: the time after ``start_us``, up to and including ``end_us``."""

    start_us: int
    end_us: int


def spans_of(schedule: Schedule, slots_us: Sequence[int]) -> list[Span]:
    """Return the times that the periods of sorted slots cover."""
    spans: list[Span] = []
    for slot_us in slots_us:
        start_us = previous_slot_us(schedule, slot_us)
        if spans and spans[-1].end_us == start_us:
            start_us = spans.pop().start_us
        spans.append(Span(start_us, slot_us))
    return spans


async def check_periods(
    services: Services,
    job: Job,
    schedule: Schedule,
    slots_us: Sequence[int],
    *,
    spans: Sequence[Span],
    rows: Mapping[int, Mapping[str, Run]],
) -> None:
    """Raise ConflictError if a period overlaps one that has succeeded, or is being sent.

    It is also raised if a failed slot would count as done after only a part of its period.
    ``rows`` has the runs of each slot from the first span to the last. ``services.warn`` receives
    what the backfill leaves to do.
    """
    store = services.store
    versions = await store.job_versions(job.id)

    # Judge each slot by one run: a successful one, else an unfinished one, else the last.
    decided = {slot_us: deciding_run(list(runs.values())) for slot_us, runs in rows.items()}
    decided_slots = sorted(decided)
    inside: list[int] = []
    for span in spans:
        first = bisect_right(decided_slots, span.start_us)
        in_span = decided_slots[first : bisect_right(decided_slots, span.end_us)]
        inside += in_span
        # A sent period overlaps if its slot is in the span, or if it begins before the span's end
        # and its slot is later (`sent_across`).
        sent = next(filter(is_sent, (decided[slot_us] for slot_us in in_span)), None)
        sent = sent or await sent_across(store, job, versions, span.end_us)
        if sent is not None:
            raise await _overlap_error(store, job, sent, slots_us[0])
        if warning := await open_across(store, job, versions, span.end_us):
            services.warn(warning)

    services.warn("the schedule has changed, so these runs take the periods of the current one")
    backfilled = set(slots_us)
    undone = [slot_us for slot_us in inside if is_undone(decided[slot_us])]
    if others := sum(decided[slot_us].count for slot_us in undone if slot_us not in backfilled):
        services.warn(
            f"failed work keeps {count(others, 'run')} of the earlier schedule, whose retry would"
            " overlap this backfill; dismiss what the backfill covers"
        )

    # Tuesday 00:00 is a slot of both schedules. Once its piece (the last hour) succeeds, the slot
    # counts as done, although the failed run was for all of Monday. So the earlier pieces
    # must be in this backfill, or must have been sent.
    shared_us = next((slot_us for slot_us in undone if slot_us in backfilled), None)
    if shared_us is None:
        return
    start_us = await period_start_us(store, job, versions, decided[shared_us], shared_us)
    end_us = spans[0].start_us
    pieces_us = await services.offload.run(schedule.slots_us, start_us, _PIECES_MAX, end_us)
    piece_runs = await store.runs_at_slots([RunKey(piece_us, job.id) for piece_us in pieces_us])
    sent_us = {run.key.slot_us for run in piece_runs if is_of_slot(run.key) and is_sent(run)}
    if missing_us := next((at_us for at_us in pieces_us if at_us not in sent_us), None):
        raise ConflictError(
            (
                t"the run of {At(shared_us)} also covered the time from {At(start_us)}, which this"
                t" backfill leaves out"
            ),
            hint=await _range_hint(
                store, job, Message(t"begin the range at {At(missing_us)}"), shared_us
            ),
        )


async def has_sent_pieces(
    services: Services, job: Job, slots_us: Collection[int], rows: Mapping[int, Mapping[str, Run]]
) -> bool:
    """Return whether an earlier backfill has sent a piece of one of these slots' planned periods.

    In the example above, a run for all of Monday would repeat the hours that were sent separately.
    """
    store = services.store
    versions = await store.job_versions(job.id)
    for previous_us, slot_us in pairwise((0, *sorted(rows))):
        planned = rows[slot_us].get(SCHEDULED_ID)
        # A piece has no scheduled run, so none fits between two planned slots that adjoin.
        if planned is None or slot_us not in slots_us or SCHEDULED_ID in rows.get(previous_us, {}):
            continue
        start_us = await period_start_us(store, job, versions, planned, slot_us)
        if await sent_inside(store, job, start_us, slot_us):
            return True
    return False


async def _overlap_error(
    store: DefinitionStore, job: Job, sent: Run, since_us: int
) -> ConflictError:
    state = "has succeeded" if sent.state == "succeeded" else "hasn't ended yet"
    return ConflictError(
        (
            t"the schedule has changed, so these periods would overlap that of the run of"
            t" {At(sent.key.slot_us)} ({sent.id}), which {state}"
        ),
        hint=await _range_hint(store, job, "choose a shorter range", since_us),
    )


async def _range_hint(store: DefinitionStore, job: Job, advice: Text, since_us: int) -> Text:
    """Return the advice about the range, and the command that works without a backfill."""
    project = await read_hint_project(store, job.project_id)
    repair = retry_command(project, job.name, since_us=since_us, never_ran=True)
    return Message(
        t"{advice}, or run the undone slots as they were planned",
        coded_hint(HintCode.LIST_FAILED_WORK, t": `{repair}`", job.id),
    )
