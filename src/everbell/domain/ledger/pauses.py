"""How long a node can sleep before it has more to decide. Pure."""

from everbell.domain.times import US

ITERATIONS_PER_LOOK_AHEAD = 5
"""Maximum iterations per look-ahead while slots follow one another closely."""
BLOCKED_S = 0.05
"""Shortest pause while due slots can't be decided."""


def pause_s(
    now_us: int,
    next_us: int,
    *,
    ahead_us: int,
    read_us: int,
    wait_us: int | None,
    progress: bool,
    begun_us: int | None = None,
) -> float:
    """Return the seconds until the next iteration, if the next slot or run is at ``next_us``.

    The last iteration began at ``begun_us``, read slots up to ``read_us``, and stored something if
    it made ``progress``. Blocked slots can be decided at ``wait_us``.
    """
    if begun_us and any(begun_us < due_us <= now_us for due_us in (next_us, wait_us or 0)):
        return 0.0  # it became due during the iteration, so it may not be blocked
    # Slots that follow one another closely are claimed together, still well ahead.
    read_us = min(read_us, now_us + ahead_us)
    at_us = max(next_us, read_us + ahead_us // ITERATIONS_PER_LOOK_AHEAD) - ahead_us
    if next_us > read_us and at_us > now_us:
        return (at_us - now_us) / US
    if progress:
        return 0.0
    if wait_us is not None and wait_us > now_us:
        return (wait_us - now_us) / US
    # Blocked by active runs, whose end wakes the loop, or by a process that has locked the jobs.
    # New slots must not wait for that.
    seconds = max(ahead_us / US / 2, BLOCKED_S)
    if next_us > now_us:  # a queued run can't be claimed before it is due
        seconds = min(seconds, (next_us - now_us) / US)
    return seconds
