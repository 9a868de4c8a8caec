"""A hold, which pauses jobs, and the jobs that it covers."""

from typing import Literal

from everbell.domain.job import Job
from everbell.domain.jobs.actions import NotifyAction
from everbell.domain.record import Record
from everbell.domain.stored_sentences import is_restore_reason

ReleaseChoice = Literal["auto", "once", "each", "skip"]
"""What to do with the slots that were missed during a hold. With ``auto``, each job's misfire
policy decides, as after an outage."""


class Hold(Record, frozen=True):
    """Prevents new runs in its scope until it is released. ``target_id`` is 0 for ``all``.

    With ``until_us`` it ends automatically at that time; ``then`` decides on the slots before.
    With ``pause_retries``, runs that have started wait before their next attempt too.
    """

    id: int
    scope: Literal["all", "project", "job"]
    target_id: int
    reason: str
    who: str
    created_us: int
    until_us: int | None = None
    then: ReleaseChoice = "auto"
    pause_retries: bool = False

    @property
    def is_of_restore(self) -> bool:
        """Whether ``restore --hold`` added it. Its slots may have run since the backup was made."""
        return self.scope == "all" and is_restore_reason(self.reason)

    def covers(self, job: Job) -> bool:
        """Return whether the hold applies to the job, or to the job that it is a copy of."""
        is_alert = isinstance(job.definition.action, NotifyAction)
        job_ids = (job.id, job.copy_of) if job.copy_of else (job.id,)
        targets = hold_targets(job.project_id, *job_ids, is_alert=is_alert)
        return (self.scope, self.target_id) in targets


def hold_targets(project_id: int, *job_ids: int, is_alert: bool = False) -> list[tuple[str, int]]:
    """Return the scope and target id of every hold that would pause a project, or these jobs in it.

    An alert is paused only by its own hold.
    """
    job_targets = [("job", job_id) for job_id in job_ids]
    return job_targets if is_alert else [("all", 0), ("project", project_id), *job_targets]
