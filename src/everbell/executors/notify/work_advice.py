"""Chooses the command with which an alert's message tells the user to repeat failed work.

Suppose that ``export`` fails on Monday and Tuesday, and the alert reports the second failure.
Advice for that run alone would forget Monday. So we widen it to the *incident*: all runs that
failed or were missed since the job last worked. ``--since`` then has Monday's slot::

    everbell failed retry --job export --since 2025-11-17T02:00:00+00:00

A ``Selection`` has the options of this command, and a summary merges those of its jobs into one. A
``Remedies`` adds other commands that a pipeline may need.

For most jobs, only the latest slot counts, because a later run makes up for earlier ones. For
some, *each* slot counts, for example with ``--misfire all``.
"""

from collections.abc import Sequence

from everbell.core.pipelines.advice import Remedies, is_in_pipeline, remedies_after
from everbell.core.work.slots import SlotRules, incident_start_us, origin_of
from everbell.domain.alerts.alerts import OF_HEALTH, AlertEvent
from everbell.domain.job import Job
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_of_slot, slot_in_key
from everbell.domain.runs.states import UNDONE
from everbell.domain.work.advice import Selection, advise, can_repeat, covering
from everbell.domain.work.each_slot import each_slot_counts
from everbell.domain.work.results import never_ran
from everbell.domain.work.slots import is_undone
from everbell.executors.notify.incident_runs import STREAK_MAX, IncidentRuns
from everbell.executors.notify.report import Remedy, Report
from everbell.ports.store import RunFilter, Store


class Adviser:
    """Adds the repair to the reports of one message. Methods raise StoreError."""

    def __init__(self, store: Store, project: str) -> None:
        self._store = store
        self._project = project
        self._slot_rules: SlotRules | None = None  # read on first use

    async def with_repair(self, report: Report, job: Job, incident: IncidentRuns) -> Report:
        """Return a report with the commands that repeat its undone work, if it has any."""
        remedy = await self._remedy(report, job, incident)
        # A command for slots must have a `--since`, or it would also run failures that were
        # accepted long ago. So where the incident's start is unknown, estimate it.
        selection = remedy.repair.selection
        has_no_start = selection is not None and selection.since_us is None
        if has_no_start and await self._is_about_slots(report, remedy, job):
            repair = _with_estimated_start(remedy.repair, report.event, incident)
            remedy = remedy._replace(repair=repair)
        return report._replace(remedy=remedy)

    async def _is_about_slots(self, report: Report, remedy: Remedy, job: Job) -> bool:
        """Return False if the advice is about requests, such as runs with an input.

        Failed requests stay *listed* as failed work however old they are, so they need no start.
        """
        if report.event.on == "recovered":
            return remedy.may_owe_slots
        return report.run is None or await origin_of(self._store, job, report.run) != "listed"

    async def _remedy(self, report: Report, job: Job, incident: IncidentRuns) -> Remedy:
        """Return the remedy for the event's kind, with a ``--since`` only if that is known."""
        event = report.event
        run = report.run
        if not can_repeat(job) or event.is_stall:  # a node may still run a stalled job's slots
            return Remedy()
        if report.expired_run is not None:  # `failed retry` wouldn't find it
            rerun = advise(job, None, "expired", self._project).command
            return Remedy(rerun=rerun, is_parked=bool(job.parked))
        if event.on == "recovered":
            return await self._after_recovery(report, job, incident)
        if event.on == "skipped" and run is not None:
            return Remedy(await remedies_after(self._store, job, run))
        if event.on not in OF_HEALTH:  # such as a late or long run, which needs no repair
            return Remedy()

        if run is not None and is_undone(run):
            remedy = await self._after_problem(job, run, incident)
        else:
            remedy = await self._before_result(job, event)
        return remedy._replace(is_parked=bool(job.parked))

    async def _before_result(self, job: Job, event: AlertEvent) -> Remedy:
        """Advise from the event alone: a message can be queued before its run's end is stored."""
        since_us = None
        if each_slot_counts(job.definition):
            key = RunKey.parse(event.run)
            since_us = await incident_start_us(self._store, job, slot_in_key(key) or key.slot_us)
        selection = Selection(job.name, since_us, never_ran=event.on == "missed")
        return Remedy(Remedies(self._project, selection=selection))

    async def _after_recovery(self, report: Report, job: Job, incident: IncidentRuns) -> Remedy:
        """Return a command if work may be left although the job works again."""
        if self._slot_rules is None:  # all jobs of a message have the same project
            self._slot_rules = await SlotRules.read(self._store, [job])
        # If each slot of `export` counts, so does each of the `upload` that follows it with `then`.
        if self._slot_rules.has_slot_work(job) and self._slot_rules.each_slot_counts(job):
            since_us = incident.first_slot_us or await self._start_of_long_failure(
                job, report.event
            )
            selection = Selection(job.name, since_us, any(map(never_ran, incident.undone)))
            return Remedy(Remedies(self._project, selection=selection), may_owe_slots=True)
        if report.undone.listed.failed:  # this count includes the work of earlier incidents
            return Remedy(Remedies(self._project, selection=Selection(job.name)))
        return Remedy()

    async def _start_of_long_failure(self, job: Job, recovery: AlertEvent) -> int | None:
        """Return when the failures before a recovery began, if they were too many to read."""
        where = RunFilter(
            job_id=job.id,
            states=UNDONE,
            triggers=tuple(sorted(PLANNED)),
            to_us=recovery.at_us,
        )
        is_long = recovery.failures > STREAK_MAX
        latest = await self._store.list_runs(where, 1) if is_long else []
        return await incident_start_us(self._store, job, latest[0].key.slot_us) if latest else None

    async def _after_problem(self, job: Job, run: Run, incident: IncidentRuns) -> Remedy:
        """Return the commands for a run that has failed, or whose slot never ran."""
        # What lets the run's pipeline continue. It is empty if the run holds up no pipeline.
        pipeline = await remedies_after(self._store, job, run)
        if each_slot_counts(job.definition):
            return await self._repeat(job, run, incident, pipeline)

        if never_ran(run) and incident.latest_tried_us > run.key.slot_us:
            # A later slot has made up for the missed ones, unless the owner knows that each has
            # its own work. So the message offers their command only with that condition.
            first_us = min(missed.key.slot_us for missed in (run, *incident.undone))
            return Remedy(pipeline, passed_over=Selection(job.name, first_us))
        if _has_advice(pipeline) and pipeline.selection is None:
            return Remedy(pipeline)  # it needs something other than `failed retry`
        return await self._repeat(job, run, incident, pipeline)

    async def _repeat(
        self, job: Job, run: Run, incident: IncidentRuns, pipeline: Remedies
    ) -> Remedy:
        """Return the repair of a pipeline, together with what repeats the job's own work."""
        # The origin says what kind of work the run did: that of a slot, a request or a manual run.
        # A manual run after failed slots was meant to make up for them, so advise on the latest.
        origin = await origin_of(self._store, job, run)
        slot_runs = [other for other in incident.undone if is_of_slot(other.key)]
        if origin == "manual" and slot_runs:
            run = slot_runs[0]
            origin = await origin_of(self._store, job, run)
        advice = advise(job, run, origin, self._project)
        if advice.selection is None:
            # `failed retry` won't find this work, so the advice is a command such as `job run`.
            return Remedy(pipeline, rerun="" if _has_advice(pipeline) else advice.command)

        # `failed retry` leaves out a slot that runs at most once, so that gets an extra command.
        # Keep the usual command too: it has no end, so it names the slots that fail from now on.
        slot_retry = None
        if advice.slot_retry is not None and not await is_in_pipeline(self._store, job):
            slot_retry = advice.slot_retry

        # Widen the command to the incident. Include the slots that never ran, if the pipeline
        # needs them or each slot counts.
        needs_missed = pipeline.selection is not None and pipeline.selection.never_ran
        lists_missed = each_slot_counts(job.definition) and any(map(never_ran, incident.undone))
        selection = advice.selection._replace(
            since_us=incident.first_slot_us,
            never_ran=advice.selection.never_ran or needs_missed or lists_missed,
        )
        repair = pipeline._replace(project=self._project, selection=selection)
        return Remedy(repair, slot_retry=slot_retry)


def _has_advice(pipeline: Remedies) -> bool:
    """Return whether the repair of a pipeline has a command, or names a job that is in the way."""
    return bool(pipeline.hint)


def _with_estimated_start(repair: Remedies, event: AlertEvent, incident: IncidentRuns) -> Remedies:
    """Return a repair whose ``--since`` is the earliest slot of the incident that we know of.

    If the incident may be older, ``may_miss_older`` makes the message point to the full list.
    """
    assert repair.selection is not None
    starts_us = [_event_slot_us(event), incident.first_slot_us]
    starts_us += [run.key.slot_us for run in incident.undone]
    starts_us += [cause.slot_us for cause in repair.causes]
    selection = repair.selection._replace(
        since_us=min(start_us for start_us in starts_us if start_us is not None),
        may_miss_older=incident.first_slot_us is None and not _begins_incident(event),
    )
    return repair._replace(selection=selection)


def _event_slot_us(event: AlertEvent) -> int:
    """Return the earliest of an event's time, its run's slot, and the slot whose work that does.

    The slots differ after ``job run-instead``. A ``--since`` with this time includes the work.
    """
    if not event.run:
        return event.at_us
    key = RunKey.parse(event.run)
    return min(slot_in_key(key) or key.slot_us, key.slot_us, event.at_us)


def _begins_incident(event: AlertEvent) -> bool:
    """Return whether an event is a first failure or miss, so that no older run belongs to it."""
    return event.on != "recovered" and event.failures <= 1


def _from_event(event: AlertEvent) -> Selection:
    """Return the selection for an event whose incident is unknown."""
    return Selection(
        event.job,
        _event_slot_us(event),
        never_ran=event.on == "missed",
        may_miss_older=not _begins_incident(event),
    )


def summary_selection(reports: Sequence[Report], events: Sequence[AlertEvent]) -> Selection | None:
    """Return one selection for all jobs of a summary; None = there is nothing to retry.

    Only the first few ``events`` have ``reports``. For the others, we know just the event.
    """
    selections = []
    covered_job_ids = set()
    for report in reports:
        if selection := report.remedy.repair.selection:
            # The merged command needs a `--since`, which a retry of old requests doesn't have.
            is_unlimited = report.remedy.retries_old_requests
            selections.append(_from_event(report.event) if is_unlimited else selection)
            covered_job_ids.add(report.event.job_id)
    has_command = bool(selections)

    for event in events[len(reports) :]:
        if event.on not in OF_HEALTH or event.is_stall:
            continue
        # Most recoveries leave nothing undone, and the alert about the failure had the command. So
        # they only widen a command that the reports have brought about anyway.
        if event.on == "recovered" and not has_command:
            continue
        # A job's second failure or its recovery belongs to an incident that began earlier. If an
        # earlier event has covered that job, this one adds nothing but a doubt about the start.
        if _begins_incident(event) or event.job_id not in covered_job_ids:
            selections.append(_from_event(event))
        covered_job_ids.add(event.job_id)
    return covering(None, selections)
