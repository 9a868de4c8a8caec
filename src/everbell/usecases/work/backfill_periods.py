"""Checks that a backfill across a schedule change sends no time twice, and leaves none out.

A job that uses ``${run.previous_slot}`` processes a *period* in each run: the time since its
previous slot. A period is *sent* if its run has succeeded or is still unfinished.

Suppose that a daily export has failed on Tuesday at 00:00, with all of Monday as its period. The
user changes it to hourly, and backfills from Monday 01:00 to Tuesday 00:00. These runs take the
periods of the current schedule, and so send Monday in 24 *pieces*.

In ``rows``, each slot has its runs by trigger id.
"""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from everbell.core.projects import read_hint_project
from everbell.domain.amounts import count
from everbell.domain.errors import ConflictError
from everbell.domain.hint_codes import HintCode, coded_hint, joined_text
from everbell.domain.job import Job
from everbell.domain.jobs.run_values import previous_slot_us
from everbell.domain.run import Run
from everbell.domain.schedule import Schedule
from everbell.domain.times import time_text
from everbell.domain.work.advice import retry_command
from everbell.domain.work.results import deciding_run
from everbell.domain.work.slots import is_undone
from everbell.ports.store import DefinitionStore
from everbell.usecases.context import Services
from everbell.usecases.ledger.period_overlaps import is_sent, period_start_us, sent_across

SCHEDULED_ID = ""
"""The trigger id of a slot's scheduled run. Its retries and backfills have other ids."""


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
    slots_us: Sequence[int],
    spans: Sequence[Span],
    rows: Mapping[int, Mapping[str, Run]],
) -> None:
    """Raise ConflictError if a period overlaps one that has succeeded, or is being sent.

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

    services.warn("the schedule has changed, so these runs take the periods of the current one")
    backfilled = set(slots_us)
    undone = [slot_us for slot_us in inside if is_undone(decided[slot_us])]
    if others := sum(decided[slot_us].count for slot_us in undone if slot_us not in backfilled):
        services.warn(
            f"failed work keeps {count(others, 'run')} of the earlier schedule, whose retry would"
            " overlap this backfill; dismiss what the backfill covers"
        )

    # Tuesday 00:00 is a slot of both schedules. Once its piece (the last hour) succeeds, the slot
    # counts as done, although the failed run was for all of Monday. So warn if the backfill starts
    # later than that run's period, unless the piece just before the backfill has been sent.
    shared_us = next((slot_us for slot_us in undone if slot_us in backfilled), None)
    previous = decided.get(spans[0].start_us)
    if shared_us is not None and not (previous and is_sent(previous)):
        start_us = await period_start_us(store, job, versions, decided[shared_us], shared_us)
        if start_us < spans[0].start_us:
            services.warn(
                f"the run of {time_text(shared_us)} also covered the time from"
                f" {time_text(start_us)} to {time_text(spans[0].start_us)}, which this backfill"
                " leaves out; unless that is done, backfill it too"
            )


async def warn_of_sent_pieces(
    services: Services, job: Job, slots_us: Sequence[int], rows: Mapping[int, Mapping[str, Run]]
) -> None:
    """Warn if the planned period of a slot includes pieces that an earlier backfill has sent.

    This is for a backfill whose slots keep their planned periods. In the example above, a run for
    all of Monday would repeat any hours that were sent separately.
    """
    # A piece is a slot that was sent, although it has no scheduled run.
    pieces_us = {
        slot_us
        for slot_us, runs in rows.items()
        if SCHEDULED_ID not in runs and any(map(is_sent, runs.values()))
    }
    versions = await services.store.job_versions(job.id) if pieces_us else []
    for piece_us, slot_us in pairwise(sorted(rows)):
        planned = rows[slot_us].get(SCHEDULED_ID)
        if planned is None or piece_us not in pieces_us or slot_us not in slots_us:
            continue
        start_us = await period_start_us(services.store, job, versions, planned, slot_us)
        if start_us < piece_us:
            services.warn(
                f"the run of {time_text(slot_us)} keeps its planned period from"
                f" {time_text(start_us)}, so it repeats what an earlier backfill has sent"
            )


async def _overlap_error(
    store: DefinitionStore, job: Job, sent: Run, since_us: int
) -> ConflictError:
    project = await read_hint_project(store, job.project_id)
    repair = retry_command(project, job.name, since_us=since_us, never_ran=True)
    state = "has succeeded" if sent.state == "succeeded" else "hasn't ended yet"
    return ConflictError(
        "the schedule has changed, so these periods would overlap that of the run of"
        f" {time_text(sent.key.slot_us)} ({sent.id}), which {state}",
        hint=joined_text(
            "choose a shorter range, or run the undone slots as they were planned",
            coded_hint(HintCode.LIST_FAILED_WORK, f": `{repair}`", job.id),
        ),
    )
