"""The options that ``job create`` and ``job edit`` share: those that define a job."""

from collections.abc import Callable
from typing import Any

import click
from msgspec import Struct

from everbell.cli.base import RepeatingOption, all_of
from everbell.cli.jobs.holidays import CalendarFiles
from everbell.cli.jobs.job_action import ACTION_OPTIONS
from everbell.cli.values import DURATION, default_help, field_type, zones
from everbell.domain.fields import WEEKDAYS
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.field_table import JOB_FIELDS, JobField, Option
from everbell.domain.jobs.policies import Dst, Expect, Misfire, Needs, OnFailure, Retry, Then

_RECORDS: dict[str, type[Struct]] = {
    "": Definition,
    "dst": Dst,
    "expect": Expect,
    "misfire": Misfire,
    "needs": Needs,
    "on_failure": OnFailure,
    "retry": Retry,
}
"""The record that declares the fields of each part of a job."""
_BY_VALUE: dict[str, dict[str, Any]] = {
    "time": {"metavar": "TIME"},
    "duration": {"type": DURATION},
    "whole": {"metavar": "N"},
    "number": {"metavar": "N"},
    "switch": {"default": None},
    "list": {"multiple": True},
    "json": {"metavar": "JSON"},
}
_SPECIAL: dict[str, dict[str, Any]] = {
    "--exclude": {
        "callback": lambda _context, _option, exclusions: tuple(CalendarFiles().expand(exclusions))
    },
    "--ok-code": {"type": int},
    "--tz": {"cls": RepeatingOption, "unlisted": ["--timezone"], "shell_complete": zones},
    "--week-start": {"type": click.Choice(WEEKDAYS)},
}
"""The arguments of ``click.option`` that don't follow from the table."""


def _plain_option(field: JobField, option: Option) -> Callable[..., Any]:
    """Return the option of a field, with the choices, range and default of its record."""
    part, _, name = field.path.rpartition(".")
    record = _RECORDS[part]
    arguments = _BY_VALUE.get(field.value, {}) | _SPECIAL.get(option.flag, {})
    if field.value in {"choice", "whole", "number"}:
        arguments["type"] = field_type(record, name)
    if option.metavar:
        arguments["metavar"] = option.metavar

    help_text = f"{option.help} Repeatable." if field.value == "list" else option.help
    if "{default}" in help_text:
        declared_name = f"{name}_s" if field.value == "duration" else name
        help_text = help_text.replace("{default}", default_help(record, declared_name))
    flags = [option.flag, *arguments.get("unlisted", ())]
    return click.option(*flags, option.name, help=help_text, **arguments)


_PLAIN = {field.path: _plain_option(field, field.option) for field in JOB_FIELDS if field.option}
RULES = [_PLAIN[path] for path in ("exclude", "on_day_off", "dst.gap", "dst.overlap", "week_start")]
"""Rules that the schedule's text doesn't contain; `everbell schedule` takes them, too."""


def _same_as(name: str, metavar: str, other: str) -> Callable[..., Any]:
    """Return an option that only repeats another one, so that the help leaves it out."""
    help_text = f"The same as `{other}`."
    return click.option(name, cls=RepeatingOption, unlisted=[name], metavar=metavar, help=help_text)


_SCHEDULE = (
    click.option(
        "--schedule", metavar="TEXT", help='When to run: "daily at 02:00", or cron: "0 2 * * *".'
    ),
    click.option("--every", metavar="DURATION", help="Interval, such as 10s or 1h30m."),
    click.option("--at", metavar="TIME", help="Only once, such as noon or 2026-12-24T18:00."),
    click.option("--override", metavar="TEXT", help="Replaces the schedule until it is removed."),
    _same_as("--cron", "EXPR", "--schedule EXPR"),
    _same_as("--times", "LIST", '--schedule "times LIST"'),
    _same_as("--interval", "SPAN", '--schedule "interval SPAN"'),
    _same_as("--override-times", "LIST", '--override "times LIST"'),
    _same_as("--override-interval", "SPAN", '--override "interval SPAN"'),
    click.option("--once/--repeat", "once", default=None, help="Run once, or repeatedly."),
)
_OTHER_JOBS = (
    click.option(
        "--check", metavar="CMD", help="Run CMD before scheduled runs; exit code 1 skips the run."
    ),
    click.option(
        "--check-url", metavar="URL", help="Check with an HTTP GET; status 204 skips the run."
    ),
    click.option(
        "--then",
        metavar="JOB[:WHEN[:DELAY]]",
        multiple=True,
        help="Start JOB after each run: on success, failure or always"
        f" {default_help(Then, 'on')}. Repeatable.",
    ),
)


definition_options = all_of(*_SCHEDULE, *ACTION_OPTIONS, *_OTHER_JOBS, *_PLAIN.values())
"""Adds all options that define a job."""
