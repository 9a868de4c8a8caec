"""Refuses a new schedule whose jitter can drop a run. Pure.

Normally, a run starts without its delay if that would reach an excluded time or pass the end
(``schedule.jittered``). That doesn't work for a job that runs once, or for jitter that is longer
than the time between two runs.
"""

from msgspec.structs import replace

from everbell.domain.errors import FieldProblem
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.jittered import is_phase
from everbell.domain.times import DAY_US, MINUTE_US, US


def jitter_problem(job: Definition, uuid: str, created_us: int, now_us: int) -> FieldProblem | None:
    """Return the problem of a valid schedule's jitter, whichever delay the job gets."""
    if not job.jitter_s or not (job.exclude or job.end_us is not None):
        return None
    written, _ = read_schedule(replace(job, jitter_s=0.0, run_on="", pins=()), uuid, created_us)
    first_us = None if written is None else written.next_us(now_us)
    if written is None or first_us is None:
        return None

    longest_delay_us = int(job.jitter_s * US) - 1
    if not job.repeat:
        last_us = first_us + longest_delay_us
        is_past_end = job.end_us is not None and last_us > job.end_us
        can_drop = is_past_end or _has_excluded_minute(job, written.tz, first_us, last_us)
        hint = "shorten or remove it"
    else:
        times, _ = written.core()
        can_drop = is_phase(times, longest_delay_us)
        hint = "use at most the time between two runs"
    if not can_drop:
        return None
    message = "can delay a run into an excluded time or past the end, which would drop that run"
    return FieldProblem("/jitter", message, hint=hint)


def _has_excluded_minute(job: Definition, zone: str, after_us: int, until_us: int) -> bool:
    limit = DAY_US // MINUTE_US + 1  # jitter is at most a day
    minutes = parse_schedule("* * * * *", zone).slots_us(after_us, limit, until_us)
    allowed = parse_schedule("* * * * *", zone, exclude=job.exclude)
    return allowed.slots_us(after_us, limit, until_us) != minutes
