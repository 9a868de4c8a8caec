"""Reads what only the daily reminder needs, because its problems can be weeks old.

Old failures pile up until a person resolves them, and their runs leave the history.
"""

from collections.abc import Sequence

from everbell.core.health.records import read_record
from everbell.core.pipelines.advice import Remedies
from everbell.domain.alerts.alerts import AlertEvent
from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.domain.work.advice import Selection
from everbell.domain.work.counts import UndoneSlots
from everbell.domain.work.results import does_work
from everbell.executors.notify.report import Remedy, Report, Undone
from everbell.ports.store import DefinitionStore

JOBS_PER_QUERY = 100


async def recurring_first(
    store: DefinitionStore, events: Sequence[AlertEvent], listed: int
) -> list[AlertEvent]:
    """Return events in a reminder's order. Raises StoreError.

    A message names only its first ``listed`` jobs, and failed one-time jobs must not hide a backup
    that fails each night. So other jobs come first. Each group begins with its latest failure.
    """
    newest_first = sorted(events, key=lambda event: event.at_us, reverse=True)
    recurring_ids: set[int] = set()
    for offset in range(0, len(newest_first), JOBS_PER_QUERY):
        page = newest_first[offset : offset + JOBS_PER_QUERY]
        jobs = await store.get_jobs([event.job_id for event in page])
        recurring_ids |= {job.id for job in jobs if not job.definition.is_one_time}
        if len(recurring_ids) >= listed:
            break
    return sorted(newest_first, key=lambda event: event.job_id not in recurring_ids)


async def read_expired_run(store: DefinitionStore, event: AlertEvent) -> Run | None:
    """Return the health record's copy of an event's run; None = it has none. Raises StoreError."""
    record, _ = await read_record(store, event.job_id)
    return next((run for run in record.runs if run.id == event.run), None)


def undone_report(event: AlertEvent, job: Job, project: str) -> Report:
    """Return the report about a job's slots that are still not done."""
    first_us = RunKey.parse(event.run).slot_us
    selection = Selection(job.name, first_us, never_ran=event.on == "missed")
    repair = Remedies(project, selection=selection if does_work(job.definition) else None)
    return Report(
        event,
        definition=None if job.quarantined else job.definition,
        remedy=Remedy(repair),
        undone=Undone(slots=UndoneSlots(failed=event.undone_slots)),
    )
