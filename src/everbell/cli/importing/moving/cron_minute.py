"""Waits for the part of a minute in which cron and Everbell can hand a line over safely."""

import time

from everbell.cli.messages import say
from everbell.system import SystemClock

QUIET_S = (5, 50)
"""The part of a minute in which cron has started its jobs, and won't look at its files soon."""


def wait_for_quiet() -> None:
    """Wait until cron is between two minutes.

    It reads changed files at the start of a minute, just before it runs that minute's lines. So
    after a change in between, cron and Everbell agree on which of them has the next slot.
    """
    second = SystemClock().now_us() / 1e6 % 60
    start_s, end_s = QUIET_S
    if not start_s <= second <= end_s:
        wait_s = (start_s - second) % 60
        say(f"waiting {wait_s:.0f} s, until this minute's jobs have started")
        time.sleep(wait_s)  # noqa: TID251  (a command that waits for cron)
