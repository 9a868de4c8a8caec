"""A project, and the concurrency limits that its jobs share."""

from everbell.domain.record import Record


class Project(Record, frozen=True):
    """A namespace of jobs."""

    id: int
    uuid: str
    name: str
    description: str
    created_us: int
    updated_us: int


class Limit(Record, frozen=True):
    """How many runs of the project's jobs that use this limit may be active at the same time.

    ``active`` and ``jobs`` are counted when the limit is read.
    """

    project_id: int
    name: str
    most: int
    active: int = 0
    jobs: int = 0
