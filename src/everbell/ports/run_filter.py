"""Selects the runs that a store lists or counts."""

from msgspec.structs import replace

from everbell.domain.record import Record
from everbell.domain.run import Trigger
from everbell.domain.runs.states import UNFINISHED, State


class RunFilter(Record, frozen=True):
    """The conditions that runs must all meet. A field with its default doesn't filter.

    A *future run* was requested for a time that hasn't come yet, as with ``job run --at``. It has
    that time as its slot, so it would be listed as the newest run. Each filter in Everbell that
    could match such runs must therefore set ``future`` explicitly; an architecture test checks
    that.
    """

    project_ids: tuple[int, ...] | None = None
    """Unlike the other tuples, an empty one matches nothing."""
    job_id: int | None = None
    job_ids: tuple[int, ...] = ()
    states: tuple[State, ...] = ()
    triggers: tuple[Trigger, ...] = ()
    from_us: int | None = None
    """The earliest slot, inclusive."""
    to_us: int | None = None
    """The latest slot, inclusive."""
    nodes: tuple[str, ...] = ()
    """The ids of the nodes that have claimed the runs."""
    late: bool = False
    """Only runs that were planned in time, but started more than a second late."""
    of_slots: bool = False
    """Only the rows of planned slots, as in a count: no manual runs, retries or followers."""
    parent: str | None = None
    """The id of the run that they follow in a chain."""
    without_alerts: bool = False
    """Leave out messages to people."""
    future: bool | None = None
    """False = leave out future runs, even cancelled ones. True = only future runs that are still
    queued. None = don't filter."""
    now_us: int = 0
    """The current time, for ``future`` and ``waiting``."""
    running_at_us: int | None = None
    """Only runs with an attempt that ran during the minute that begins then."""
    waiting: bool = False
    """Only runs that wait, in the queue or on a node. Set it with ``only_waiting``. The runs
    of a retired job only match if the filter names that job."""
    with_permit: bool = False
    """Only runs that count against concurrency limits, because they are active or wait for a retry.
    Set it with ``only_with_permit``."""
    without_done: bool = False
    """Leave out the runs that succeeded, or found nothing to do."""
    may_have_printed: str = ""
    """A case-folded text in one line. A store may leave out the runs whose output certainly lacks
    it; the caller must still search the others."""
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
