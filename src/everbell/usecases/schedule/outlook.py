"""Counts the coming slots of all jobs: how many start when, and which minutes are busy.

``outlook`` counts them in *steps*, periods of equal length such as hours, for overviews.

``herd`` serves the preview of a schedule. For a job at 03:00, it counts the jobs that start in each
minute around that time, so that the user can choose a quieter one.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.times import MINUTE_US
from everbell.ports.store import PAGE_BYTES, JobFilter, Page
from everbell.usecases.context import Actor, Services
from everbell.usecases.ledger.timeline import count_slots
from everbell.usecases.recent import Pause

COUNTED = 8
"""Slots of a job that are counted in one step; if it has more, their number is estimated."""
PAGE = Page(limit=200, max_bytes=PAGE_BYTES, most_counted=201)
AROUND = 15
"""How many minutes before and after a time ``herd`` looks at."""


@dataclass(slots=True)
class Outlook:
    """Counts of coming slots. Steps and minutes are numbered from 1970, as ``us // length``."""

    step_us: int
    # The number of slots: `slots[project_id][step]`.
    slots: dict[int, Counter[int]] = field(default_factory=lambda: defaultdict(Counter))
    # The number of jobs that start in each minute. It leaves out a job with several slots in a
    # minute or many in a step, because such a job adds to every minute alike.
    starts: Counter[int] = field(default_factory=Counter)

    def peak(self, after_us: int) -> tuple[int, int] | None:
        """Return the first minute (us) in which the most jobs start, and their number."""
        coming = [minute for minute in sorted(self.starts) if minute * MINUTE_US > after_us]
        if not coming:
            return None
        busiest = max(coming, key=self.starts.__getitem__)
        jobs = self.starts[busiest]
        return (busiest * MINUTE_US, jobs) if jobs else None

    def add(
        self, jobs: Sequence[Job], after_us: int, until_us: int, holds: Sequence[Hold] = ()
    ) -> None:
        """Count the slots of jobs in a time range, except those that the holds cover."""
        ids = {key for job in jobs for key in (job.id, job.copy_of)}
        holds = [hold for hold in holds if hold.scope != "job" or hold.target_id in ids]
        for job in jobs:
            schedule = None if job.quarantined else readable_schedule(job)
            if schedule is None:
                continue
            job_holds = [hold for hold in holds if hold.covers(job)]

            # Each round begins at a slot, and either skips a hold or counts the rest of a step.
            at_us = schedule.next_us(after_us)
            while at_us is not None and at_us <= until_us:
                # `free_us` is when the holds that have begun by now are over; 0 = there are none. A
                # hold without an end lasts beyond the range.
                started = (hold for hold in job_holds if hold.created_us <= at_us)
                free_us = max((hold.until_us or until_us + 1 for hold in started), default=0)
                if at_us < free_us:
                    at_us = schedule.next_us(free_us - 1)
                    continue

                step = at_us // self.step_us
                # Count up to the end of the range or the step, or to the start of a planned hold,
                # which is its `created_us`.
                hold_starts = (hold.created_us for hold in job_holds if hold.created_us > at_us)
                end_us = min(until_us + 1, (step + 1) * self.step_us, *hold_starts) - 1

                slots = schedule.slots_us(at_us - 1, COUNTED, end_us)
                count = len(slots)
                if count == COUNTED:
                    count = count_slots(schedule, at_us - 1, end_us, COUNTED)  # an estimate
                else:
                    minutes = {slot // MINUTE_US for slot in slots}
                    if len(minutes) == count:  # no minute has two slots
                        self.starts.update(minutes)
                self.slots[job.project_id][step] += count
                at_us = schedule.next_us(end_us)


async def outlook(
    services: Services,
    actor: Actor,
    times: tuple[int, int],
    step_us: int,
    pause: Pause,
    *,
    holds: Sequence[Hold] = (),
) -> Outlook:
    """Count the slots of enabled jobs after one time and up to another. Raises ForbiddenError.

    Slots that the ``holds`` cover are left out; a planned hold covers only its window.
    """
    actor.require("read")
    counted = Outlook(step_us)
    where = JobFilter(project_ids=actor.project_ids, enabled=True, parked=False)
    while True:
        jobs, remaining = await services.store.list_jobs(where, PAGE)
        await services.background().run(counted.add, jobs, *times, holds)
        if not jobs or len(jobs) >= remaining:
            return counted
        where = replace(where, after=jobs[-1].id)
        await pause()


@dataclass(frozen=True, slots=True)
class Herd:
    """How many jobs start in each minute around a requested one, which is in the middle."""

    first_us: int  # the first of those minutes
    starts: tuple[int, ...]

    @property
    def others(self) -> int:
        """The number of stored jobs that start in the requested minute."""
        return self.starts[AROUND]

    @property
    def quietest_us(self) -> int:
        """The nearest minute with the fewest starts; a later one is preferred."""
        fewest = min(self.starts)
        quietest = [minute for minute, jobs in enumerate(self.starts) if jobs == fewest]
        best = min(reversed(quietest), key=lambda minute: abs(minute - AROUND))
        return self.first_us + best * MINUTE_US


async def herd(services: Services, actor: Actor, at_us: int) -> Herd | None:
    """Return the starts around a time; None = they are being counted. Raises ForbiddenError."""
    actor.require("read")
    first = at_us // MINUTE_US - AROUND
    minutes = range(first, first + 2 * AROUND + 1)

    async def compute(pause: Pause) -> Herd:
        times = (first * MINUTE_US - 1, minutes.stop * MINUTE_US - 1)
        starts = (await outlook(services, actor, times, MINUTE_US, pause)).starts
        return Herd(first * MINUTE_US, tuple(starts[minute] for minute in minutes))

    return await services.recent.get(services.clock, ("herd", actor.project_id, first), compute)
