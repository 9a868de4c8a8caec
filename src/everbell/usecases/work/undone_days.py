"""Finds the scheduled work that the daily reminder lists although its job is healthy again.

Monday's export has failed, and Tuesday's has succeeded. If each run covers its own day, or another
job still needs Monday's, that day stays undone until a person retries, marks or dismisses it.

This search runs once a day, and has the bounds of ``usecases.work.search.counts``.
"""

from collections.abc import Sequence

from everbell.core.lookup import find_job
from everbell.core.pipelines.advice import blocked_by
from everbell.domain.alerts.alerts import AlertEvent, has_event, reports
from everbell.domain.health.finished_work import run_end_us
from everbell.domain.job import Job
from everbell.domain.jobs.actions import AlertOn
from everbell.domain.jobs.definition import needed_names
from everbell.domain.run import RunKey
from everbell.domain.runs.states import NOT_RUN
from everbell.domain.times import DAY_US
from everbell.domain.work.slots import UndoneSlot, is_undone
from everbell.ports.store import Store
from everbell.usecases.context import Services
from everbell.usecases.work.search.counts import visit_undone_slots
from everbell.usecases.work.search.states import without_dismissed

NEEDING_JOBS_MAX = 1000
"""How many jobs with ``needs`` are read in each project."""


async def undone_events(services: Services, alerts: Sequence[Job]) -> dict[int, list[AlertEvent]]:
    """Return an event for each job with undone slots, by the alert's id. Raises StoreError."""
    now_us = services.clock.now_us()
    events: dict[int, dict[int, AlertEvent]] = {alert.id: {} for alert in alerts}

    def add(slots: Sequence[UndoneSlot]) -> None:
        # Last night's failure is still news, so it isn't repeated this morning.
        old = [slot for slot in slots if run_end_us(slot.run) <= now_us - DAY_US]
        for slot in old:
            if slot.job.enabled and not slot.is_under_way:
                for alert in alerts:
                    _add_slot(events[alert.id], alert, slot)

    def add_own(slots: Sequence[UndoneSlot]) -> None:
        # A slot that a hold or another run has skipped may be intended.
        add([slot for slot in slots if slot.run.state != "skipped"])

    project_ids = tuple(sorted({alert.project_id for alert in alerts}))
    await visit_undone_slots(services, project_ids, add_own)
    with_own_slots = {job_id for by_job in events.values() for job_id in by_job}
    for project_id in project_ids:
        add(await _needed_slots(services.store, project_id, with_own_slots))
    return {alert_id: list(by_job.values()) for alert_id, by_job in events.items()}


def _add_slot(events: dict[int, AlertEvent], alert: Job, slot: UndoneSlot) -> None:
    """Count a slot in its job's event, which names the first one. Slots come oldest first."""
    job = slot.job
    on: AlertOn = "missed" if slot.run.state in NOT_RUN else "failure"
    if not reports(alert, job) or not has_event(alert, on):
        return
    earlier = events.get(job.id)
    events[job.id] = AlertEvent(
        on="missed" if earlier is not None and earlier.on == "missed" else on,
        run=slot.key.id if earlier is None else earlier.run,
        job_id=job.id,
        job=job.name,
        at_us=run_end_us(slot.run) if earlier is None else earlier.at_us,
        failures=-1 if earlier is None else earlier.failures - 1,
    )


async def _needed_slots(store: Store, project_id: int, known_ids: set[int]) -> list[UndoneSlot]:
    """Return the undone slots that other jobs wait for, except those of the known jobs."""
    needing = await store.needing_jobs(project_id, None, NEEDING_JOBS_MAX)
    names = {name for job in needing for name in needed_names(job.definition)}
    slots: dict[RunKey, UndoneSlot] = {}
    for name in sorted(names):
        job = await find_job(store, project_id, name)
        if job is None or job.id in known_ids:
            continue
        for blocked in await blocked_by(store, job):
            run = blocked.need.run
            slot_us = blocked.need.slot_us
            if slot_us is not None and run is not None and is_undone(run) and not run.has_expired:
                key = RunKey(slot_us, job.id)
                slots[key] = UndoneSlot(job=job, key=key, run=run)
    return await without_dismissed(store, [slots[key] for key in sorted(slots)])
