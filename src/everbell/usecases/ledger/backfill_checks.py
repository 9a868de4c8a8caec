"""The refusals of a backfill that advice also checks, before it recommends one."""

from __future__ import annotations

from everbell.domain.errors import ConflictError, FieldProblem, ValidationError
from everbell.domain.job import Job
from everbell.domain.times import DAY_US, time_text
from everbell.usecases.context import Services


def check_age(services: Services, from_us: int) -> None:
    """Raise ValidationError if a range begins before the time for which runs are kept."""
    days = services.settings.engine.history_days
    if from_us < services.clock.now_us() - int(days * DAY_US):
        hint = "older runs are deleted (setting engine.history_days)"
        problem = FieldProblem("/from", f"is more than {days:g} days ago", hint=hint)
        raise ValidationError.of(problem)


def check_history(job: Job, from_us: int, deleted_us: int) -> None:
    """Raise ValidationError if runs of a range may have been deleted under an earlier setting."""
    has_lost_runs = job.created_us < deleted_us
    if has_lost_runs and from_us < deleted_us:
        message = f"is before {time_text(deleted_us)}, up to which runs have been deleted"
        hint = "it is unknown which of those slots have run; use that time or a later one"
        raise ValidationError.of(FieldProblem("/from", message, hint=hint))


def check_job(job: Job, *, starts_several: bool) -> None:
    """Raise ConflictError if the job can't run, or if the new runs would cancel each other."""
    states = {"disabled": not job.enabled, "parked": job.parked, "quarantined": job.quarantined}
    for state, applies in states.items():
        if applies:
            hint = f"enable or resolve it first; `everbell why {job.id}` shows the reason"
            raise ConflictError(f"job {job.id} is {state}", hint=hint)
    if job.definition.overlap == "replace" and starts_several:
        raise ConflictError(
            "the overlap policy `replace` would cancel all of these runs but the latest",
            hint="set it to `queue` or `allow` during the backfill",
        )
