"""Finds the version of a job that a slot comes from. Pure.

The ``version`` of a run doesn't say that, because a queued run takes its job's version when it
starts. It is only an upper bound.
"""

from collections.abc import Sequence

from everbell.domain.job import Job, JobVersion
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.schedule import Schedule


def version_of_planned(
    versions: Sequence[JobVersion], at_us: int, highest: int
) -> JobVersion | None:
    """Return the version that a job had at a time, but at most ``highest``; None = it is gone."""
    later = [version.version for version in versions if version.since_us > at_us]
    number = min([highest, *(next_number - 1 for next_number in later)])
    return numbered(versions, max(number, 1))


def numbered(versions: Sequence[JobVersion], number: int) -> JobVersion | None:
    """Return the version with this number; None = it is gone."""
    return next((version for version in versions if version.version == number), None)


def nearest_with_slot(
    job: Job, versions: Sequence[JobVersion], likely: JobVersion, slot_us: int
) -> JobVersion:
    """Return the version nearest to ``likely`` whose schedule has a slot, or else ``likely``.

    For example, a backfill takes its times from a later schedule than the one of its period.
    """
    for version in sorted(versions, key=lambda other: abs(other.version - likely.version)):
        schedule = schedule_of(job, version)
        if schedule is not None and schedule.next_us(slot_us - 1) == slot_us:
            return version
    return likely


def schedule_of(job: Job, version: JobVersion) -> Schedule | None:
    """Return the schedule of a version; None = it has none, or it can't be read."""
    schedule, _ = read_schedule(version.definition, job.uuid, job.created_us)
    return schedule
