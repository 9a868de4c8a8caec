"""How the pages of the jobs show times, states and schedules."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from django import template
from django.contrib.humanize.templatetags.humanize import naturalday
from django.utils.html import format_html
from django.utils.timezone import get_current_timezone_name, localtime

from everbell.client.records import Job
from everbell.django.conf import local_now
from everbell.domain.schedule import parse_schedule

register = template.Library()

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
    """Return a schedule of a job in words, with its time zone if that isn't the current one."""
    if schedule is None:
        return "no schedule"
    # The words don't depend on the start, but a schedule that counts days or weeks needs one.
    core, _ = parse_schedule(schedule, job.timezone, start_us=0, hash_key=job.uuid).core()
    words = core.describe()
    return words.removesuffix(f" ({get_current_timezone_name()})")
