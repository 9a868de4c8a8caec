"""Decides when a job is stalled: its latest due slots didn't start, whatever the cause. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from everbell.domain.job import US, Job, Record
from everbell.domain.needs import NEEDS, has_waited
from everbell.domain.run import UNFINISHED, Run, RunKey
from everbell.domain.times import time_text

STALL_US = 600 * US
"""A job is stalled when the first of the slots that didn't start is this old."""
INTENDED = ("disabled", "held", NEEDS, "nothing_to_do", "quarantined", "rescheduled")
"""Reasons of slots that a person's change, the job's check or a needed job skipped. Any other
reason, including those of later versions, can be a stall."""
RECENT_ROWS = 100_000
"""How many rows of the ledger one search reads, to find jobs with missed or skipped slots."""


class Stall(Record, frozen=True):
    """A job that has started none of its slots from ``since_us`` on.

    ``cause``: what is known about the reason. ``hint``: the command that helps most. ``blocker``:
    an active run of the job. ``is_missed``: the latest slot is recorded as missed.
    """

    job: Job
    since_us: int
    cause: str
    hint: str
    blocker: Run | None = None
    is_missed: bool = False

    @property
    def first(self) -> RunKey:
        """The key of the first slot that didn't start. It names the stall while it lasts."""
        return RunKey(self.since_us, self.job.id)

    @property
    def text(self) -> str:
        """The stall in words, to follow the job's name."""
        return f"is stalled, no run has started since {time_text(self.since_us)}: {self.cause}"


def unstarted_since_us(cursor_us: int | None, runs: Sequence[Run], now_us: int) -> int | None:
    """Return the first of a job's latest slots that didn't start; None = there is none.

    A run that started, even a manual one, ends the series, and so does an intended skip. The
    cursor is the first slot without a row. Stores decide the same in SQL.
    """
    past = [run for run in runs if run.key.slot_us <= now_us]
    planned = [run.key.slot_us for run in past if not run.key.trigger_id]
    last_us = max((run.key.slot_us for run in past if _ends_stall(run, planned)), default=-1)
    excused = {run.key.slot_us for run in past if is_excused(run, now_us)}
    slots = [slot_us for slot_us in planned if slot_us > last_us and slot_us not in excused]
    return min(slots if cursor_us is None else [*slots, cursor_us], default=None)


def is_excused(run: Run, now_us: int) -> bool:
    """Return whether a planned run waits for other jobs, or did so less than ``STALL_US`` ago."""
    is_recent = run.state in UNFINISHED and run.due_us > now_us - STALL_US
    return is_recent and not run.key.trigger_id and has_waited(run)


def _ends_stall(run: Run, planned: Sequence[int]) -> bool:
    if run.started_us is not None or run.attempt > 1:
        return True
    if run.key.trigger_id or run.state in {"queued", "claimed", "missed"}:
        return False
    if run.state == "skipped":
        return run.reason in INTENDED or run.skip_note is not None
    if run.state == "cancelled":
        # With the overlap policy `replace`, each slot cancels the one that waited before it.
        return not any(run.key.slot_us < it <= (run.finished_us or 0) for it in planned)
    return True
