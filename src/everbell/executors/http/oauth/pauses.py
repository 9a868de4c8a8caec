"""Limits how often a refused token is replaced. Times are monotonic.

Providers ration tokens, and a receiver that always refuses would otherwise cost a token for each
call. Whether a refusal replaces the token depends on the caller's previous response:

- It accepted a token: the token is replaced.
- It refused a token: the caller has its own pause, which doubles with each further token that is
  refused. The pause is the age that a token must have, so many such callers cost no more than one.
- There was none: all such callers share one pause, which doubles until a replacement helps.
"""

import math
from collections import OrderedDict
from collections.abc import Collection
from typing import NamedTuple

FIRST_PAUSE_S = 10.0
LONGEST_PAUSE_S = 3600.0
REMEMBERED_CALLERS = 10_000
"""Accepted and refused callers each have this limit, so neither kind displaces the other."""


class Caller(NamedTuple):
    """A step of a job. Two jobs may call the same URL, and have different rights there."""

    job_uuid: str
    is_check: bool


class _Refusal(NamedTuple):
    token_received_s: float
    """Identifies the newest token that was refused."""
    pause_s: float


class DoublingPause:
    """A pause that is twice as long each time, and starts over after a long time without one."""

    def __init__(self) -> None:
        self.until_s = -math.inf
        self._length_s = FIRST_PAUSE_S

    def begin(self, now_s: float) -> bool:
        """Begin the next pause; return False instead if the last one hasn't ended."""
        if now_s < self.until_s:
            return False
        starts_over = now_s - self.until_s > LONGEST_PAUSE_S
        self._length_s = FIRST_PAUSE_S if starts_over else _doubled(self._length_s)
        self.until_s = now_s + self._length_s
        return True


class Pauses:
    """The pauses of one login. A call has one caller, or several if it is a batch."""

    def __init__(self) -> None:
        self._accepted: OrderedDict[Caller, None] = OrderedDict()
        self._refused: OrderedDict[Caller, _Refusal] = OrderedDict()
        self.shared = DoublingPause()
        """The pause of the callers without a history."""
        self._shared_begun_by: frozenset[Caller] = frozenset()

    def allow_replacement(
        self, callers: Collection[Caller], token_received_s: float, now_s: float
    ) -> bool:
        """Return whether to replace a token that was just refused. Call ``on_refused`` afterwards.

        If only a caller without a history allows it, this begins the shared pause.
        """
        new_callers = []
        for caller in callers:
            if caller in self._accepted:
                return True
            refusal = self._refused.get(caller)
            if refusal is None:
                new_callers.append(caller)
            elif now_s - token_received_s >= max(refusal.pause_s, FIRST_PAUSE_S):
                return True
        if not new_callers or not self.shared.begin(now_s):
            return False
        self._shared_begun_by = frozenset(new_callers)
        return True

    def on_refused(self, callers: Collection[Caller], token_received_s: float) -> None:
        """Note that a receiver has refused the token that arrived at this time."""
        for caller in callers:
            self._accepted.pop(caller, None)
            refusal = self._refused.get(caller)
            if refusal is None:
                # The first refusal doesn't show that new tokens don't help, so it doesn't count.
                refusal = _Refusal(token_received_s, FIRST_PAUSE_S / 2)
            elif token_received_s > refusal.token_received_s:
                refusal = _Refusal(token_received_s, _doubled(refusal.pause_s))
            _remember(self._refused, caller, refusal)

    def on_accepted(self, callers: Collection[Caller]) -> None:
        """Note that a receiver has accepted a token."""
        for caller in callers:
            self._refused.pop(caller, None)
            _remember(self._accepted, caller, None)
            if caller in self._shared_begun_by:
                self._shared_begun_by = frozenset()
                self.shared = DoublingPause()


def _doubled(pause_s: float) -> float:
    return min(2 * pause_s, LONGEST_PAUSE_S)


def _remember[T](table: OrderedDict[Caller, T], caller: Caller, value: T) -> None:
    """Store a value. If the table is full, forget the caller that has been idle longest."""
    table[caller] = value
    table.move_to_end(caller)
    if len(table) > REMEMBERED_CALLERS:
        table.popitem(last=False)
