"""The rules for an application's own key of a future run, such as ``customer-7``. Pure.

A key belongs to one job, and names the latest run that was requested with it. To *withdraw* a key
is to cancel that run and its manual retries, and to dismiss its failure. Cancelling a key also
ends its earlier runs that have continued beside the latest.
"""

import unicodedata
from collections.abc import Sequence
from typing import NamedTuple

from everbell.domain.errors import FieldProblem, ValidationError
from everbell.domain.run import Run
from everbell.domain.runs.run_rules import waits
from everbell.domain.runs.states import FINAL, UNFINISHED, WAITING, State

KEY_CHARS_MAX = 200
PREFIX_KEYS_MAX = 500
"""How many keys one request withdraws by their prefix."""


class Withdrawn(NamedTuple):
    """The work of a key, as it is after its withdrawal."""

    key: str
    run: Run
    """The run that was requested with the key."""
    retries: Sequence[Run] = ()
    """Its manual retries."""
    cancelled: Sequence[Run] = ()
    """The key's runs that the withdrawal has ended, or has asked their node to end."""
    is_dismissed: bool = False
    """Whether the withdrawal has taken the work off the list of failed work."""

    @property
    def runs(self) -> list[Run]:
        """The run and its retries."""
        return [self.run, *self.retries]

    @property
    def continuing(self) -> list[Run]:
        """The runs that weren't cancelled, because they had started."""
        return [run for run in self.runs if run.state not in FINAL and not run.cancel_requested]

    @property
    def stopping(self) -> list[Run]:
        """The cancelled runs that their node still has to end."""
        return [run for run in self.cancelled if run.state not in FINAL]


def check_key(key: str, field: str = "key") -> None:
    """Raise ValidationError for an invalid key or prefix; ``field`` names it in the message."""
    if not 1 <= len(key) <= KEY_CHARS_MAX:
        message = f"must have 1 to {KEY_CHARS_MAX} characters"
    elif any(unicodedata.category(character) in {"Cc", "Cs"} for character in key):
        message = "must be valid Unicode without control characters"
    else:
        return
    raise ValidationError.of(FieldProblem(f"/{field}", message, hint="example: customer-7:"))


def last_with_prefix(prefix: str) -> str:
    """Return a string that sorts after every key with this prefix, and before any later key."""
    return prefix + "\U0010ffff" * KEY_CHARS_MAX


def cancellable_states(run: Run, now_us: int, *, stops_started: bool) -> Sequence[State]:
    """Return the states in which a withdrawal cancels a run; ``run`` is as it was just read."""
    if stops_started:
        return UNFINISHED
    # A claimed run may be running before its row says so, and must then stay.
    waits_on_node = run.state == "claimed" and waits(run, now_us)
    return WAITING if waits_on_node else ("queued",)
