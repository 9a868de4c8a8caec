"""The message after an outage: when no node ran, what catches up, and what won't run."""

from dataclasses import dataclass
from typing import Any
from zoneinfo import ZoneInfo

from everbell.domain.alerts.alerts import has_event, is_crowded_out, reports
from everbell.domain.alerts.outages import ReportedOutage
from everbell.domain.amounts import count
from everbell.domain.job import Job
from everbell.domain.jobs.actions import AlertOn
from everbell.domain.projects.hints import DEFAULT_PROJECT
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_later
from everbell.domain.runs.states import FINAL
from everbell.domain.times import MINUTE_US, US, iso, local_text, rough_duration
from everbell.domain.work.advice import Selection, can_repeat, retry_command
from everbell.domain.work.each_slot import each_slot_counts
from everbell.executors.notify.commands import IF_EACH_COUNTS, Command
from everbell.executors.notify.message import LISTED, Message, SummaryLine
from everbell.ports.clock import Clock
from everbell.ports.store import RunFilter, Store

PAGE = 1000
POLL_S = 0.5
POLLS_MAX = 240
"""The message waits at most two minutes for the nodes to decide the slots of the outage."""
STILL_POLLS = 10
"""Slots that stay undecided this long wait for a machine, which must not delay other messages."""


@dataclass
class _Effect:
    """What an outage did to the slots of one job. ``first`` is the earliest of them."""

    first: RunKey
    run: Run | None = None
    """The run of that slot; None = it is undecided."""
    caught_up: int = 0
    missed: int = 0

    @property
    def text(self) -> str:
        """The effect in words, to follow the job's name."""
        parts = [f"catches up {count(self.caught_up, 'run')}"] if self.caught_up else []
        if self.missed:
            parts.append(f"{count(self.missed, 'run')} won't run")
        return "; ".join(parts) or "still waits for a machine"

    def event_for(self, alert: Job, outage: ReportedOutage) -> AlertOn | None:
        """Return the event as which an alert reports this; None = it doesn't."""
        if self.missed and has_event(alert, "missed"):
            return "missed"
        is_delayed = bool(self.caught_up) or self.run is None
        is_late = is_delayed and outage.made_late(self.first.slot_us)
        return "late" if is_late and has_event(alert, "late") else None


async def read_outage_message(
    store: Store, clock: Clock, outage: ReportedOutage, project: str, zone: ZoneInfo
) -> Message | None:
    """Return the message; None = no job of the alert was affected. Raises StoreError."""
    undecided = await _wait_for_decisions(store, clock, outage)
    alerts = await store.get_jobs([outage.alert_id])
    if not alerts:
        return None
    [alert] = alerts
    effects = {key.job_id: _Effect(key) for key in undecided if key.slot_us >= outage.first_slot_us}
    effects |= await _read_effects(store, alert.project_id, outage)
    job_ids = sorted(
        job_id for job_id, effect in effects.items() if effect.event_for(alert, outage)
    )
    affected: list[tuple[Job, _Effect]] = []
    for start in range(0, len(job_ids), PAGE):
        jobs = await store.get_jobs(job_ids[start : start + PAGE])
        # A retired job's runs wait for its return, with or without an outage.
        reported = (job for job in jobs if reports(alert, job) and not job.is_retired)
        affected += [(job, effects[job.id]) for job in reported]
    return _message(alert, outage, affected, project, zone) if affected else None


async def _wait_for_decisions(store: Store, clock: Clock, outage: ReportedOutage) -> list[RunKey]:
    """Wait while the nodes decide the slots of an outage, and return those that they leave."""
    undecided: list[RunKey] = []
    still_polls = 0
    for _ in range(POLLS_MAX):
        before = undecided
        due_jobs = await store.due(outage.to_us, PAGE)
        undecided = [RunKey(job.next_slot_us, job.id) for job in due_jobs]
        still_polls = still_polls + 1 if undecided == before else 0
        if not undecided or still_polls == STILL_POLLS:
            break
        await clock.sleep(POLL_S)
    return undecided


async def _read_effects(
    store: Store, project_id: int, outage: ReportedOutage
) -> dict[int, _Effect]:
    """Count the slots that the outage has delayed or dropped, by job id."""
    where = RunFilter(
        project_ids=(project_id,),
        from_us=outage.first_slot_us,
        to_us=outage.to_us,
        future=None,
        oldest_first=True,
    )
    # A node that crashed may have worked for a moment after its last heartbeat.
    stopped_us = outage.from_us + MINUTE_US
    effects: dict[int, _Effect] = {}
    runs = await store.list_runs(where, PAGE)
    while runs:
        for run in runs:
            is_planned = run.trigger in PLANNED or is_later(run.key)
            if not is_planned or (run.started_us or run.finished_us or stopped_us) < stopped_us:
                continue
            if run.state == "missed" or is_crowded_out(run):
                effects.setdefault(run.key.job_id, _Effect(run.key, run)).missed += run.count
            elif run.started_us or run.state not in FINAL:
                effects.setdefault(run.key.job_id, _Effect(run.key, run)).caught_up += 1
        runs = await store.list_runs(where, PAGE, runs[-1].key)
    return effects


def _message(
    alert: Job,
    outage: ReportedOutage,
    affected: list[tuple[Job, _Effect]],
    project: str,
    zone: ZoneInfo,
) -> Message:
    def urgency(item: tuple[Job, _Effect]) -> tuple[bool, bool, int, str]:
        # A missed run matters most if nothing makes up for it, and if its job runs rarely.
        job, effect = item
        return not effect.missed, _is_made_up_for(job, effect), effect.missed, job.name

    affected.sort(key=urgency)
    listed = affected[:LISTED]
    unlisted = len(affected) - len(listed)
    lines = [SummaryLine(job.name, effect.text, bool(effect.missed)) for job, effect in listed]
    facts = [
        ("Project", project or DEFAULT_PROJECT),
        ("From", local_text(outage.from_us, zone)),
        ("To", local_text(outage.to_us, zone)),
        *((line.job, line.text) for line in lines),
    ]
    if unlisted:
        facts.append(("and", f"{unlisted} more"))

    catching_up = sum(bool(effect.caught_up) for _, effect in affected)
    missing = sum(bool(effect.missed) for _, effect in affected)
    totals = [count(catching_up, "job catches up", "jobs catch up")] if catching_up else []
    if missing:
        totals.append(f"{count(missing, 'job')} missed runs")
    if waiting := sum(effect.run is None for _, effect in affected):
        totals.append(count(waiting, "job waits for a machine", "jobs wait for a machine"))
    duration = rough_duration((outage.to_us - outage.from_us) / US)
    return Message(
        title=f"No node ran for {duration}: {', '.join(totals)}",
        facts=facts,
        commands=_commands(outage, affected, project, zone),
        events=[_event(alert, outage, job, effect) for job, effect in listed],
        listed=lines,
        unlisted=unlisted,
        unlisted_levels=frozenset({"failure" if missing else "warning"}),
        outage={"from": iso(outage.from_us), "to": iso(outage.to_us)},
    )


def _is_made_up_for(job: Job, effect: _Effect) -> bool:
    return bool(effect.caught_up) and not each_slot_counts(job.definition)


def _commands(
    outage: ReportedOutage, affected: list[tuple[Job, _Effect]], project: str, zone: ZoneInfo
) -> list[Command]:
    """Return a command for each job. One for all would also run each slot of the frequent jobs."""

    def retry_each(name: str, since_us: int) -> str:
        command = retry_command(
            project, name, since_us=since_us, zone=zone, never_ran=True, earlier=True
        )
        return str(command)

    owing = [(job, effect) for job, effect in affected if effect.missed and can_repeat(job)]
    commands = []
    for job, effect in owing[:LISTED]:
        since_us = effect.first.slot_us
        is_made_up_for = _is_made_up_for(job, effect)
        if not is_made_up_for:
            selection = Selection(job.name, since_us, never_ran=True)
            commands.append(("Retry", str(selection.command(project, zone))))
        # Unless each slot counts, that retry runs only the latest slot.
        if not each_slot_counts(job.definition) and (is_made_up_for or effect.missed > 1):
            commands.append((IF_EACH_COUNTS, retry_each(job.name, since_us)))
    if len(owing) > 1:  # a full chat message loses the commands that repeat for each job
        commands.append(("For any job", retry_each("NAME", outage.from_us)))
    return [*commands, ("More", "everbell status")]


def _event(alert: Job, outage: ReportedOutage, job: Job, effect: _Effect) -> dict[str, Any]:
    """Return a job's part of the outage for programs, with the fields of any other event."""
    run = effect.run
    on = effect.event_for(alert, outage)
    return {
        "event": on,
        "job": job.name,
        "run": effect.first.id,
        "at": iso(outage.to_us),
        "failures": effect.missed if on == "missed" else 0,
        "output": "",
        "machine": "",
        "state": run.state if run else "",
        "code": run.code if run else None,
        "error": run.error if run else "",
    }
