"""Limits the number of jobs and alerts per project, and the job data that it stores per day.

Data is limited by two token buckets for each project, which refill steadily: one within a day, and
one within a second. ``add`` takes a fraction of the whole bucket. ``excess_s`` returns the seconds
until an overdrawn bucket is back at zero, and is negative while there is something left.
"""

import math
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager

from everbell.domain.database import stored
from everbell.domain.errors import LimitError, too_many_jobs
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.times import duration_text
from everbell.ports.store import JobFilter, NewJob, Page
from everbell.usecases.context import Actor, Services

CHEAP_COUNT = 10_000
"""With a limit of up to this many jobs, counting is so cheap that the store does it every time."""
NEAR = 0.9
"""Above this fraction of the limit, a cached count is too inexact, so the store counts too."""
RECOUNT_S = 10.0
"""How long the number of jobs of a project is cached, in seconds."""
ALERTS_MAX = 1000
"""Jobs of one project that notify. Nodes read them regularly, and ending runs wait for that."""

MIB = 1_048_576
SMALLEST_JOB_BYTES = 500
"""What a job counts at least. Its definition may have 50 bytes, but rows and indexes take more."""
PACE_BYTES = 4 * MIB
"""Bytes of jobs that the credentials of one project can store per second.

Without this limit, large jobs would keep the disk so busy that runs start late on SQLite.
"""


async def check_count(services: Services, new: Sequence[NewJob]) -> int | None:
    """Raise LimitError if a project would have too many jobs.

    This check uses a cached count, which misses the jobs that other processes have added since. So
    the store can count again when it adds the jobs. Return the limit for it to check, or None if
    that would be slow and each project is still far from the limit.
    """
    max_jobs = services.settings.api.max_jobs
    must_recount = max_jobs <= CHEAP_COUNT
    adding = Counter(job.project_id for job in new)
    now_s = services.clock.monotonic()
    for project_id, new_count in adding.items():
        # Counting a large project is slow, so add the new jobs to the last count for a while.
        counted_s, stored_count = services.counts.get(project_id, (-math.inf, 0))
        if now_s - counted_s > RECOUNT_S or stored_count + new_count > max_jobs:
            where = JobFilter(project_ids=(project_id,))
            counted_s = now_s
            _, stored_count = await services.store.list_jobs(where, Page(limit=0))

        total = stored_count + new_count
        if total > max_jobs:
            raise too_many_jobs(total, max_jobs)
        if total > NEAR * max_jobs:
            must_recount = True
        services.counts[project_id] = (counted_s, total)
    return max_jobs if must_recount else None


@asynccontextmanager
async def room_for_alerts(
    services: Services, new: Iterable[tuple[int, Definition]]
) -> AsyncIterator[None]:
    """Reserve room for the alerts among new (project id, definition) pairs while they are stored.

    Raises LimitError if a project would have too many.
    """
    adding = Counter(
        project_id for project_id, definition in new if kind_of(definition.action).sends_messages
    )
    services.new_alerts.update(adding)
    try:
        for project_id in adding:
            reserved = services.new_alerts[project_id]
            where = JobFilter(project_ids=(project_id,), notifies=True)
            _, stored_count = await services.store.list_jobs(where, Page(limit=1))
            if stored_count + reserved > ALERTS_MAX:
                raise LimitError(
                    f"a project would have more than {ALERTS_MAX} alerts and scheduled messages",
                    hint="delete some; one alert can cover many jobs, by name or by tag",
                )
        yield
    finally:
        services.new_alerts.subtract(adding)


def check_bytes(services: Services, actor: Actor) -> None:
    """Raise LimitError if the credentials of a project have stored too much within a day.

    Credentials for all projects have no limit, because they belong to operators of the server.
    """
    if actor.project_id is None:
        return
    wait_s = services.stored_per_day.excess_s(actor.project_id, services.clock.monotonic())
    # At exactly 0, the bucket is empty, so it has no room for this request either.
    if wait_s >= 0:
        max_mib = services.settings.api.max_project_definitions
        wait = duration_text(math.floor(wait_s) + 1)
        raise LimitError(
            f"this project has stored more than {max_mib:g} MiB of jobs and changes within a day",
            hint=f"try again in {wait} (setting api.max_project_definitions)",
        )


async def count_bytes(services: Services, actor: Actor, definitions: Sequence[Definition]) -> None:
    """Count stored definitions, and wait if the project stores them too fast.

    A changed job counts as much as a new one, because it is written completely.
    """
    if actor.project_id is not None:
        sizes = (counted_size(definition) for definition in definitions)
        size = await services.offload.run(lambda: sum(sizes))
        await count_size(services, actor.project_id, size)


def counted_size(definition: Definition) -> int:
    """Return how many bytes a definition counts against its project's quota."""
    return max(len(stored.encode(definition)), SMALLEST_JOB_BYTES)


async def count_size(services: Services, project_id: int, size: int) -> None:
    """Count stored bytes of a project, and wait if it stores them too fast."""
    now_s = services.clock.monotonic()
    if max_mib := services.settings.api.max_project_definitions:
        services.stored_per_day.add(project_id, size / (max_mib * MIB), now_s)
    services.stored_per_second.add(project_id, size / PACE_BYTES, now_s)
    wait_s = services.stored_per_second.excess_s(project_id, now_s)
    if wait_s > 0:
        await services.clock.sleep(wait_s)
