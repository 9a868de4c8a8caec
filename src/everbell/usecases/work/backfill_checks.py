"""The refusals of a backfill."""

from everbell.core.ledger import current_deleted_until_us
from everbell.domain.errors import ConflictError, FieldProblem, ValidationError
from everbell.domain.hint_codes import HintCode, coded_hint, with_hint
from everbell.domain.job import Job
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.messages import At, Do, Message, Option
from everbell.domain.run import RunKey
from everbell.domain.schedule.intervals import EverySchedule
from everbell.domain.work.slots import is_undone
from everbell.usecases.context import Services


async def check_known(services: Services, job: Job, from_us: int, to_us: int) -> None:
    """Raise ValidationError if the history doesn't show which slots of a range have run."""
    deleted_us = await current_deleted_until_us(services.store)
    oldest_us = services.clock.now_us() - services.history_us
    start_us = max(oldest_us, deleted_us)
    if from_us >= start_us:
        return
    if await _has_only_kept_slot(services, job, from_us, min(to_us, start_us)):
        return

    if from_us < oldest_us:
        days = services.settings.engine.history_days
        hint = "older runs are deleted, so include `succeeded` to run those times anyway"
        problem = FieldProblem("/from", f"is more than {days:g} days ago", hint=hint)
        raise ValidationError.of(problem)
    # Runs have been deleted under an earlier, shorter setting.
    if job.created_us < deleted_us:
        message = Message(t"is before {At(deleted_us)}, up to which runs have been deleted")
        hint = "it is unknown which of those slots have run; use that time or a later one"
        raise ValidationError.of(FieldProblem("/from", message, hint=hint))


async def _has_only_kept_slot(services: Services, job: Job, from_us: int, to_us: int) -> bool:
    """Return whether an old range has just one slot, whose runs were kept because it was undone."""
    schedule, _ = read_schedule(job.definition, job.uuid, job.created_us)
    if schedule is None:
        return False
    slots = await services.offload.run(schedule.slots_us, from_us - 1, 2, to_us)
    if len(slots) != 1:
        return False
    key = RunKey(slots[0], job.id)
    planned = (await services.store.get_runs([key])).get(key)
    # One row for several slots can outlast their backfills, so it proves nothing.
    return planned is not None and planned.until_us is None and is_undone(planned)


def no_slot_error(job: Job, from_us: int, to_us: int) -> ConflictError:
    """Return the error for a range in which a job's schedule has no slot."""
    message = Message(t"`{job.name}` has no slot from {At(from_us)} to {At(to_us)}")
    schedule, _ = read_schedule(job.definition, job.uuid, job.created_us)
    if schedule is None:
        return ConflictError(message)
    if (previous_us := schedule.previous_us(from_us)) is not None:
        return ConflictError(message, hint=t"its last slot before that is {At(previous_us)}")
    if (first_us := schedule.next_us(to_us)) is None:
        return ConflictError(message)

    hint = Message(t"its first slot is {At(first_us)}")
    # An interval counts from the job's creation, unless the job has a start.
    rule, _ = schedule.core()
    if isinstance(rule, EverySchedule) or job.definition.start_us is not None:
        hint = Message(t"{hint}; for earlier ones, edit the job's `{Option('--start-at')}`")
    return ConflictError(message, hint=hint)


def check_job(job: Job, *, starts_several: bool) -> None:
    """Raise ConflictError if the job can't run, or if the new runs would cancel each other."""
    states = {"disabled": not job.enabled, "parked": job.parked, "quarantined": job.quarantined}
    for state, applies in states.items():
        if applies:
            why = Message(t"`{Do(f'why {job.id}')}` shows the reason")
            hint = with_hint(
                "enable or resolve it first", coded_hint(HintCode.OPEN_JOB, why, job.id)
            )
            raise ConflictError(f"job {job.id} is {state}", hint=hint)
    if job.definition.overlap == "replace" and starts_several:
        raise ConflictError(
            "the overlap policy `replace` would cancel all of these runs but the latest",
            hint="set it to `queue` or `allow` during the backfill",
        )
