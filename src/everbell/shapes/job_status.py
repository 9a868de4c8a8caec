"""The public form of a job's status."""

from everbell.domain.messages import Sentence
from everbell.shapes.forms import Out, Time


class JobStatusOut(Out, frozen=True, kw_only=True):
    """Whether a job is OK, what happened last, and what starts next.

    ``state`` is the first that applies of ``quarantined``, ``parked``, ``disabled``, ``stalled``,
    ``retrying``, ``awaiting_ping`` and ``waiting`` (a due run hasn't started, and the last one
    didn't fail), or else the state of the last run; it is empty if no run is known. ``cause``: why
    the job is stalled, or why its last run was lost or gave up. ``copy``: for a job that runs on
    each machine, the name of its worst copy, which the fields up to ``last_at`` and those of the
    output then describe.

    ``next_kind`` is ``slot``, ``requested``, ``moved``, ``retry`` or ``chained``. The job only
    starts at ``next_at`` if ``obstacle`` is empty; otherwise, that is ``quarantined``, ``parked``,
    ``disabled``, ``held``, ``stalled`` or ``no_machine`` (none fits ``run_on``). Later releases may
    add words to these three lists.

    ``output_run`` and ``output_attempt`` name the job's last output; they are empty and 0 if it has
    none, or if it has expired. ``is_output_older``: a later run hasn't done any work.
    """

    state: str
    needs_attention: bool  # the job counts as a problem in the server's status, metrics and alerts
    cause: Sentence
    failures: int  # how many runs have failed in a row
    copy: str
    last_at: Time | None  # when the last run started, or the last attempt of a waiting retry
    is_held: bool  # a hold is active now; it may end before `next_at`
    next_at: Time | None
    next_kind: str
    obstacle: str
    output_run: str
    output_attempt: int
    is_output_older: bool
