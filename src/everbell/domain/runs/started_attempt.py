"""Decides which attempt of a run has the output to show. Pure."""


def latest_started_attempt(attempt: int, *, has_start: bool) -> int:
    """Return the number of a run's latest attempt that has started; 0 = none has.

    A run that waits for its retry already has the next attempt's number, but no start. The same
    goes for one whose retry was cancelled. ``has_start``: the run has a time of its start. This
    takes plain values, because the command line and Django have their own records of a run.
    """
    return attempt if has_start else attempt - 1


def attempt_to_show(attempt: int, *, has_start: bool) -> int:
    """Return the latest attempt that has started, or else the first, whose output is to come."""
    return max(latest_started_attempt(attempt, has_start=has_start), 1)
