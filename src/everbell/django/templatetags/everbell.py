"""How the pages of the jobs show times, states and schedules."""

from contextlib import suppress
from datetime import datetime
from typing import Any

from django import template
from django.contrib.humanize.templatetags.humanize import naturalday
from django.utils.html import format_html
from django.utils.timezone import get_current_timezone_name, localtime

from everbell.client.records import Job
from everbell.django.advice import advised, with_code
from everbell.django.conf import local_now
from everbell.django.job_facts import UNREADABLE, is_unreadable
from everbell.domain.errors import ScheduleError
from everbell.domain.schedule import parse_schedule
from everbell.domain.schedule.ordinals import as_stored
from everbell.domain.schedule.own_bounds import BoundedText, split_bounds

register = template.Library()
register.filter(advised)
register.filter(with_code)

ARGUMENT_CHARS = 300
"""A call can have 256 KiB, and a page shows up to 50 calls."""


@register.filter
def when(at: datetime | None) -> str:
    """Return a time as HTML: without the date if it is today, and with all details as title."""
    if at is None:
        return "-"
    local = localtime(at)
    today = local_now()
    text = f"{local:%H:%M:%S}" if local.second else f"{local:%H:%M}"
    if local.date() != today.date():
        date_format = "MONTH_DAY_FORMAT" if local.year == today.year else "DATE_FORMAT"
        text = f"{naturalday(local, date_format)}, {text}"
    title = f"{local:%Y-%m-%d %H:%M:%S %Z}"
    return format_html('<time datetime="{}" title="{}">{}</time>', local.isoformat(), title, text)


@register.filter
def state_words(state: str) -> str:
    """Return the state of a run for people."""
    if state == "claimed":
        return "Starting"
    return state.replace("_", " ").capitalize()


@register.filter
def seconds(duration_ms: float | None) -> str:
    """Return a duration; empty if it is unknown."""
    return "" if duration_ms is None else f"{duration_ms / 1000:,.1f} s"


@register.filter
def arguments(call: dict[str, Any] | None) -> str:
    """Return the beginning of the arguments of a task's stored call, as plain text."""
    if call is None:
        return ""
    parts = [repr(value) for value in call.get("args", ())]
    parts += [f"{name}={value!r}" for name, value in call.get("kwargs", {}).items()]
    text = ", ".join(parts)
    return text if len(text) <= ARGUMENT_CHARS else f"{text[:ARGUMENT_CHARS]}…"


def schedule_words(job: Job, schedule: str | None) -> str:
    """Return a job's schedule or override in words, with the bounds that apply to both.

    ``schedule`` is the job's own, or an override that a person has set in its place. Bounds such as
    ``until 2027-03-31`` are part of the job's own schedule, and limit an override too.
    The time zone is named if it isn't the current one.
    """
    if schedule is None:
        return UNREADABLE if is_unreadable(job) else "no schedule"
    times = split_bounds(schedule).times
    try:
        # The words don't depend on the start, but a schedule that counts days or weeks needs one.
        # `as_stored` keeps the meaning that the text had when it was stored, and `core` leaves out
        # that made-up start.
        core, _ = parse_schedule(
            as_stored(times), job.timezone, start_us=0, hash_key=job.uuid
        ).core()
    except ScheduleError:  # a later release has stored it
        return f"“{schedule}” {UNREADABLE}"
    words = core.describe().removesuffix(f" ({get_current_timezone_name()})")
    bounds = split_bounds(job.schedule)
    return BoundedText(words, _bound_words(bounds.starting), _bound_words(bounds.until)).text


def _bound_words(bound: str) -> str:
    """Return a start or end for people. One with an offset is shown in the current time zone."""
    with suppress(ValueError, OverflowError):  # there is no bound, or it is `datetime.max`
        at = datetime.fromisoformat(bound)
        if at.tzinfo is not None:
            return f"{localtime(at):%Y-%m-%d %H:%M:%S %Z}"
    return bound.replace("T", " ")
