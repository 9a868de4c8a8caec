"""Tells a database that is slow from a process that was suspended.

A node only starts runs while its knowledge of holds and cancellations is recent. But if every query
waits for a second, as in the queue of a pooler, no knowledge is ever recent, and no run would
start. A suspension or a network fault delays a single exchange, and a slow database all of them.
"""

VARIATION = 2
"""An exchange may take this many times as long as the previous ones, and still be usual."""


class UsualDelay:
    """The durations of the last two exchanges of one kind, such as polls for changes."""

    def __init__(self) -> None:
        self._durations_s = (0.0, 0.0)

    def add(self, duration_s: float) -> float:
        """Note an exchange, and return how much of its duration (s) is usual at present."""
        usual_s = min(duration_s, VARIATION * min(self._durations_s))
        self._durations_s = (self._durations_s[1], duration_s)
        return usual_s
