"""Schedules: when a job runs.

``parse_schedule`` parses a text into a ``Schedule``, which steps forward and backward through
slots. It uses bit masks, month by month, and takes about 2 us for each step. The syntax and the
rules for clock changes are in docs/reference/cron-dialect.md.

Start with ``base`` for the interface, then ``parse``, which chooses a parser for the text. ``wall``
finds the slots of cron and other schedules in local time, and ``intervals`` those of ``@every``.
"""

from everbell.domain.schedule.base import NaiveDatetimeError, Schedule
lazy from everbell.domain.schedule.exclude import ExclusionError
lazy from everbell.domain.schedule.parse import parse_schedule

__all__ = ["ExclusionError", "NaiveDatetimeError", "Schedule", "parse_schedule"]
