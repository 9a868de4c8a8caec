"""What is kept of a deleted job, so that the deletion can be undone."""

from everbell.domain.record import Record
from everbell.domain.times import DAY_US

KEPT_DAYS = 7
"""Long enough to miss a weekly job, and short because a definition may have personal data."""
KEPT_US = KEPT_DAYS * DAY_US
KEPT_PER_PROJECT = 1000
"""Kept definitions count for no quota, so this number bounds their size."""


class KeptJob(Record, frozen=True, kw_only=True):
    """A deleted job in a list, which leaves out the definition because that can be large."""

    job_id: int
    project_id: int
    name: str
    deleted_us: int
    is_retired: bool = False
    """Whether the job has only left its file, and so still has its runs."""


class DeletedJob(Record, frozen=True, kw_only=True):
    """A deleted job. ``sealed`` is its definition, encrypted with ``key_id``."""

    job_id: int
    uuid: str
    project_id: int
    name: str
    deleted_us: int
    key_id: str
    sealed: bytes
    is_confined: bool = False
    """Whether a caller of one project chose its address (``domain.projects.private_hosts``)."""
