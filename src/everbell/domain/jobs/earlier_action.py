"""The actions that a job had before its edits, which ``job undo`` restores."""

from everbell.domain.record import Record

KEPT_ACTIONS = 20
"""How many earlier actions of a job are kept."""


class EarlierAction(Record, frozen=True):
    """The definition that a job had in ``version``, after which its action, check or data changed.

    Other edits leave no record. So if a job has records for versions 2 and 5, versions 3 to 5 all
    had the action in the second one. ``sealed`` is encrypted with the key ``key_id``; both are
    empty if the action isn't known.
    """

    job_id: int
    version: int
    key_id: str = ""
    sealed: bytes = b""
