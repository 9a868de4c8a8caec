"""The jobs that an import or a move of a machine stores, in one batch for each owner."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from everbell.compat.crontab import Choices
from everbell.domain.jobs.tags import MOVED_TAG
from everbell.importing.live_timers import Timer
from everbell.importing.record import Original
from everbell.importing.sources import Sources
lazy from everbell.usecases.importing.crontab_jobs import Remark

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson, NodeJson


Body = dict[str, Any]


class Batch(NamedTuple):
    """The jobs of one owner, which are applied in one request."""

    owner: str
    bodies: list[Body]
    origins: list[str]  # for each body, its timer or its "FILE:LINE"
    originals: list[Original]  # the crontabs or timers that the jobs come from
    take_over: bool = False  # some of the jobs are stored under another owner, and get this one


class MovePlan(NamedTuple):
    """The jobs that an import or a move of this machine stores."""

    host: str
    project: str | None  # None = the default project
    sources: Sources
    policies: Choices  # --overlap and --misfire
    nodes: Sequence[NodeJson]
    batches: Sequence[Batch]
    """One for each owner. No two jobs have the same name."""
    timers: Sequence[Timer]
    alerts: Sequence[Body]
    """The alerts that MAILTO asks for."""
    remarks: Sequence[Remark]
    doubled_timers: Sequence[Timer]
    """The timers that get their first job, although they still run."""
    repeating: Sequence[JobJson]
    """The jobs of earlier imports to disable, because they repeat the work of a timer's job."""

    @property
    def bodies(self) -> list[Body]:
        """The jobs of all batches."""
        return [body for batch in self.batches for body in batch.bodies]

    @property
    def originals(self) -> list[Original]:
        """The crontabs and timers of all batches."""
        return [original for batch in self.batches for original in batch.originals]


def waiting_bodies(batch: Batch) -> list[Body]:
    """Return the jobs as a move first stores them: tagged, and disabled while the originals run.

    A job that was moved before (``keeps_state``) stays enabled if it is.
    """
    keeping_state = {
        job.name for original in batch.originals for job in original.jobs if job.keeps_state
    }
    bodies = []
    for body in batch.bodies:
        is_enabled = body["name"] in keeping_state and body["enabled"]
        tags = list(dict.fromkeys([*body.get("tags", ()), MOVED_TAG]))
        bodies.append(body | {"enabled": is_enabled, "tags": tags})
    return bodies
