"""Finds the *quiet windows*, in which no job is due or still running, in whole minutes. Pure.

With ``backup`` at 02:00 for 40 minutes and ``report`` at 06:00, one window is 02:40 to 06:00.
"""

import re
from collections.abc import Iterable, Sequence
from heapq import nlargest
from typing import NamedTuple

from everbell.domain.budget import check_budget
from everbell.domain.schedule import Schedule
from everbell.domain.times import DAY_US, HOUR_US, MINUTE_US

DAY_MINUTES = DAY_US // MINUTE_US
WEEK_MINUTES = 7 * DAY_MINUTES
WINDOWS = 3
"""How many of the longest windows are returned."""
FREQUENT_US = 5 * MINUTE_US
_PROBES_US = range(0, 7 * DAY_US, 7 * HOUR_US + 13 * MINUTE_US)
"""Times across a week, in different hours of the day and minutes of the hour."""
_QUIET = re.compile(b"\0+")


class Usage(NamedTuple):
    """When a job runs: ``after_us`` after each slot of a schedule, for ``takes_us``."""

    job_id: int
    schedule: Schedule
    after_us: int
    takes_us: int

    def start_after(self, at_us: int) -> int | None:
        """Return the first start after a time; None = there is none."""
        slot_us = self.schedule.next_us(at_us - self.after_us)
        return None if slot_us is None else slot_us + self.after_us

    def start_running_at(self, at_us: int) -> int | None:
        """Return the earliest start whose run lasts beyond a time. It may be after that time."""
        return self.start_after(at_us - max(self.takes_us, 1))


class Window(NamedTuple):
    """No job runs in ``[from_us, to_us)``."""

    from_us: int
    to_us: int


class QuietWindows(NamedTuple):
    """The longest windows of a day and of a week, the longest first."""

    day: list[Window]
    week: list[Window]
    frequent_ids: set[int]
    """The jobs that were left out, because they start at least every five minutes all week. With
    them, there would be no window worth knowing."""


def quiet_windows(usages: Iterable[Usage], from_us: int) -> QuietWindows:
    """Return the windows of the day and the week that begin at the next whole minute."""
    from_us += -from_us % MINUTE_US
    # Thousands of jobs may share a schedule. Those that start in the same minute count as one.
    alike: dict[object, list[Usage]] = {}
    for usage in usages:
        alike.setdefault((usage.schedule.rule(), usage.after_us // MINUTE_US), []).append(usage)

    minutes = bytearray(WEEK_MINUTES)  # 1 = a job runs in that minute
    frequent_ids: set[int] = set()
    for group in alike.values():
        check_budget()
        after_us = min(usage.after_us for usage in group)
        end_us = max(usage.after_us + usage.takes_us for usage in group)
        merged = group[0]._replace(after_us=after_us, takes_us=end_us - after_us)
        if _is_frequent(merged, from_us):
            frequent_ids.update(usage.job_id for usage in group)
        else:
            _mark(minutes, merged, from_us)
    day = _longest(minutes[:DAY_MINUTES], from_us)
    return QuietWindows(day, _longest(minutes, from_us), frequent_ids)


def _is_frequent(usage: Usage, from_us: int) -> bool:
    for offset_us in _PROBES_US:
        start_us = usage.start_after(from_us + offset_us)
        if start_us is None or start_us > from_us + offset_us + FREQUENT_US:
            return False
    return True


def _mark(minutes: bytearray, usage: Usage, from_us: int) -> None:
    """Mark the minutes in which a job runs. Only quiet ones are examined, which bounds the cost."""
    minute = minutes.find(0)
    while minute >= 0:
        start_us = usage.start_running_at(from_us + minute * MINUTE_US)
        if start_us is None or start_us >= from_us + WEEK_MINUTES * MINUTE_US:
            return
        first = max((start_us - from_us) // MINUTE_US, minute)
        last = (start_us + max(usage.takes_us, 1) - 1 - from_us) // MINUTE_US
        end = min(last + 1, WEEK_MINUTES)
        minutes[first:end] = b"\1" * (end - first)
        minute = minutes.find(0, end)


def _longest(minutes: bytearray, from_us: int) -> list[Window]:
    spans = (match.span() for match in _QUIET.finditer(minutes))
    return [
        Window(from_us + first * MINUTE_US, from_us + end * MINUTE_US)
        for first, end in nlargest(WINDOWS, spans, key=lambda span: span[1] - span[0])
    ]


def starts_during(usages: Sequence[Usage], period: Window) -> list[tuple[int, int]]:
    """Return the jobs that run in a period, as (start of the first such run, job id), in order."""
    starts_us: dict[int, int] = {}
    for usage in usages:
        check_budget()
        start_us = usage.start_running_at(period.from_us)
        if start_us is not None and start_us < starts_us.get(usage.job_id, period.to_us):
            starts_us[usage.job_id] = start_us
    return sorted((start_us, job_id) for job_id, start_us in starts_us.items())
