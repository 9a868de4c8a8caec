"""Chooses what remains of a job's runs after their history has expired. Pure.

A monthly job has no run in 30 days of history, but its last success, its usual duration and the
state of its latest slot still matter. Summaries aren't part of the ledger: they have no output, and
can't be retried or verified.
"""

from collections.abc import Iterable
from typing import NamedTuple

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.states import RESULTS

KEPT = 10
"""How many results, and how many successes, stay known. The usual duration needs ten."""


class ExpiredRun(Run, frozen=True, gc=False):
    """A run of which only the summary remains."""

    @property
    def has_expired(self) -> bool:
        """See Run."""
        return True


class Summary(NamedTuple):
    """An expired run, and the slot that it ran for."""

    run: Run
    work_slot_us: int | None
    """The slot that the run was planned for, or that it retried, backfilled or replaced. For a
    moved run, this differs from the time in its key. None = it has no slot, as with a manual
    run."""


def summarize(run: Run, work_slot_us: int | None) -> Summary:
    """Return a summary. It has no free text, because people rely on retention to erase that."""
    expired = ExpiredRun(
        key=run.key,
        project_id=run.project_id,
        version=run.version,
        state=run.state,
        trigger=run.trigger,
        reason=run.reason_code or "",
        due_us=run.due_us,
        started_us=run.started_us,
        finished_us=run.finished_us,
        code=run.code,
        until_us=run.until_us,
        count=run.count,
    )
    return Summary(expired, work_slot_us)


def keys_to_keep(summaries: Iterable[Summary], now_us: int) -> set[RunKey]:
    """Return which of a job's runs must stay known, whether they have expired yet or not."""
    newest_first = sorted(summaries, key=lambda summary: summary.run.key, reverse=True)
    runs = [summary.run for summary in newest_first]
    results = [run.key for run in runs if run.state in RESULTS]
    successes = [run.key for run in runs if run.state == "succeeded"]

    # Also keep all runs for the latest slot that is due.
    planned_us = [run.key.slot_us for run in runs if run.key.is_planned]
    latest_us = max((slot_us for slot_us in planned_us if slot_us <= now_us), default=0)
    # Later slots count too, because a run may have been moved to weeks before its slot.
    of_latest_slot = [
        run.key for run, slot_us in newest_first if slot_us is not None and slot_us >= latest_us
    ]
    return {*results[:KEPT], *successes[:KEPT], *of_latest_slot}
