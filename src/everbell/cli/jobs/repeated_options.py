"""Warns when an option that says when to run is given twice, because only the last one counts."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from typing import Any

import click

from everbell.cli.messages import warn
from everbell.domain.errors import ScheduleError


def when_option(name: str, **settings: Any) -> Callable[..., Any]:
    """Return an option with one value. It collects all values only to warn about the others."""
    return click.option(name, multiple=True, callback=_last_value, **settings)


def _last_value(
    context: click.Context, option: click.Parameter, values: Sequence[str]
) -> str | None:
    if len(set(values)) > 1 and not context.resilient_parsing:
        flag = option.opts[0]
        warning = f"{flag} is given {len(values)} times, and only the last one counts"
        if flag in {"--schedule", "--cron"}:
            warning += f"; {_joining_advice(values)}"
        warn(warning)
    return values[-1] if values else None


def _joining_advice(schedules: Sequence[str]) -> str:
    from everbell.domain.schedule import parse_schedule  # --help can do without it

    joined = "; ".join(schedules)
    try:
        parse_schedule(joined, hash_key="-", start_us=0, anchor_us=0)
    except ScheduleError:
        return "these schedules can't be joined with `;`, so create a job for each"
    return f"to use them all, join them with `;`: `--schedule {shlex.quote(joined)}`"
