"""The public forms of runs, for every interface."""

from collections.abc import Sequence

import msgspec

from everbell.core.lookup import jobs_by_id
from everbell.domain.job import Job
from everbell.domain.jobs.status_words import AWAITING_PING
from everbell.domain.ledger.marks import planned_us
from everbell.domain.ledger.why import DETAILS_EXPIRED, reason_text
from everbell.domain.pipelines.needs import Need
from everbell.domain.run import Attempt, Run
from everbell.domain.run_input import NO_INPUT, RunInput
from everbell.domain.runs.run_rules import awaits_ping
from everbell.domain.runs.waiting import Delay
from everbell.shapes.forms import show
from everbell.shapes.ledger import (
    SkippedOut,
)
from everbell.shapes.records import (
    AttemptOut,
    DownstreamOut,
    DownstreamRunOut,
    NeedOut,
    RunInputOut,
    RunOut,
)
from everbell.shapes.times import iso
from everbell.usecases.context import Services
from everbell.usecases.runs.skipping import Skipped


async def runs(services: Services, stored: Sequence[Run]) -> list[RunOut]:
    """Show runs with the names of their jobs."""
    owners = await jobs_by_id(services.store, (row.key.job_id for row in stored))
    return [run(row, owners.get(row.key.job_id)) for row in stored]


def run(row: Run, job: Job | None, attempts: Sequence[Attempt] | None = None) -> RunOut:
    """Show a run, with its earlier attempts if they are given."""
    shown_attempts: tuple[AttemptOut, ...] | msgspec.UnsetType = msgspec.UNSET
    if attempts is not None:
        shown_attempts = tuple(show(AttemptOut, attempt) for attempt in attempts)
    is_awaiting_ping = job is not None and awaits_ping(row, job.definition)
    return show(
        RunOut,
        row,
        id=row.id,
        job_id=row.key.job_id,
        job_uuid=job.uuid if job else "",
        job=job.name if job else "",
        timezone=job.definition.timezone if job else "UTC",
        slot=iso(row.key.slot_us),
        duration_ms=_milliseconds(row.started_us, row.finished_us),
        lateness_ms=_milliseconds(planned_us(row), row.started_us),
        parent=row.parent or None,
        reason=row.reason_parts.text,
        why=AWAITING_PING if is_awaiting_ping else reason_text(row),
        why_code=str(Delay.PING) if is_awaiting_ping else msgspec.UNSET,
        attempts=shown_attempts,
        expired=row.has_expired or msgspec.UNSET,
        key=msgspec.UNSET,  # the application's key, which isn't the stored run's field `key`
    )


def need(it: Need) -> NeedOut:
    """Show a job that a run needs."""
    slot = None if it.slot_us is None else iso(it.slot_us)
    if it.run is not None and it.run.has_expired:
        return NeedOut(job=it.job, slot=slot, run=None, state=it.state, why=DETAILS_EXPIRED)
    run_id = None if it.run is None else it.run.id
    return NeedOut(job=it.job, slot=slot, run=run_id, state=it.state, why=it.detail)


async def downstream(services: Services, stored: Sequence[Run], *, more: bool) -> DownstreamOut:
    """Show runs that wait for another one, or gave up."""
    shown = await runs(services, stored)
    brief = msgspec.convert(shown, tuple[DownstreamRunOut, ...], from_attributes=True)
    return DownstreamOut(runs=brief, more=more)


def _milliseconds(start_us: int | None, end_us: int | None) -> float | None:
    return None if start_us is None or end_us is None else (end_us - start_us) / 1000


def run_input(it: RunInput) -> RunInputOut | None:
    """Show the parameters of a run, without the values of variables."""
    return None if it == NO_INPUT else show(RunInputOut, it, env=tuple(it.env))


def skipped(it: Skipped) -> SkippedOut:
    """Show a skipped slot."""
    instead = None if it.run is None else run(it.run, it.job)
    return SkippedOut(skipped=run(it.row, it.job), instead=instead)
