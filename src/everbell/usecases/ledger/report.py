"""Compares the runs of each job in a period with those in the period before."""

from typing import NamedTuple

from msgspec.structs import replace

from everbell.domain.errors import LimitError, UserError
from everbell.domain.ledger.sums import MAX_JOBS, ORDERS, RunSums, slower_percent
from everbell.domain.times import DAY_US
from everbell.ports.store import RunFilter
from everbell.shapes.report import FiguresOut, ReportOut, ReportRowOut
from everbell.shapes.times import iso
from everbell.usecases.context import Actor, Services
from everbell.usecases.ledger import ledger
from everbell.usecases.projects import projects

DEFAULT_US = 7 * DAY_US
"""The length of the period if the filter has no first time."""
MAX_S = 25.0
"""The time limit for adding up the runs of both periods."""
JOBS_AT_ONCE = 100
"""How many jobs one query reads."""
_NARROW = "choose a shorter period, or one project"


class _Rank(NamedTuple):
    """The sort key of a row: the highest figure first, rows without one last, then by name.

    The figure is the number that the report is ordered by, such as the CPU time (``ORDERS``).
    """

    lacks_figure: bool
    negated_figure: float
    folded_name: str
    job_id: int


async def compare(
    services: Services, actor: Actor, where: RunFilter, order: str, limit: int
) -> ReportOut:
    """Report on the slots from the filter's first time until just before its last time.

    Raises ForbiddenError, UserError, and LimitError above MAX_JOBS or after MAX_S.
    """
    actor.require("read")
    now_us = services.clock.now_us()
    until_s = services.clock.monotonic() + MAX_S
    end_us = now_us if where.to_us is None else min(where.to_us, now_us)
    start_us = end_us - DEFAULT_US if where.from_us is None else where.from_us
    if not 0 <= start_us < end_us:
        raise UserError("the period must begin in the past, after 1970 and before it ends")
    # The period before has the same length, and ends where this one starts.
    length_us = end_us - start_us
    before_us = max(start_us - length_us, 0)
    in_period = replace(where, from_us=start_us, to_us=end_us - 1)
    in_period_before = replace(where, from_us=before_us, to_us=start_us - 1)
    sums = await _sums(services, actor, in_period, until_s)
    sums_before = await _sums(services, actor, in_period_before, until_s)
    job_ids = sorted({*sums, *sums_before})
    _check_count(len(job_ids))

    history_start_us = now_us - services.history_us
    rows: dict[_Rank, ReportRowOut] = {}
    project_names: dict[int, str] = {}
    for first in range(0, len(job_ids), JOBS_AT_ONCE):
        jobs = await services.store.get_jobs(job_ids[first : first + JOBS_AT_ONCE])
        unnamed = {job.project_id for job in jobs} - project_names.keys()
        for project in (await projects.by_ids(services, unnamed)).values():
            project_names[project.id] = project.name
        for job in jobs:
            period = sums.get(job.id, RunSums())
            before = sums_before.get(job.id, RunSums())
            figure = ORDERS[order](period, before)
            rank = _Rank(
                lacks_figure=figure is None,
                negated_figure=-(figure or 0),
                folded_name=job.name.casefold(),
                job_id=job.id,
            )
            # A period is partial if it starts before the history does, or before the job existed.
            known_since_us = max(history_start_us, job.created_us)
            rows[rank] = ReportRowOut(
                id=job.id,
                name=job.name,
                project_id=job.project_id,
                project=project_names.get(job.project_id, ""),
                period=_figures(period, is_partial=start_us < known_since_us),
                before=_figures(before, is_partial=before_us < known_since_us),
                slower_percent=slower_percent(period, before),
            )
    return ReportOut(
        start=iso(start_us),
        end=iso(end_us),
        before_start=iso(before_us),
        total=len(rows),
        jobs=tuple(rows[rank] for rank in sorted(rows)[:limit]),
    )


async def _sums(
    services: Services, actor: Actor, where: RunFilter, until_s: float
) -> dict[int, RunSums]:
    """Add up the runs by job id. Raises LimitError after the monotonic time ``until_s``."""
    sums: dict[int, RunSums] = {}

    async def read(part: RunFilter) -> int:
        if services.clock.monotonic() > until_s:
            raise LimitError(f"the runs can't be added up within {MAX_S:g} s", hint=_NARROW)
        summed = await services.store.sum_runs(part)
        for job_id, more in summed.items():
            sums[job_id] = more.plus(sums[job_id]) if job_id in sums else more
        _check_count(len(sums))
        return len(summed)

    await ledger.read_in_parts(services, actor, replace(where, without_alerts=True), read)
    return sums


def _check_count(jobs: int) -> None:
    if jobs > MAX_JOBS:
        raise LimitError(f"over {MAX_JOBS:,} jobs have runs in these periods", hint=_NARROW)


def _figures(sums: RunSums, *, is_partial: bool) -> FiguresOut:
    return FiguresOut(
        runs=sums.runs,
        failures=sums.failures,
        duration_ms=sums.mean_ms,
        cpu_ms=sums.cpu_ms or None,
        memory_bytes=sums.memory_bytes or None,
        is_partial=is_partial,
    )
