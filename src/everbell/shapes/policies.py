"""The public form of the policies that really apply to a job."""

from everbell.shapes.forms import Out


class PoliciesOut(Out, frozen=True, kw_only=True):
    """The ``misfire`` and ``overlap`` policies that really apply to a job, and why.

    If ``each_slot_counts``, a later success doesn't make up for a failed or missed slot. ``reason``
    is then ``previous_slot``, ``day_before``, ``date`` or ``slot`` (the job names that value of its
    run), ``misfire_all``, or ``leader`` (such a job starts it with ``then``). Otherwise it is
    empty. Later releases may add reasons.

    ``text`` says the same in English. It is empty for a job that does the same work in each run.
    """

    misfire: str
    overlap: str
    each_slot_counts: bool
    reason: str
    text: str
