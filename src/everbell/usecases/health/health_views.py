"""The public forms of long runs and stalled jobs, for every interface."""

from collections.abc import Sequence

from everbell.core.health.failures import last_lines
from everbell.domain.health.facts import Problem
from everbell.domain.health.long_run import LongRun
from everbell.domain.projects.project import Project
from everbell.shapes.records import (
    LongRunOut,
    StallOut,
)
from everbell.shapes.times import iso
from everbell.usecases.context import Services
from everbell.usecases.projects.projects import by_ids


def _project_name(projects: dict[int, Project], project_id: int) -> str:
    return projects[project_id].name if project_id in projects else ""


async def long_runs(services: Services, found: Sequence[LongRun]) -> tuple[LongRunOut, ...]:
    """Show runs that take much longer than usual."""
    projects = await by_ids(services, {long_run.run.project_id for long_run in found})
    return tuple(
        LongRunOut(
            run=long_run.run.id,
            job=long_run.job_name,
            project=_project_name(projects, long_run.run.project_id),
            node=long_run.run.node,
            started_at=iso(long_run.run.started_us) or "",
            running_s=round(long_run.running_s, 1),
            usual_s=None if long_run.usual_s is None else round(long_run.usual_s, 1),
            blocked=long_run.blocked,
        )
        for long_run in found
        if long_run.job_name
    )


async def stalls(services: Services, found: Sequence[Problem]) -> tuple[StallOut, ...]:
    """Show why jobs need attention."""
    projects = await by_ids(services, {problem.job.project_id for problem in found})
    lines = await last_lines(services.store, [problem.run for problem in found])
    return tuple(
        StallOut(
            job_id=problem.job.id,
            job=problem.job.name,
            project=_project_name(projects, problem.job.project_id),
            timezone=problem.job.definition.timezone,
            since=iso(problem.since_us) or "",
            cause=problem.cause,
            hint=problem.hint,
            code=problem.code,
            last_line=line,
        )
        for problem, line in zip(found, lines, strict=True)
    )
