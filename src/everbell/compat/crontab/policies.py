"""The rules for missed and overlapping runs that a crontab line was written for."""

import re
from collections.abc import Mapping
from pathlib import PurePath
from typing import Any

from everbell.compat.crontab.model import Dialect
from everbell.compat.crontab.reimport import command_of
from everbell.domain.jobs.misfire import CRON_WINDOW_S
from everbell.domain.shell.lines import read_line

OVERLAPPING_RUNS = 10
"""The limit keeps a line that hangs from taking all of the node's workers."""
_EVERY_MINUTE = re.compile(r"(?:\*|0-59)(?:/1)? ")
_DISPATCHERS = frozenset({"schedule:run", "scheduler:run", "cron:run", "runcrons"})
"""Commands that run an application's due tasks, as those of Laravel, TYPO3, Magento and Django."""


def with_rules_of_cron(line: Mapping[str, Any], dialect: Dialect) -> dict[str, Any]:
    """Return the body of a new line's job with cron's rules, where the user has chosen no others.

    Cron starts a line every minute even if its last run is still going. ``sleep 30; poll`` relies
    on that. So does a dispatcher such as ``schedule:run``: one slow task would make it miss the
    tasks that are due next. BusyBox and supercronic never start a line that is still running.
    """
    body = dict(line)
    if not body["schedule"]:  # @reboot
        return body
    body.setdefault("misfire", {"window": CRON_WINDOW_S})
    may_overlap = dialect == "cron" and "overlap" not in body
    if may_overlap and _EVERY_MINUTE.match(body["schedule"]) and _sleeps_or_dispatches(body):
        body["max_running"] = OVERLAPPING_RUNS
    return body


def _sleeps_or_dispatches(line: Mapping[str, Any]) -> bool:
    return any(
        PurePath(command.program).name == "sleep" or not _DISPATCHERS.isdisjoint(command.argv)
        for command in read_line(command_of(line)).commands
    )
