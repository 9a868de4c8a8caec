"""Selects the runs that a store lists or counts."""

from __future__ import annotations

from msgspec.structs import replace

from everbell.domain.job import Record
from everbell.domain.run import UNFINISHED, State, Trigger


class RunFilter(Record, frozen=True):
    """Empty tuples and None don't filter, except ``project_ids``: an empty tuple matches nothing.

    Slots are inclusive bounds. ``late``: see ``ledger.marks.is_late``. ``parent``: the id of the
    run that they follow. ``without_alerts``: no messages to people. ``future``: False leaves out
    the runs for which ``runs.keys.is_future`` holds at ``now_us``; True selects those of them
    that are queued; None includes them. A test ensures that each of our own filters chooses.
    ``running_at_us``: some attempt ran during the minute that begins then. ``waiting``: see
    ``run_rules.waits``, at ``now_us``. ``with_permit``: runs that are active or wait for a retry.
    Set these two with ``only_waiting`` and ``only_with_permit``.
    """

    project_ids: tuple[int, ...] | None = None
    job_id: int | None = None
    job_ids: tuple[int, ...] = ()
    states: tuple[State, ...] = ()
    triggers: tuple[Trigger, ...] = ()
    from_us: int | None = None
    to_us: int | None = None
    nodes: tuple[str, ...] = ()
    late: bool = False
    parent: str | None = None
    without_alerts: bool = False
    future: bool | None = None
    now_us: int = 0
    running_at_us: int | None = None
    waiting: bool = False
    with_permit: bool = False
    without_done: bool = False
    """Leave out the runs that succeeded, or found nothing to do."""
    oldest_first: bool = False

    @property
    def is_ascending(self) -> bool:
        """Whether a list begins with the earliest slot, as that of future runs always does."""
        return self.oldest_first or bool(self.future)

    def only_waiting(self, now_us: int) -> RunFilter:
        """Return this filter for the runs that wait, in the queue or on a node; no future ones."""
        return replace(
            self, states=self.states or UNFINISHED, waiting=True, future=False, now_us=now_us
        )

    def only_with_permit(self) -> RunFilter:
        """Return this filter for the runs that count for overlap and shared limits."""
        return replace(self, states=UNFINISHED, with_permit=True)
