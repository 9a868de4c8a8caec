"""Chooses the period of an alert that an event belongs to, for ``core.alerts.alerts``.

An alert may send only ``per_hour`` messages, so it groups events into periods. There are three
kinds of period:

- A normal period begins with the first event after the previous one has ended. That event is sent
  at once, and a summary of the other events follows at the end.
- The alert's quiet hours are one period, which has only the summary.
- An urgent period lasts ``URGENT_US`` and has only the summary. It runs beside a normal period, so
  that the first failure of a job doesn't wait for the end of that.

The start of a period names it and its messages, and an edit of the alert can lead to a start that
was used before. So a period only takes an event while its summary is unfinished, and is due at the
time that follows from the alert's current settings. For example, if quiet hours now end at 06:00,
a summary that is queued for 07:00 takes no more events. A new period then begins, with the next
microsecond as its start.

All nodes must choose the same period. They agree through ``store.remember``, where the first write
of a key wins: it returns None if it has stored the value, and else the value that is already there.

All functions raise StoreError.
"""

from collections.abc import Sequence

from msgspec import msgpack

from everbell.domain.alerts.alerts import (
    STATE_CHANGES,
    URGENT_US,
    AlertEvent,
    Period,
    action_of,
    decode_event,
    name_of,
    period_us,
    quiet_at,
    scope_of,
    summary_due_us,
    urgent_per_hour,
)
from everbell.domain.errors import NotFoundError
from everbell.domain.job import Job
from everbell.domain.remembered import Topic, topic
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import SUMMARY
from everbell.domain.runs.states import FINAL
from everbell.domain.times import HOUR_US
from everbell.ports.bulk import BulkStore, Recall, Remembered
from everbell.ports.clock import Clock
from everbell.ports.store import DefinitionStore, Store


async def note_urgent(
    store: BulkStore, alert: Job, events: Sequence[AlertEvent], now_us: int
) -> set[str]:
    """Remember events, and return the names of the urgent ones.

    A failure is urgent if its job has had no other event in the last hour.
    A part of the alert's ``per_hour`` messages is reserved for such failures (``urgent_per_hour``).
    The hour keeps a job that fails and recovers again and again from using up that part.

    Only the events in ``STATE_CHANGES`` count: ``failure``, ``parked`` and ``recovered``.
    """
    changes = [event for event in events if event.on in STATE_CHANGES]
    if not changes or not urgent_per_hour(action_of(alert)):
        return set()
    scopes = {event.job_id: topic("events", alert.id, event.job_id) for event in changes}
    await store.remember_many(
        [Remembered(scopes[event.job_id], name_of(event), b"", now_us) for event in changes]
    )
    failures = [event for event in changes if event.on != "recovered"]
    if not failures:
        return set()
    last_hours = await store.recall_many(
        [Recall(scopes[event.job_id], None, now_us - HOUR_US) for event in failures]
    )
    return {
        name_of(event)
        for event, last_hour in zip(failures, last_hours, strict=True)
        if all(entry.key == name_of(event) for entry in last_hour)
    }


async def choose_periods(
    store: Store, clock: Clock, alert: Job, names: Sequence[str], urgent_names: set[str]
) -> dict[Period, list[str]]:
    """Assign the names of events that happen now to periods, and begin those that are new."""
    action = action_of(alert)
    quiet_hours = quiet_at(action.quiet, alert.definition.timezone, clock.now_us())
    if quiet_hours is not None:
        return {await _first_open(store, alert, quiet_hours): list(names)}
    period = await _normal_period(store, alert, clock.now_us())
    period = await _first_open(store, alert, period)
    if not urgent_per_hour(action):
        return {period: list(names)}

    # The first event of a normal period is sent at once, so it needs no urgent period.
    scope = topic("first", alert.id, period.start_us)
    stored_name = await store.remember(scope, "", names[0].encode(), clock.now_us())
    first_name = names[0] if stored_name is None else stored_name.decode()
    urgent_names = urgent_names.intersection(names) - {first_name}
    # A new urgent period reports after ``URGENT_US``. If the normal one ends within twice that
    # time, the extra message would be at most ``URGENT_US`` ahead of the normal summary.
    ends_soon = period.end_us <= clock.now_us() + 2 * URGENT_US
    period_of_urgent = period
    if urgent_names and not ends_soon:
        urgent_period = await _urgent_period(store, alert, clock.now_us())
        if urgent_period is not None:
            period_of_urgent = await _first_open(store, alert, urgent_period)
    names_by_period: dict[Period, list[str]] = {}
    for name in names:
        chosen = period_of_urgent if name in urgent_names else period
        names_by_period.setdefault(chosen, []).append(name)
    return names_by_period


async def close_period(store: DefinitionStore, scope: Topic, now_us: int) -> list[AlertEvent]:
    """Return the events of a period, which takes no more."""
    counted = await counted_names(store, scope, now_us)
    entries = await store.recall([scope])
    return [decode_event(encoded) for _, name, encoded in entries if name in counted]


async def counted_names(store: DefinitionStore, scope: Topic, now_us: int) -> set[str]:
    """Close a period, and return the names of its events. The first call decides which count."""
    closed_scope = topic("closed", scope)
    # This comes before the events are read. So a node that stores an event and then finds
    # ``is_closed`` false knows that its event will count.
    await store.remember(closed_scope, "begun", b"", now_us)
    names_now = msgpack.encode([name for _, name, _ in await store.recall([scope])])
    names_at_close = await store.remember(closed_scope, "", names_now, now_us)
    return set(msgpack.decode(names_at_close or names_now))


async def is_closed(store: DefinitionStore, scope: Topic) -> bool:
    """Return whether a node has closed a period, or has begun to."""
    return bool(await store.recall([topic("closed", scope)]))


async def _first_open(store: Store, alert: Job, period: Period) -> Period:
    """Return a period if it takes events, or else the one that continues it."""
    while not await _takes_events(store, alert, period):
        period = period._replace(start_us=period.start_us + 1)
    return period


async def _takes_events(store: Store, alert: Job, period: Period) -> bool:
    """Return whether an event in this period would be reported, and at the right time."""
    summary_key = RunKey(period.start_us, alert.id, SUMMARY)  # the run that sends the summary
    if await is_closed(store, scope_of(summary_key)):
        return False
    try:
        summary = await store.get_run(summary_key)
    except NotFoundError:  # the period is new
        return True
    due_us = summary_due_us(action_of(alert), alert.definition.timezone, period)
    return summary.state not in FINAL and summary.due_us == due_us


async def _normal_period(store: DefinitionStore, alert: Job, now_us: int) -> Period:
    length_us = period_us(action_of(alert))
    scope = topic("periods", alert.id)
    # Two lengths cover the current interval and all of the previous one; see ``_join_or_begin``.
    starts_us = await _read_starts(store, scope, since_us=now_us - 2 * length_us)
    start_us = await _join_or_begin(store, scope, starts_us, length_us, now_us)
    return Period(start_us, start_us + length_us, is_quiet=False)


async def _urgent_period(store: DefinitionStore, alert: Job, now_us: int) -> Period | None:
    """Return the urgent period; None = the alert has used up those of the last hour."""
    scope = topic("urgent periods", alert.id)
    starts_us = await _read_starts(store, scope, since_us=now_us - HOUR_US)
    if len(starts_us) >= urgent_per_hour(action_of(alert)):
        has_last_ended = max(starts_us.values()) + URGENT_US <= now_us
        if has_last_ended:
            return None
    # One microsecond later, because the start names a period, and a normal one may begin now too.
    start_us = await _join_or_begin(store, scope, starts_us, URGENT_US, now_us) + 1
    # ``is_quiet`` doesn't mean quiet hours here, only that the summary is the period's one message.
    return Period(start_us, start_us + URGENT_US, is_quiet=True)


async def _read_starts(store: DefinitionStore, scope: Topic, since_us: int) -> dict[str, int]:
    """Return when periods began, by the number of their interval (see ``_join_or_begin``)."""
    entries = await store.recall([scope], since_us)
    return {interval: int(start_us) for _, interval, start_us in entries}


async def _join_or_begin(
    store: DefinitionStore, scope: Topic, starts_us: dict[str, int], length_us: int, now_us: int
) -> int:
    """Return the start of the running period; if there is none, begin one now.

    Time is divided into numbered intervals as long as a period, and only one period can begin in
    each. The number is the key of the write, so nodes that begin a period together get the same.
    """
    interval = now_us // length_us
    previous_start_us = starts_us.get(str(interval - 1), 0)
    if now_us < previous_start_us + length_us:
        return previous_start_us
    stored_start = await store.remember(scope, str(interval), str(now_us).encode(), now_us)
    return int(stored_start or now_us)
