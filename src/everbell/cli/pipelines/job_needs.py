"""Gives a job without a schedule that of the first job that it needs."""

from __future__ import annotations

from string import ascii_letters
from typing import TYPE_CHECKING, Any

from everbell.cli.messages import UsageError
from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.phrases import counts_weeks

if TYPE_CHECKING:
    from everbell.cli.api import Api


def copy_schedule(api: Api, body: dict[str, Any], project: str | int | None) -> str:
    """Add the schedule to ``body``, with what else decides its slots; return a note about that.

    Options that were given stay. Raises UsageError if no schedule can be copied.
    """
    name = body["needs"]["jobs"][0]
    listed = api.call("jobs_list", query={"name": name, "project": project})["data"]
    same = [it for it in listed if project or len(listed) == 1 or it["project"] == "default"]
    schedule = same and (same[0]["override"] or same[0]["schedule"])
    if not schedule:
        problem = "has no schedule" if same else "doesn't exist"
        hint = "a job with --needs has its own schedule: add --schedule or --every"
        raise UsageError(f"can't copy the schedule of `{name}`: it {problem}", hint=hint)
    other = same[0]
    if other["jitter"] or _depends_on_job(schedule):
        message = f"can't copy the schedule of `{name}`: H, ~ or jitter gives each job other times"
        hint = (
            f"add --schedule with a time at or after its own, which `everbell job get {name}` shows"
        )
        raise UsageError(message, hint=hint)
    copied = {field: other[field] for field in ("timezone", "dst", "week_start")}
    body["exclude"] = list(dict.fromkeys([*other["exclude"], *(body.get("exclude") or ())]))
    if other.get("on_day_off"):
        copied["on_day_off"] = other["on_day_off"]
    if counts_weeks(schedule):
        copied["start_at"] = other["start_at"]
    if _is_interval(schedule):
        copied["anchor_at"] = other["anchor_at"] or other["start_at"] or other["created_at"]
    body |= {"schedule": schedule, **copied, **body}
    return f"uses the schedule of `{name}`: {schedule} ({body['timezone']})"


def _depends_on_job(schedule: str) -> bool:
    try:
        first, *others = (
            parse_schedule(schedule, "UTC", hash_key=it).rule() for it in ascii_letters
        )
    except ScheduleError:
        return False
    return any(it != first for it in others)


def _is_interval(schedule: str) -> bool:
    """Return whether slots are counted from an anchor, which by default is the job's creation."""
    try:
        return bool(parse_schedule(schedule, "UTC").core()[0].rule()[0] == "every")
    except ScheduleError:  # a newer server may know more kinds
        return False
