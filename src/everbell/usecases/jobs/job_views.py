"""The public forms of jobs, for every interface."""

from collections.abc import Mapping, Sequence

import msgspec

from everbell import compat
from everbell.core.last_runs import LastRuns, last_runs_of
from everbell.domain.job import Job
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.deleted import KEPT_US
from everbell.domain.jobs.edits import with_first_day_as_start
from everbell.domain.jobs.status import JobStatus, start_us
from everbell.domain.projects.project import Project
from everbell.domain.rights.masking import masked
from everbell.shapes.forms import show
from everbell.shapes.job_forms import JobOut
from everbell.shapes.job_status import JobStatusOut
from everbell.shapes.times import iso
from everbell.usecases.context import Actor, Services
from everbell.usecases.projects.projects import by_ids
from everbell.usecases.rights import control
from everbell.usecases.runs.expired import known_days
from everbell.usecases.urls.job_urls import url_of


async def jobs(
    services: Services,
    actor: Actor,
    stored: Sequence[Job],
    *,
    last: Mapping[int, LastRuns] | None = None,
) -> list[JobOut]:
    """Show jobs, with their projects and latest runs.

    The values of headers and variables are only shown to users who can change the job.
    ``last``: their ``last_runs_of``, if the caller has already read them.
    """
    owners = await by_ids(services, {job.project_id for job in stored})
    if last is None:
        now_us = services.clock.now_us()
        last = await last_runs_of(services.store, stored, now_us)

    # A job without a run that has begun may still have had one before the kept history. If it is
    # that old, report for how many days we know that it hasn't run (`no_run_days`).
    ids_without_run = {job_id for job_id, runs in last.items() if runs.begun is None}
    # With ``on_each``, only the job's copies have runs.
    unknown = [job for job in stored if job.id in ids_without_run and not job.definition.on_each]
    no_run_days = await known_days(services, unknown)

    controlled_ids = await control.controlled(services, actor, stored)
    shown_jobs = []
    for job in stored:
        shown = _job(job, owners.get(job.project_id), last.get(job.id, LastRuns()))
        if job.id in no_run_days:
            shown = msgspec.structs.replace(shown, no_run_days=no_run_days[job.id])
        if job.id in controlled_ids:
            shown_jobs.append(msgspec.structs.replace(shown, **fields_with_id(services, job)))
        else:
            shown_jobs.append(masked_job(shown))
    return shown_jobs


def unstored_job(job: Job, owner: Project) -> JobOut:
    """Show a job to the caller that is creating it, without ``fields_with_id``."""
    return _job(job, owner, LastRuns())


def fields_with_id(services: Services, job: Job) -> dict[str, object]:
    """Return the fields that are only known once a job is stored, for a user who may change it."""
    fields = {
        "id": job.id,
        "ping_url": url_of(services, job, "ping"),
        "start_url": url_of(services, job, "start"),
    }
    return {name: value for name, value in fields.items() if value is not None}


def masked_job(it: JobOut) -> JobOut:
    """Show a job without the values of its headers and variables."""
    check = None if it.check is None else masked(it.check)
    return msgspec.structs.replace(it, action=masked(it.action), check=check)


def _job(job: Job, owner: Project | None, last_runs: LastRuns) -> JobOut:
    last = last_runs.begun
    skipped = last_runs.skipped
    return show(
        JobOut,
        _shown_definition(job),
        job,
        project_uuid=owner.uuid if owner else "",
        project=owner.name if owner else "",
        next_run=iso(job.next_slot_us) if job.enabled else None,
        last_run=iso(start_us(last)) if last else None,
        last_status=last.state if last else None,
        copy_of=job.copy_of or msgspec.UNSET,
        retired_until=iso(job.updated_us + KEPT_US) if job.is_retired else msgspec.UNSET,
        last_skipped=iso(skipped.key.slot_us) if skipped else None,
        **compat.shown_fields(job.definition, iso(job.created_us)),
    )


def job_status(status: JobStatus, job: Job) -> JobStatusOut:
    """Show the status of a job."""
    output = status.output
    if output is not None and output.run.has_expired:
        output = None
    return JobStatusOut(
        state=status.state,
        needs_attention=status.needs_attention,
        cause=status.cause,
        failures=status.failures,
        copy="" if status.job.id == job.id else status.job.name,
        last_at=iso(status.last_us),
        is_held=status.hold is not None,
        next_at=iso(status.next.at_us),
        next_kind=status.next.kind,
        obstacle=status.next.obstacle,
        output_run=output.run.id if output else "",
        output_attempt=output.attempt if output else 0,
        is_output_older=output.is_older if output else False,
    )


def _shown_definition(job: Job) -> Definition:
    """Return a job's definition in a form that gives another job the same dates."""
    if job.definition.first_day is None:
        return job.definition

    return with_first_day_as_start(job.definition)
