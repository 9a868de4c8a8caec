"""The part of an attempt's output that isn't stored until the attempt ends.

We keep the start and the end of long output, and the end is only known at the end. So with a limit
of 1 MiB, the log of a running job stops after 512 KiB, usually in the middle of a line. Without an
explanation, the job would seem to be stuck there.
"""

from everbell.domain.runs.states import ACTIVE, State

_UNTIL_THE_END = (
    "the log has reached half of `execution.output_bytes`, so further output is held back until the"
    " attempt ends"
)
_LOST = (
    "the log had reached half of `execution.output_bytes` when the attempt was lost, so any further"
    " output wasn't stored"
)


def live_bytes(limit: int) -> int:
    """Return how much output is stored while an attempt runs, if it may keep ``limit`` bytes."""
    return limit - limit // 2


def held_back_note(state: State, stored_bytes: int, limit: int) -> str:
    """Return why the log of an attempt in this state stops; "" = nothing is held back."""
    if stored_bytes < live_bytes(limit):
        return ""
    if state == "lost":
        return _LOST
    return _UNTIL_THE_END if state in ACTIVE else ""
