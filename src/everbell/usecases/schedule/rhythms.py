"""Chooses jobs of every rhythm, so that frequent jobs don't fill a short list of next runs.

A job's rhythm says whether its slots are seconds, minutes, hours or days apart.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import zip_longest

from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.jobs.starts import start_at
from everbell.domain.times import US
from everbell.ports.store import PAGE_BYTES, JobFilter, Page
from everbell.usecases.context import Actor, Services
from everbell.usecases.recent import Pause

# Half a day, so that a daily job keeps its rhythm on a day of 23 hours.
_BOUNDS_S = (60, 3600, 12 * 3600)
_RAREST = len(_BOUNDS_S)


async def of_next_jobs(
    services: Services, actor: Actor, holds: Sequence[Hold], limit: int
) -> dict[int, int] | None:
    """Return the rhythms of the ``limit`` jobs that start next, by job id and in that order.

    Jobs whose next slot is held are left out. None = not computed yet. Raises ForbiddenError.
    """
    actor.require("read")
    where = JobFilter(
        project_ids=actor.project_ids, enabled=True, parked=False, without_alerts=True, order="next"
    )

    async def compute(_pause: Pause) -> dict[int, int]:
        jobs, _ = await services.store.list_jobs(where, Page(limit=limit, max_bytes=PAGE_BYTES))
        return await services.background().run(_rhythms, jobs, holds, services.clock.now_us())

    return await services.recent.get(services.clock, ("rhythms", actor.project_id, limit), compute)


def _rhythms(jobs: Sequence[Job], holds: Sequence[Hold], now_us: int) -> dict[int, int]:
    rhythm_by_job = {}
    for job in jobs:
        if job.next_slot_us is None or start_at(job, job.next_slot_us, holds, now_us).obstacle:
            continue
        schedule = readable_schedule(job)
        following_us = None if schedule is None else schedule.next_us(job.next_slot_us)
        if following_us is None:
            rhythm_by_job[job.id] = _RAREST
        else:
            gap_s = (following_us - job.next_slot_us) / US
            rhythm_by_job[job.id] = bisect_right(_BOUNDS_S, gap_s)
    return rhythm_by_job


def interleaved(job_ids: Iterable[int], rhythm_by_job: Mapping[int, int]) -> list[int]:
    """Return the first job of each rhythm, then the second of each, and so on.

    A job without a rhythm, such as one with only a deferred run, counts among the rarest.
    """
    ids_by_rhythm = defaultdict[int, list[int]](list)
    for job_id in job_ids:
        ids_by_rhythm[rhythm_by_job.get(job_id, _RAREST)].append(job_id)
    rounds = zip_longest(*ids_by_rhythm.values())
    return [job_id for round_ids in rounds for job_id in round_ids if job_id is not None]
