"""Reads the runs of an event's *incident*: those that failed or were missed since the job worked.

If a job succeeds on Monday and fails on Tuesday and Wednesday, Wednesday's message says "Failing
since" Tuesday, and its retry command begins with Tuesday too. This module finds such times.
"""

from collections.abc import Sequence
from itertools import dropwhile, takewhile
from typing import NamedTuple

from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import slot_in_key
from everbell.domain.runs.states import FAILED, FINAL, UNDONE, UNFINISHED
from everbell.domain.work.slots import is_undone
from everbell.ports.store import RunFilter, RunStore

STREAK_MAX = 2000
"""A message doesn't say since when a job has failed if more runs than this have failed in a row."""
OTHERS_MAX = 100
"""How many rows are read besides the failures: missed slots, overlapping runs, and a success."""


class IncidentRuns(NamedTuple):
    """What the newest rows of a job say about an incident. A time is None if it is unknown."""

    undone: Sequence[Run] = ()
    """The incident's runs, latest first. They failed, or their slots never ran."""
    first_slot_us: int | None = None
    """The earliest slot that failed or was missed, for ``--since`` in the retry command."""
    failing_since_us: int | None = None
    """The planned time of the first of the event's failures in a row, for "Failing since"."""
    latest_tried_us: int = 0
    """The latest slot that wasn't missed, which may make up for missed ones before it; 0 = none."""
    oldest_undone_us: int | None = None
    """The oldest failed or missed row that was read, which may precede the incident.

    A recovery's message goes back this far to count older work that is still not done.
    """


def end_order(run: Run) -> tuple[int, RunKey]:
    """Return what sorts finished runs by their end. A retry has the slot of an older run."""
    return run.finished_us or run.key.slot_us, run.key


async def read_incident(store: RunStore, event: AlertEvent, run: Run | None) -> IncidentRuns:
    """Read the incident of an event, whose run may not be stored. Raises StoreError.

    The message may be sent much later, so runs that ended after the event don't count.
    """
    # In a `missed` event, the field `failures` counts missed runs instead. A recovery's incident
    # consists of earlier runs, so it is the only event that we can judge without its own run.
    failures = 0 if event.on == "missed" else event.failures
    if failures > STREAK_MAX or (run is None and event.on != "recovered"):
        return IncidentRuns()

    # The end of a run may be stored with a slightly later time than its event.
    until_us = event.at_us if run is None else max(event.at_us, run.finished_us or 0)
    where = RunFilter(
        job_id=event.job_id,
        states=(*UNDONE, "succeeded", *UNFINISHED),
        to_us=until_us,
        future=None,
    )
    limit = failures + OTHERS_MAX
    rows = await store.list_runs(where, limit)
    ended = [row for row in rows if row.state in FINAL and (row.finished_us or 0) <= until_us]
    if run is not None and is_undone(run) and run not in ended:  # such as the retry of an old slot
        ended.append(run)
    ended.sort(key=end_order, reverse=True)

    # A job with a backlog succeeds several times before its recovery is reported.
    before_recovery = list(dropwhile(lambda row: row.state == "succeeded", ended))
    undone = list(takewhile(is_undone, before_recovery))
    # Only name a first slot if we have seen the whole incident: the rows go back beyond its start,
    # and have as many failures as the event counts. A later slot would hide work from the retry.
    has_start = len(undone) < len(before_recovery) or len(rows) < limit
    has_all_failures = sum(row.state in FAILED for row in undone) >= failures
    first_slot_us = min(map(_earliest_us, undone), default=None)

    failed = [row for row in ended if row.state in FAILED]
    knows_first_failure = 0 < failures <= len(failed)  # retention may have deleted it
    tried_us = [slot_in_key(row.key) or 0 for row in rows if row.state != "missed"]
    return IncidentRuns(
        undone=undone,
        first_slot_us=first_slot_us if has_start and has_all_failures else None,
        failing_since_us=failed[failures - 1].key.slot_us if knows_first_failure else None,
        latest_tried_us=max(tried_us, default=0),
        oldest_undone_us=min((row.key.slot_us for row in rows if is_undone(row)), default=None),
    )


def _earliest_us(run: Run) -> int:
    """Return the earliest of a run's own slot, the slot whose work it does, and its end.

    The slots differ after ``job run-instead``. A ``--since`` with this time includes the work.
    """
    own_us = run.key.slot_us
    return min(own_us, slot_in_key(run.key) or own_us, run.finished_us or own_us)
