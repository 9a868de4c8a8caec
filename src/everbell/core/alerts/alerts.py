"""Finds the alerts in the store, and prepares the runs that send their messages.

An alert is a job that sends messages about the events of other jobs, such as a failure. Each
message is a run of the alert. The engine and the periodic checks report an event in three steps:
``read_alerts``, ``messages`` for each alert that wants the event, and ``enqueue``.

An alert groups events into periods, which ``periods`` chooses. A period has at most two messages:
its first event, sent at once, and a summary of the other events at its end. A quiet period has only
the summary. When the summary is sent, ``periods.close_period`` fixes which events are in it.

The last section decides whether a run that starts late is worth an event.

Nodes agree through ``store.remember``, where the first write of a key wins: it returns None if it
has stored the value, and else the value that is already there. A *scope* names a group of keys.

All functions raise StoreError.
"""

import contextlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from everbell.core.alerts.outages import read_outages
from everbell.core.alerts.periods import choose_periods, counted_names, is_closed, note_urgent
from everbell.core.batching import batching
from everbell.core.health.health import RESULTS, Examiner
from everbell.core.lookup import all_jobs
from everbell.domain.alerts.alerts import (
    MARGIN_US,
    PROBLEMS,
    AlertEvent,
    Period,
    action_of,
    encode_event,
    has_event,
    is_alert,
    is_late,
    message_run,
    name_of,
    reported_scope,
    scope_of,
    summary_due_us,
)
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.jobs.actions import AlertOn
from everbell.domain.remembered import topic
from everbell.domain.run import PLANNED, NewRun, Run, RunKey
from everbell.domain.runs.keys import FIRST_MESSAGE, SUMMARY, is_later
from everbell.domain.runs.states import UNFINISHED
from everbell.domain.times import US
from everbell.ports.bulk import BulkStore, Remembered
from everbell.ports.clock import Clock
from everbell.ports.health import PendingReport
from everbell.ports.store import DefinitionStore, JobFilter, RunFilter, RunStore, Store


async def read_alerts(
    store: DefinitionStore, project_ids: tuple[int, ...] | None, on: AlertOn | None = None
) -> list[Job]:
    """Return the enabled alerts of projects (None = all), or only those that report ``on``."""
    where = JobFilter(project_ids=project_ids, notifies=True, enabled=True, parked=False)
    alerts = [job async for job in all_jobs(store, where) if is_alert(job)]
    return alerts if on is None else [alert for alert in alerts if has_event(alert, on)]


# --- messages ------------------------------------------------------------------------------------


class Notice(NamedTuple):
    """An event for an alert. ``reason`` becomes that of the runs which send the messages."""

    alert: Job
    event: AlertEvent
    reason: str


async def messages(
    store: Store, clock: Clock, alert: Job, event: AlertEvent, reason: str
) -> tuple[NewRun, ...]:
    """Store an event, and return the runs that report the events of its period.

    All events of a period return the same runs, and the store queues each run only once. So a
    thousand failures cause two messages: the first event, and the others.
    """
    [runs] = await messages_of_group(store, clock, [Notice(alert, event, reason)])
    return runs


async def messages_of_group(
    store: Store, clock: Clock, notices: Sequence[Notice]
) -> list[tuple[NewRun, ...]]:
    """Return the ``messages`` of each notice, with the queries of one. All have the same alert."""
    # Two events of one job write the same key in one call, which this wrapper accepts.
    store = batching(store)
    alert = notices[0].alert
    events = {name_of(notice.event): notice.event for notice in notices}
    urgent_names = await note_urgent(store, alert, list(events.values()), clock.now_us())

    periods: dict[str, Period] = {}
    # Usually one pass. If a period's summary was closed just before one of our events was stored,
    # the summary lacks that event, so the next pass puts it into another period.
    while unplaced := [name for name in events if name not in periods]:
        chosen = await choose_periods(store, clock, alert, unplaced, urgent_names)
        for period, names in chosen.items():
            of_period = [events[name] for name in names]
            events |= await _store_events(store, alert, period, of_period, clock.now_us())
            confirmed = await _confirm_in_summary(store, clock, alert, period, names)
            periods |= dict.fromkeys(confirmed, period)

    # With these rows, a problem is reported again if its message doesn't arrive.
    now_us = clock.now_us()
    reports = [
        PendingReport(
            alert_id=alert.id,
            job_id=event.job_id,
            event=event.on,
            message_slot_us=periods[name].start_us,
            alert_version=alert.version,
            queued_us=now_us,
        )
        for name, event in events.items()
        if event.on in PROBLEMS
    ]
    if reports:
        await store.add_report(*reports)

    timezone = alert.definition.timezone
    due_us = {
        period: summary_due_us(action_of(alert), timezone, period)
        for period in set(periods.values())
    }
    runs = []
    for notice in notices:
        name = name_of(notice.event)
        period = periods[name]
        runs.append(_runs_of(notice, period, events[name].at_us, due_us[period]))
    return runs


async def enqueue(store: RunStore, clock: Clock, runs: Iterable[NewRun]) -> None:
    """Queue each message once, except those of alerts that were deleted meanwhile."""
    by_key = {run.key: run for run in runs}
    for run in by_key.values():
        with contextlib.suppress(NotFoundError):
            await store.enqueue(run, clock.now_us())


async def _store_events(
    store: BulkStore, alert: Job, period: Period, events: Sequence[AlertEvent], now_us: int
) -> dict[str, AlertEvent]:
    """Store events in a period, and return them by name, with their times corrected.

    An event gets a time after that of the first event that the period has stored for its job.

    Every version of Everbell assumes that the earliest event of a run is the one that was sent at
    once, and leaves it out of the summary (``first_of``). But events can arrive out of order.

    For example, a run's event ``late`` has the time 10:00:05, and is sent at once. Then its event
    ``failure`` arrives with the time 10:00:04. The summary would take the failure for the event
    that was sent, and leave it out. So the failure gets the time 10:00:05.000001.
    """
    first_scope = topic("first", alert.id, period.start_us)
    firsts_us = await store.remember_many(
        [
            Remembered(first_scope, str(event.job_id), str(event.at_us).encode(), now_us)
            for event in events
        ]
    )
    ordered = {}
    for event, first_us in zip(events, firsts_us, strict=True):
        at_us = event.at_us if first_us is None else max(event.at_us, int(first_us) + 1)
        ordered[name_of(event)] = replace(event, at_us=at_us)
    scope = scope_of(RunKey(period.start_us, alert.id))
    await store.remember_many(
        [Remembered(scope, name, encode_event(event), now_us) for name, event in ordered.items()]
    )
    return ordered


async def _confirm_in_summary(
    store: DefinitionStore, clock: Clock, alert: Job, period: Period, names: list[str]
) -> list[str]:
    """Return those of the events that were just stored which came in time for the summary.

    If the period is closed, or about to be, this checks which events are in the summary.
    """
    scope = scope_of(RunKey(period.start_us, alert.id))
    # The summary is due ``MARGIN_US`` after the period's end at the earliest. Only half of that
    # counts as safely in time, because the clock of the node that sends it may be ahead.
    is_in_time = clock.now_us() < period.end_us + MARGIN_US // 2
    if not is_in_time:
        # Finding out which events count closes the period. Wait until the summary is due, so that
        # we don't close it early for the events that other nodes are still storing.
        until_due_us = max(period.end_us + MARGIN_US - clock.now_us(), 0)
        await clock.sleep(until_due_us / US)
    elif not await is_closed(store, scope):
        return names
    counted = await counted_names(store, scope, clock.now_us())
    return [name for name in names if name in counted]


def _runs_of(notice: Notice, period: Period, event_us: int, summary_us: int) -> tuple[NewRun, ...]:
    """Return the runs that send the messages of a period, at these times."""
    alert, event, reason = notice

    def message(trigger_id: str, due_us: int) -> NewRun:
        key = RunKey(period.start_us, alert.id, trigger_id)
        return message_run(alert, key, due_us, reason, parent=event.run)

    summary = message(SUMMARY, summary_us)
    if period.is_quiet:
        return (summary,)
    return (message(FIRST_MESSAGE, event_us), summary)


# --- late runs -----------------------------------------------------------------------------------


async def is_first_late(store: Store, alert: Job, job: Job, run: Run, now_us: int) -> bool:
    """Return whether an alert should report a run as late.

    A job that stays late is reported once, like a job that keeps failing. A delay that a hold or a
    drain has caused is not reported, and an outage has its own message.
    """
    if not is_late(run, job, now_us):  # the usual answer, which needs no query
        return False
    if await store.recall([reported_scope(alert, "late", run)]):
        return False
    outages = await read_outages(store, [alert.id])
    slot_us = run.key.slot_us
    if any(outage.covers(slot_us, now_us) and outage.made_late(slot_us) for outage in outages):
        return False
    examiner = Examiner(store, now_us)

    async def is_late_without_pause(candidate: Run) -> bool:
        return is_late(candidate, job, now_us, await examiner.pauses.late_since_us(job, candidate))

    if not await is_late_without_pause(run):
        return False
    previous = await _previous_run(store, run)
    if previous is not None and await is_late_without_pause(previous):
        return False
    return not await examiner.pauses.is_drained(job)


async def runs_before(store: RunStore, run: Run, count: int) -> list[Run]:
    """Return the planned runs of the same job before a run, the latest first."""
    where = RunFilter(job_id=run.key.job_id, triggers=tuple(PLANNED), to_us=run.key.slot_us - 1)
    return await store.list_runs(where, count)


async def _previous_run(store: RunStore, run: Run) -> Run | None:
    """Return the run whose delay would be part of the same problem as that of ``run``.

    For a planned run, that is the previous planned run. For a run that a person has requested for a
    later time, it is an earlier such run which hadn't ended by that time.
    """
    if not is_later(run.key):
        planned = await runs_before(store, run, 1)
        return planned[0] if planned else None
    # ``future=None`` also includes the runs whose requested time hasn't come yet.
    where = RunFilter(job_id=run.key.job_id, triggers=("manual",), future=None)
    for other in await store.list_runs(where, RESULTS, run.key):
        if not is_later(other.key):
            continue
        has_ended_after = other.started_us and (other.finished_us or 0) > run.key.slot_us
        if other.state in UNFINISHED or has_ended_after:
            return other
    return None
