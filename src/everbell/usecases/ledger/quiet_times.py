"""Answers "when can I reboot?" from the jobs' schedules, and how long their runs usually take."""

from collections.abc import Iterator, Mapping, Sequence
from itertools import batched
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.health.durations import durations_of_jobs
from everbell.core.lookup import all_jobs
from everbell.domain.budget import check_budget
from everbell.domain.health.long_run import usual_s
from everbell.domain.job import Job
from everbell.domain.jobs.edited_job import readable_schedule
from everbell.domain.ledger.quiet_times import Usage, Window, quiet_windows, starts_during
from everbell.domain.pipelines.chain import followers
from everbell.domain.record import Record
from everbell.domain.run import Run
from everbell.domain.schedule import Schedule, parse_schedule
from everbell.domain.times import DAY_US, US, time_text
from everbell.ports.store import JobFilter, RunFilter
from everbell.usecases.context import Actor, Services

JOBS_PER_QUERY = 500
DEFERRED_MAX = 1000
"""How many of the runs that were requested for a time count, from the earliest on."""


class QuietRequest(Record, frozen=True):
    """The jobs to count: ``jobs``, or else those of a project, or else all that the actor sees.

    The day and the week begin at ``from_us``. Each run lasts ``takes_s``; None = as long as usual.
    """

    from_us: int
    project_id: int | None = None
    jobs: Sequence[Job] = ()
    takes_s: float | None = None
    period: Window | None = None
    """A time whose runs the caller wants to know."""


class Start(NamedTuple):
    """The first run of a job that is running or due in a period."""

    job: Job
    at_us: int
    takes_s: float | None
    is_running: bool
    """Whether it starts before the period."""


class QuietTimes(Record, frozen=True):
    """The longest windows without a run, and the runs of the request's ``period``."""

    day: list[Window]
    week: list[Window]
    frequent: list[Job]
    """The jobs that also run in the windows, because they start at least every five minutes."""
    without_history: list[Job]
    """The jobs that have never succeeded, so that their runs count as instant."""
    starts: list[Start] | None
    """None = the request has no period."""


async def find(services: Services, actor: Actor, request: QuietRequest) -> QuietTimes:
    """Return the quiet windows. Holds are ignored. Raises ForbiddenError and LimitError."""
    actor.require("read")
    store = services.store
    project_ids = actor.project_ids if request.project_id is None else (request.project_id,)
    where = JobFilter(project_ids=project_ids, enabled=True, parked=False, without_alerts=True)
    jobs = request.jobs or [job async for job in all_jobs(store, where)]
    takes_s = await run_durations(services, jobs, request.takes_s)
    future = RunFilter(
        project_ids=project_ids,
        job_ids=tuple(job.id for job in request.jobs),
        to_us=request.from_us + 7 * DAY_US,
        future=True,
        now_us=services.clock.now_us(),
    )
    deferred = await store.list_runs(future, DEFERRED_MAX)
    return await services.offload.run(_quiet_times, request, jobs, takes_s, deferred)


async def run_durations(
    services: Services, jobs: Sequence[Job], given_s: float | None
) -> dict[int, float | None]:
    """Return by job id how long a run lasts: ``given_s``, or else as usual; None = unknown."""
    takes_s: dict[int, float | None] = dict.fromkeys((job.id for job in jobs), given_s)
    if given_s is None:
        for job_ids in batched(list(takes_s), JOBS_PER_QUERY, strict=False):
            history = await durations_of_jobs(services.store, job_ids, services.clock.now_us())
            takes_s |= {job_id: usual_s(durations) for job_id, durations in history.items()}
    return takes_s


def _quiet_times(
    request: QuietRequest,
    jobs: Sequence[Job],
    takes_s: Mapping[int, float | None],
    deferred: Sequence[Run],
) -> QuietTimes:
    by_id = {job.id: job for job in jobs}
    pipelines = _Pipelines(jobs, takes_s)
    usages: list[Usage] = []
    for job in jobs:
        check_budget()
        if schedule := readable_schedule(job):
            _, jitter_us = schedule.core()
            if jitter_us:  # apart from its delay, the job may share its schedule with many others
                undelayed = replace(job, definition=replace(job.definition, jitter_s=0.0))
                schedule = readable_schedule(undelayed) or schedule
            usages += pipelines.with_followers(job, schedule, jitter_us)
    for run in deferred:
        if requested := by_id.get(run.key.job_id):
            once = parse_schedule(f"@at {time_text(run.key.slot_us)}", "UTC")
            usages += pipelines.with_followers(requested, once, 0)

    windows = quiet_windows(usages, request.from_us)
    starts = None
    if period := request.period:
        starts = [
            Start(by_id[job_id], at_us, takes_s[job_id], is_running=at_us < period.from_us)
            for at_us, job_id in starts_during(usages, period)
        ]
    counted_ids = sorted({usage.job_id for usage in usages} - windows.frequent_ids)
    return QuietTimes(
        day=windows.day,
        week=windows.week,
        frequent=[by_id[job_id] for job_id in sorted(windows.frequent_ids)],
        without_history=[by_id[job_id] for job_id in counted_ids if takes_s[job_id] is None],
        starts=starts,
    )


class _Pipelines:
    """Follows ``then`` and ``needs`` among some jobs, assuming that every run succeeds."""

    def __init__(self, jobs: Sequence[Job], takes_s: Mapping[int, float | None]) -> None:
        self._takes_s = takes_s
        self._by_key = {
            (job.project_id, key): job for job in jobs for key in (str(job.id), job.uuid, job.name)
        }
        self._lasts_us: dict[int, int] = {}

    def with_followers(self, job: Job, schedule: Schedule, delay_us: int) -> Iterator[Usage]:
        """Yield the runs of a job that starts ``delay_us`` after each slot, and its followers."""
        pending = [(job, delay_us)]
        seen_ids = {job.id}
        while pending:
            current, after_us = pending.pop()
            lasts_us = self._with_wait_us(current)
            yield Usage(current.id, schedule, after_us, lasts_us)
            for link in followers(current.definition, "succeeded"):
                follower = self._by_key.get((current.project_id, link.job))
                if follower is not None and follower.id not in seen_ids:
                    seen_ids.add(follower.id)
                    pending.append((follower, after_us + lasts_us + int(link.delay_s * US)))

    def _with_wait_us(self, job: Job) -> int:
        """Return how long a run lasts, if it first waits for whole runs of the jobs it needs."""
        if job.id not in self._lasts_us:
            self._lasts_us[job.id] = int((self._takes_s[job.id] or 0) * US)  # this ends a cycle
            names = job.definition.needs.jobs if job.definition.needs else ()
            needed = filter(None, (self._by_key.get((job.project_id, name)) for name in names))
            wait_us = max(map(self._with_wait_us, needed), default=0)
            self._lasts_us[job.id] += wait_us
        return self._lasts_us[job.id]
