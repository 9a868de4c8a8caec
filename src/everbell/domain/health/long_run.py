"""Decides when a run takes much longer than usual, or has ended much sooner."""

from collections.abc import Sequence
from statistics import median

from everbell.domain.record import Record
from everbell.domain.run import Run
from everbell.domain.times import rough_duration

SHORTEST_S = 60.0
"""Runs shorter than a minute are never reported."""
FACTOR = 3.0
WITHOUT_HISTORY_S = 86_400.0
"""A job that never succeeded has no usual duration, so its runs are reported after a day."""
HISTORY = 10
"""How many successful runs a run is compared with."""
SHORT_HISTORY = 5
"""A job with fewer successful runs has no short ones."""


class LongRun(Record, frozen=True):
    """A run that takes much longer than usual.

    ``usual_s`` is the median of the job's last successful runs, None if there is none. ``blocked``
    is the number of slots that were skipped or wait because this run is still active.
    """

    run: Run
    running_s: float
    usual_s: float | None
    blocked: int
    job_name: str = ""
    """Empty if the job was deleted."""


def is_long(running_s: float, durations_s: Sequence[float]) -> bool:
    """Return whether a run takes more than three times as long as the longest recent success.

    ``durations_s``: durations of the job's last successful runs.
    """
    limit_s = max(durations_s) * FACTOR if durations_s else WITHOUT_HISTORY_S
    return running_s > max(limit_s, SHORTEST_S)


def is_short(took_s: float, durations_s: Sequence[float]) -> bool:
    """Return whether a success took less than half as long as the shortest recent one.

    ``durations_s``: those of the successes before it. A short run is among them next time, so a
    lasting change is reported once.
    """
    if len(durations_s) < SHORT_HISTORY:
        return False
    return min(durations_s) >= SHORTEST_S and took_s < min(durations_s) / 2


def usual_s(durations_s: Sequence[float]) -> float | None:
    """Return the usual duration; None if it is unknown."""
    return median(durations_s) if durations_s else None


def long_run_text(job: str, running_s: float, usual_s: float | None, blocked: int) -> str:
    """Return how long a run has taken, how long it usually takes, and what it blocks."""
    usual = "no success is known" if usual_s is None else f"usually {rough_duration(usual_s)}"
    runs = "runs" if blocked > 1 else "run"
    blocks = f"; it blocks {blocked} scheduled {runs}" if blocked else ""
    return f"`{job}` has been running for {rough_duration(running_s)} ({usual}){blocks}"
