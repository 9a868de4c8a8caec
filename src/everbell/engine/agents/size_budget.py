"""How much a sync carries. A proxy may refuse requests for their size, or for the text in them.

A *sync* is the request in which an agent reports its runs. A *piece* is a part of a run's output.
The agent's loop asks ``Sizing`` for the ``SizeBudget`` of each sync, and its attempts fill that
budget.
"""

import math
from typing import NamedTuple

from everbell.ports.agents import MAX_PIECES, Sync

MOST_BYTES = 400_000
"""The full budget of a sync. After encoding, this many bytes stay below ``MAX_SYNC_BYTES``."""
SLOW_BYTES = 8000
"""The least budget after failures that aren't refusals, such as timeouts on a slow line."""
LEAST_BYTES = 1000
"""A sync of this size has only one piece or result, so that a refusal shows which it was."""
PIECE_BYTES = 40
"""What a piece needs besides its data."""
SHRUNK_S = 600.0
"""After this time, the full size is tried again."""


class SizeBudget:
    """What still fits into a sync. With the size 0, it carries no output and no results."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._free = size
        if size > LEAST_BYTES:
            self._items_left = MAX_PIECES
        else:
            self._items_left = 1 if size else 0

    @property
    def used(self) -> int:
        """The bytes that were reserved."""
        return self._size - self._free

    def take_piece(self, size: int) -> int:
        """Reserve budget for output; return how many of its bytes fit."""
        fitting = min(size, self._free - PIECE_BYTES)
        if not self._items_left or fitting <= 0:
            return 0
        self._free -= fitting + PIECE_BYTES
        self._items_left -= 1
        return fitting

    def take_result(self, size: int) -> bool:
        """Reserve budget for a result, and return False if there is none.

        A result that is the only item of a sync fits, whatever its size.
        """
        if not self._items_left or (self.used and size > self._free):
            return False
        self._free -= size
        self._items_left -= 1
        return True


class _Suspect(NamedTuple):
    """A sync that may have failed because of its content."""

    message: Sync
    used_bytes: int
    was_refused: bool


class Sizing:
    """Finds the size that gets through.

    A sync that was refused, or was large and failed, is followed by one without output and results,
    which keeps the lease. If that succeeds, the content was the problem, and the size is halved.
    If even a sync of ``LEAST_BYTES`` is refused, its text is the problem, and is given up.
    """

    def __init__(self) -> None:
        self._size = MOST_BYTES
        self._shrunk_until_s = -math.inf
        self._suspect: _Suspect | None = None
        self._budget = SizeBudget(0)

    def budget(self, now_s: float) -> SizeBudget:
        """Return the budget for the next sync."""
        size = self._size if now_s < self._shrunk_until_s else MOST_BYTES
        self._budget = SizeBudget(0 if self._suspect else size)
        return self._budget

    def on_failed(self, message: Sync, *, is_refused: bool) -> bool:
        """Note that a sync has failed; return whether its content may be the reason."""
        used = self._budget.used
        harmless_bytes = 0 if is_refused else SLOW_BYTES
        is_suspect = used > harmless_bytes
        self._suspect = _Suspect(message, used, is_refused) if is_suspect else None
        return is_suspect

    def on_answered(self, now_s: float) -> Sync | None:
        """Note that a sync has succeeded.

        Return the previous sync if even the smallest size was refused, and otherwise None. The
        caller must drop the text in that sync, or it would be sent and refused forever.
        """
        suspect = self._suspect
        if suspect is None:
            return None
        self._suspect = None
        was_smallest = now_s < self._shrunk_until_s and self._size == LEAST_BYTES
        if suspect.was_refused and was_smallest:
            self._shrunk_until_s = -math.inf  # the size wasn't the problem
            return suspect.message
        least_bytes = LEAST_BYTES if suspect.was_refused else SLOW_BYTES
        self._size = max(suspect.used_bytes // 2, least_bytes)
        self._shrunk_until_s = now_s + SHRUNK_S
        return None
