"""Spreads the retries after the status 429, at the rate that their URL accepts. Pure.

The refused runs of one project and URL form a *line*, and each gets a later *turn* than the one
before. A turn only adds to the delay of a retry. So it slows no first attempt, adds no attempt,
and is stored with the run. Times are seconds of a monotonic clock.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass

from msgspec.structs import replace

from everbell.domain.attempts.retries import retry_delay_s
from everbell.domain.job import Retry
from everbell.domain.run import Run

TOO_MANY_REQUESTS = 429
LINES_MAX = 10_000
"""The URLs that a node remembers: those that it has called last. Each takes about 300 bytes."""
PATIENCE_S = 90.0
"""After refusing everything for this long, a URL gets no more turns, which would only put off the
alert. It is longer than a minute, the window of many limits."""
SHORTEST_WINDOW_S = 1.0
"""A receiver accepts the calls of a whole window at once, so no rate is measured over less."""
UNKNOWN_GAP_S = 0.5
"""The time between two turns until the URL has accepted a call."""
_HORIZON = Retry(delay_s=30.0, multiplier=2.0, cap_s=3600.0)
"""The latest turn of each retry, because the measured rate may be far too low."""
_WITHIN_HORIZON = replace(_HORIZON, jitter=1.0)


@dataclass(slots=True)
class _Line:
    """What is known about one URL."""

    accepted: int = 0
    """The calls that it has accepted since ``measured_from_s``."""
    measured_from_s: float = -math.inf
    measured_until_s: float = -math.inf
    """A later call begins a new measurement, because idle time says nothing about the rate."""
    next_turn_s: float = -math.inf
    refusing_since_s: float | None = None
    last_refusal_s: float = -math.inf


class Turns:
    """The lines of one node."""

    def __init__(self) -> None:
        self._lines: OrderedDict[int, _Line] = OrderedDict()

    def on_accepted(self, run: Run, url: str, now_s: float) -> None:
        """Count a call that has succeeded."""
        line = self._line(run, url, now_s)
        line.accepted += 1
        line.refusing_since_s = None

    def take(self, run: Run, url: str, retry_after_s: float, room_s: float, now_s: float) -> float:
        """Return how much longer than usual a refused run waits; 0 if that exceeds ``room_s``."""
        line = self._line(run, url, now_s)
        # The refusals of yesterday say nothing about a new run.
        is_new_burst = not run.used_retries and now_s > line.last_refusal_s + PATIENCE_S
        line.last_refusal_s = now_s
        if line.refusing_since_s is None or is_new_burst:
            line.refusing_since_s = now_s
        patience_s = line.refusing_since_s + PATIENCE_S - now_s
        if patience_s <= 0:
            return 0.0
        window_s = max(min(retry_after_s, PATIENCE_S), SHORTEST_WINDOW_S)
        turn_s = max(line.next_turn_s, now_s)
        line.measured_until_s = turn_s + window_s + SHORTEST_WINDOW_S

        wait_s = turn_s - now_s
        if wait_s > retry_delay_s(_HORIZON, run):
            wait_s = retry_delay_s(_WITHIN_HORIZON, run)
        elif wait_s <= room_s:
            measured_s = max(now_s - line.measured_from_s, window_s)
            gap_s = measured_s / line.accepted if line.accepted else UNKNOWN_GAP_S
            line.next_turn_s = turn_s + gap_s
        wait_s = max(wait_s, _backoff_s(run, min(patience_s, room_s)))
        return wait_s if wait_s <= room_s else 0.0

    def _line(self, run: Run, url: str, now_s: float) -> _Line:
        key = hash((run.project_id, url))  # a URL can be long
        line = self._lines.pop(key, None)
        if line is None:
            line = _Line()
            if len(self._lines) >= LINES_MAX:
                self._lines.popitem(last=False)
        self._lines[key] = line
        if now_s > line.measured_until_s:
            line.accepted = 0
            line.measured_from_s = now_s
            line.measured_until_s = now_s + 2 * SHORTEST_WINDOW_S
        return line


def _backoff_s(run: Run, longest_s: float) -> float:
    """Return the earliest turn of a run that has been retried in vain.

    Its line was too fast: the limit has a long window, or covers other URLs or nodes too. So the
    run waits up to 4, 12 and 36 seconds, and so on. Five retries then outlast a minute.
    """
    if not run.used_retries or longest_s <= 0:
        return 0.0
    return retry_delay_s(Retry(delay_s=4 / 3, multiplier=3.0, cap_s=longest_s, jitter=0.5), run)
