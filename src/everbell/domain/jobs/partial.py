"""Types for jobs that lack some of their values. A plain ``Job`` is whole. Pure.

Never store the definition of such a job, and never run it.
"""

from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from everbell.domain.job import Job
from everbell.domain.jobs.actions import CommandAction

# Only the type checker tells them from ``Job``, because records of different classes are never
# equal. ``NewType`` would do the same, but mypy crashes on a ``NewType`` of a record.
if TYPE_CHECKING:

    class SeenJob(Job, frozen=True):
        """A job as one actor sees it. Its hidden values are masked unless the actor controls it."""

    class ShortJob(Job, frozen=True):
        """A job without its action, check, data and description. It has its schedule and links."""

else:
    SeenJob = Job
    ShortJob = Job


def shortened(job: Job) -> ShortJob:
    """Return a job without its large fields, so that many jobs fit into memory."""
    definition = replace(
        job.definition, action=CommandAction(argv=()), description="", data=None, check=None
    )
    return cast("ShortJob", replace(job, definition=definition))
