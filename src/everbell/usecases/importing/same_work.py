"""Finds the lines of a crontab that need no job, because another job already does their work.

That job may have been created by hand, under any name. Lines and jobs are dicts as in the API.
"""

from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from everbell.compat.crontab import Entry
from everbell.domain.budget import check_budget
from everbell.domain.jobs.actions import HOME
from everbell.domain.jobs.tags import tag_facts

Body = Mapping[str, Any]
_OF_MAIL = frozenset({"MAILTO", "MAILFROM"})
_ALWAYS_SET = frozenset({"HOME", "LOGNAME", "PATH", "SHELL", "USER"})
"""A command has these variables even if its job doesn't set them."""


class Defaults(NamedTuple):
    """What applies to a job that names no machine or user; "" = unknown."""

    run_on: str
    user: str


def jobs_with_same_work(
    lines: Mapping[int, Body],
    entries: Sequence[Entry],
    jobs: Iterable[Body],
    defaults: Defaults,
    *,
    sees_variables: bool,
) -> dict[int, str]:
    """Return the name of the enabled job that does each line's work, by the index of its entry.

    The job has the line's command, schedule, machine, user and variables, the zone of its
    ``CRON_TZ``, and no other directory. Without ``sees_variables``, the variables are ignored, so
    that the caller can't test guesses of their values.
    """

    def key(job: Body) -> Hashable:
        action = job["action"]
        schedule = job.get("override") or job["schedule"] or tag_facts(job.get("tags", ())).at_boot
        machine = job.get("run_on") or defaults.run_on
        user = action.get("user") or defaults.user
        return tuple(action.get("argv") or ()), schedule, machine, user

    def does_work_of(job: Body, index: int) -> bool:
        check_budget()
        entry = entries[index]
        # The machine's zone isn't compared: `UTC` and `Etc/UTC` would give a line a second job.
        if entry.has_cron_tz and job["timezone"] != entry.timezone:
            return False
        directories = {job["action"].get("cwd"), lines[index]["action"].get("cwd")}
        if len(directories - {None, "", HOME}) > 1:
            return False
        return not sees_variables or _has_variables_of(job, lines[index], entry)

    similar: dict[Hashable, list[Body]] = {}
    for job in jobs:
        if job["enabled"]:
            similar.setdefault(key(job), []).append(job)

    names = {}
    for index, line in lines.items():
        candidates = similar.get(key(line), [])
        if match := next((job for job in candidates if does_work_of(job, index)), None):
            names[index] = match["name"]
            candidates.remove(match)  # a job stands for only one of identical lines
    return names


def _has_variables_of(job: Body, line: Body, entry: Entry) -> bool:
    """Return whether a job has the crontab's variables, and none that the line lacks."""
    of_job = job["action"].get("env") or {}
    of_line = line["action"]["env"]  # with those that cron adds
    for name in (of_job.keys() | entry.env.keys()) - _OF_MAIL:
        is_compared = name not in _ALWAYS_SET or (name in of_job and name in of_line)
        if is_compared and of_job.get(name) != of_line.get(name):
            return False
    return True
