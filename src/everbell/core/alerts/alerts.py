"""Alerts in the store: finds them, and prepares the runs that send their messages.

An alert is a job that sends messages about the events of other jobs. It groups events into periods.
A period has at most two messages: one for its first event, sent at once, and a summary of the other
events at its end. A quiet period has only the summary. The runs that send the two messages have the
trigger ids ``FIRST`` and ``REST`` (the rest of the events).

Nodes agree through ``store.remember``, where the first write of a key wins. It returns None if it
has stored the value. Otherwise it returns the value that was stored earlier, and keeps that one.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable

from msgspec import msgpack
from msgspec.structs import replace

from everbell.core.health.health import RESULTS, Examiner
from everbell.core.lookup import all_jobs
from everbell.domain.alerts.alerts import (
    FIRST,
    HOUR_US,
    MARGIN_US,
    PROBLEMS,
    REST,
    TURNS,
    URGENT_US,
    AlertEvent,
    Period,
    decode_event,
    encode_event,
    has_event,
    is_alert,
    is_late,
    name_of,
    period_us,
    quiet_at,
    reported_scope,
    scope_of,
    summary_due_us,
    urgent_per_hour,
)
from everbell.domain.errors import NotFoundError
from everbell.domain.job import US, AlertOn, Job, NotifyAction
from everbell.domain.remembered import Topic, topic
from everbell.domain.run import PLANNED, UNFINISHED, NewRun, Run, RunKey
from everbell.domain.runs.keys import is_later
from everbell.ports.clock import Clock
from everbell.ports.health import PendingReport
from everbell.ports.store import DefinitionStore, JobFilter, RunFilter, Store


async def read_alerts(
    store: DefinitionStore, project_ids: tuple[int, ...] | None, on: AlertOn | None = None
) -> list[Job]:
    """Return the enabled alerts of projects (None = all), or only those that report ``on``."""
    where = JobFilter(project_ids=project_ids, notifies=True, enabled=True, parked=False)
    alerts = [job async for job in all_jobs(store, where) if is_alert(job)]
    return alerts if on is None else [alert for alert in alerts if has_event(alert, on)]


async def is_first_late(store: Store, alert: Job, job: Job, run: Run, now_us: int) -> bool:
    """Return whether an alert should report a run as late.

    A job that stays late is reported once, like a job that keeps failing. A delay that a hold or a
    drain has caused is not reported.
    """
    if not is_late(run, job, now_us) or await store.recall([reported_scope(alert, "late", run)]):
        return False
    examiner = Examiner(store, now_us)
    if not is_late(run, job, now_us, await examiner.late_since_us(job, run)):
        return False
    for previous in await _previous_turn(store, run):
        if is_late(previous, job, now_us, await examiner.late_since_us(job, previous)):
            return False
    return not await examiner.is_drained(job)


async def _previous_turn(store: Store, run: Run) -> list[Run]:
    """Return the run that had its turn before ``run``, as a list of at most one.

    For a run that was requested for a time, that is an earlier such run which is unfinished, or
    which ended after that time. For other runs, it is the previous planned run.
    """
    if not is_later(run.key):
        return await runs_before(store, run, 1)
    where = RunFilter(job_id=run.key.job_id, triggers=("manual",), future=None)
    # ``RESULTS`` limits how many earlier manual runs are read.
    return [
        other
        for other in await store.list_runs(where, RESULTS, run.key)
        if is_later(other.key)
        and (
            other.state in UNFINISHED
            or (other.started_us and (other.finished_us or 0) > run.key.slot_us)
        )
    ][:1]


async def runs_before(store: Store, run: Run, count: int) -> list[Run]:
    """Return the planned runs of the same job before a run, the latest first."""
    where = RunFilter(job_id=run.key.job_id, triggers=tuple(PLANNED), to_us=run.key.slot_us - 1)
    return await store.list_runs(where, count)


async def messages(
    store: Store, clock: Clock, alert: Job, event: AlertEvent, reason: str
) -> tuple[NewRun, ...]:
    """Store an event, and return the runs that report the events of its period.

    All events of a period return the same runs, and the store queues each run only once. So a
    thousand failures cause two messages: the first event, and the others. The first failure of a
    job doesn't wait for the end of a long period: it gets a short one.
    """
    definition = alert.definition
    assert isinstance(definition.action, NotifyAction)
    is_urgent = await _is_urgent(store, alert, definition.action, event, clock.now_us())
    # Usually one pass. It repeats with the next period if the summary was closed without the event.
    while True:
        period = await _period(store, alert, definition.action, clock.now_us())
        if not period.is_quiet and urgent_per_hour(definition.action):
            scope = topic("first", alert.id, period.start_us)
            name = name_of(event).encode()
            is_first = await store.remember(scope, "", name, clock.now_us()) in {None, name}
            if is_urgent and not is_first and period.end_us > clock.now_us() + 2 * URGENT_US:
                max_per_hour = urgent_per_hour(definition.action)
                period = await _urgent_period(store, alert, max_per_hour, clock.now_us()) or period
        scope = scope_of(RunKey(period.start_us, alert.id))
        event = await _in_order(store, alert, period, event, clock.now_us())
        await store.remember(scope, name_of(event), encode_event(event), clock.now_us())
        # The summary is due ``MARGIN_US`` after the period's end at the earliest. Only half of that
        # counts as safely in time, because the clock of the node that sends it may be ahead.
        if clock.now_us() < period.end_us + MARGIN_US // 2:
            break
        # The period ended meanwhile. If its summary is without this event, the next one reports it.
        await clock.sleep(max(period.end_us + MARGIN_US - clock.now_us(), 0) / US)
        if name_of(event) in map(name_of, await close_period(store, scope, clock.now_us())):
            break
    if event.on in PROBLEMS:
        await store.add_report(
            PendingReport(
                alert_id=alert.id,
                job_id=event.job_id,
                event=event.on,
                message_slot_us=period.start_us,
                alert_version=alert.version,
                queued_us=clock.now_us(),
            )
        )
    runs = [(REST, summary_due_us(definition.action, definition.timezone, period))]
    if not period.is_quiet:
        runs.insert(0, (FIRST, event.at_us))
    return tuple(
        NewRun(
            key=RunKey(period.start_us, alert.id, part),
            project_id=alert.project_id,
            version=alert.version,
            trigger="chain",
            due_us=due_us,
            reason=reason,
            parent=event.run,
        )
        for part, due_us in runs
    )


async def _in_order(
    store: DefinitionStore, alert: Job, period: Period, event: AlertEvent, now_us: int
) -> AlertEvent:
    """Return the event with a time after that of its job's first event in the period.

    The first event may have been sent already. Every version of Everbell assumes that the earliest
    event of a run is the one that was sent at once (``first_of``).
    """
    scope = topic("first", alert.id, period.start_us)
    encoded_us = str(event.at_us).encode()
    first_us = await store.remember(scope, str(event.job_id), encoded_us, now_us)
    return event if first_us is None else replace(event, at_us=max(event.at_us, int(first_us) + 1))


async def close_period(store: DefinitionStore, scope: Topic, now_us: int) -> list[AlertEvent]:
    """Return the events of a period that has ended. The first call decides which ones count."""
    names = msgpack.encode([name for _, name, _ in await store.recall([scope])])
    earlier_names = await store.remember(topic("closed", scope), "", names, now_us)
    counted = set(msgpack.decode(earlier_names or names))
    return [
        decode_event(encoded) for _, name, encoded in await store.recall([scope]) if name in counted
    ]


async def _period(store: DefinitionStore, alert: Job, action: NotifyAction, now_us: int) -> Period:
    """Return the period that an event at ``now_us`` belongs to.

    During the alert's quiet hours, these are the period. Otherwise, a period begins with the first
    event after the end of the previous period. Time is divided into parts as long as a period, and
    only one period can begin in each part. So all nodes find the same period.
    """
    if quiet := quiet_at(action.quiet, alert.definition.timezone, now_us):
        return quiet
    length_us = period_us(action)
    scope = topic("periods", alert.id)
    stored_starts = await store.recall([scope], now_us - 2 * length_us)
    start_us = await _start(store, scope, stored_starts, length_us, now_us)
    return Period(start_us, start_us + length_us, is_quiet=False)


async def _start(
    store: DefinitionStore,
    scope: Topic,
    found: Iterable[tuple[str, str, bytes]],
    length_us: int,
    now_us: int,
) -> int:
    """Return the start of the running period, among those ``found``, or begin a new one."""
    part = now_us // length_us
    start_us = {name: int(value) for _, name, value in found}.get(str(part - 1), 0)
    if start_us + length_us <= now_us:
        first = await store.remember(scope, str(part), str(now_us).encode(), now_us)
        start_us = int(first or now_us)
    return start_us


async def _is_urgent(
    store: DefinitionStore, alert: Job, action: NotifyAction, event: AlertEvent, now_us: int
) -> bool:
    """Remember an event; return whether it is a failure of a job that has worked for an hour.

    A part of the alert's ``per_hour`` messages is reserved for such failures (``urgent_per_hour``).
    The hour keeps a job that fails and recovers again and again from using up that part.

    Only the events in ``TURNS`` count: ``failure``, ``parked`` and ``recovered``.
    """
    if not urgent_per_hour(action) or event.on not in TURNS:
        return False
    scope = topic("events", alert.id, event.job_id)
    name = name_of(event)
    await store.remember(scope, name, b"", now_us)
    if event.on == "recovered":
        return False
    return all(other == name for _, other, _ in await store.recall([scope], now_us - HOUR_US))


async def _urgent_period(
    store: DefinitionStore, alert: Job, most: int, now_us: int
) -> Period | None:
    """Return a short period that has only a summary.

    Return None if ``most`` such periods began in the last hour, and all of them have ended.
    """
    scope = topic("urgent periods", alert.id)
    stored_starts = await store.recall([scope], now_us - HOUR_US)
    if (
        len(stored_starts) >= most
        and max(int(value) for _, _, value in stored_starts) + URGENT_US <= now_us
    ):
        return None
    # One microsecond later, because the start names a period, and a long one may begin now too.
    start_us = await _start(store, scope, stored_starts, URGENT_US, now_us) + 1
    return Period(start_us, start_us + URGENT_US, is_quiet=True)


async def enqueue(store: Store, clock: Clock, found: Iterable[NewRun]) -> None:
    """Queue messages, except those of alerts that were deleted meanwhile. Raises StoreError."""
    for run in {run.key: run for run in found}.values():
        with contextlib.suppress(NotFoundError):
            await store.enqueue(run, clock.now_us())
