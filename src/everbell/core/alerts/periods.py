"""Chooses the period of an alert that an event belongs to, for ``core.alerts.alerts``.

An alert may send only ``per_hour`` messages, so it groups events into periods. There are three
kinds of period:

- A normal period begins with the first event after the previous one has ended. That event is sent
  at once, and a summary of the other events follows at the end.
- The alert's quiet hours are one period, which has only the summary.
- An urgent period lasts ``URGENT_US`` and has only the summary. It runs beside a normal period, so
  that the first failure of a job doesn't wait for the end of that.

All nodes must choose the same period. They agree through ``store.remember``, where the first write
of a key wins: it returns None if it has stored the value, and else the value that is already there.

All functions raise StoreError.
"""

from __future__ import annotations

from everbell.domain.alerts.alerts import (
    HOUR_US,
    TURNS,
    URGENT_US,
    AlertEvent,
    Period,
    action_of,
    name_of,
    period_us,
    quiet_at,
    urgent_per_hour,
)
from everbell.domain.job import Job
from everbell.domain.remembered import Topic, topic
from everbell.ports.clock import Clock
from everbell.ports.store import DefinitionStore


async def note_if_urgent(
    store: DefinitionStore, alert: Job, event: AlertEvent, now_us: int
) -> bool:
    """Remember an event; return whether it is a failure of a job that has worked for an hour.

    A part of the alert's ``per_hour`` messages is reserved for such failures (``urgent_per_hour``).
    The hour keeps a job that fails and recovers again and again from using up that part.

    Only the events in ``TURNS`` count: ``failure``, ``parked`` and ``recovered``.
    """
    if not urgent_per_hour(action_of(alert)) or event.on not in TURNS:
        return False
    scope = topic("events", alert.id, event.job_id)
    name = name_of(event)
    await store.remember(scope, name, b"", now_us)
    if event.on == "recovered":
        return False
    last_hour = await store.recall([scope], now_us - HOUR_US)
    return all(other_name == name for _, other_name, _ in last_hour)


async def choose_period(
    store: DefinitionStore, clock: Clock, alert: Job, event: AlertEvent, *, is_urgent: bool
) -> Period:
    """Return the period of an event that happens now, and begin it if it is new."""
    action = action_of(alert)
    quiet_hours = quiet_at(action.quiet, alert.definition.timezone, clock.now_us())
    if quiet_hours is not None:
        return quiet_hours
    period = await _normal_period(store, alert, clock.now_us())
    if not urgent_per_hour(action):
        return period

    # The first event of a normal period is sent at once, so it needs no urgent period.
    name = name_of(event).encode()
    scope = topic("first", alert.id, period.start_us)
    first_name = await store.remember(scope, "", name, clock.now_us())
    is_first = first_name is None or first_name == name
    # A new urgent period reports after ``URGENT_US``. If the normal one ends within twice that
    # time, the extra message would be at most ``URGENT_US`` ahead of the normal summary.
    ends_soon = period.end_us <= clock.now_us() + 2 * URGENT_US
    if is_urgent and not is_first and not ends_soon:
        return await _urgent_period(store, alert, clock.now_us()) or period
    return period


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
