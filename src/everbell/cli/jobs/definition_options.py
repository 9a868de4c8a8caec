"""The options that ``job create`` and ``job edit`` share: those that define a job."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, get_args

import click

from everbell.cli.base import RepeatingOption
from everbell.cli.jobs.holidays import CalendarFiles
from everbell.cli.jobs.job_action import ACTION_OPTIONS
from everbell.cli.values import DURATION, default_help, field_type, zones
from everbell.domain.fields import WEEKDAYS
from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.policies import Dst, Misfire, Needs, OnDayOff, OnFailure, Retry, Then

RULES = (
    click.option(
        "--exclude",
        metavar="WHEN",
        multiple=True,
        callback=lambda _context, _option, exclusions: tuple(CalendarFiles().expand(exclusions)),
        help="Holidays and other times without runs: 2026-12-25, --12-25 (every year),"
        " --12-24..--01-06, sat,sun 22:00-06:00, or a calendar: @holidays.ics. Repeatable.",
    ),
    click.option(
        "--on-day-off",
        type=click.Choice(get_args(OnDayOff)),
        help="Move runs on weekends and excluded days to the next or previous working day.",
    ),
    click.option(
        "--dst-gap",
        type=field_type(Dst, "gap"),
        help="Times that a clock change skips: run once right after it, or skip"
        f" {default_help(Dst, 'gap')}.",
    ),
    click.option(
        "--dst-overlap",
        type=field_type(Dst, "overlap"),
        help=f"Times that a clock change repeats: when to run {default_help(Dst, 'overlap')}.",
    ),
    click.option(
        "--week-start",
        type=click.Choice(WEEKDAYS),
        help=f"Day of `weekly` {default_help(Definition, 'week_start')}.",
    ),
)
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
    click.option(
        "--tz",
        "--timezone",
        "tz",
        cls=RepeatingOption,
        unlisted=["--timezone"],
        shell_complete=zones,
        help="Time zone (default: setting server.timezone, or UTC).",
    ),
    click.option("--start-at", metavar="TIME", help="Don't run before."),
    click.option("--end-at", metavar="TIME", help="Don't run after; a date includes its day."),
    click.option("--anchor-at", metavar="TIME", help="Start of intervals (default: creation)."),
    click.option("--jitter", type=DURATION, help="Shift all runs by a fixed delay up to this."),
    click.option("--once/--repeat", "once", default=None, help="Run once, or repeatedly."),
    *RULES,
)
_POLICIES = (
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
    click.option(
        "--needs",
        metavar="JOB",
        multiple=True,
        help="Each slot waits until JOB has succeeded for that time. Repeatable.",
    ),
    click.option(
        "--needs-wait",
        type=DURATION,
        help=f"How long a slot waits for them {default_help(Needs, 'wait_s')}.",
    ),
    click.option(
        "--limit",
        "limits",
        metavar="NAME",
        multiple=True,
        help="Share a limit with other jobs (`everbell limit set`). Repeatable.",
    ),
    click.option(
        "--start-url/--no-start-url",
        default=None,
        help="Give it a secret URL at which a webhook starts it, or remove that URL.",
    ),
    click.option("--description", help="What the job is for; alerts include it."),
    click.option(
        "--timeout", type=DURATION, help="Stop a run after this time (commands: no limit)."
    ),
    click.option(
        "--retries",
        metavar="N",
        type=field_type(Retry, "max"),
        help="Automatic retries after a failure.",
    ),
    click.option("--retry-delay", type=DURATION, help="Wait before the first retry."),
    click.option(
        "--retry-multiplier",
        metavar="N",
        type=field_type(Retry, "multiplier"),
        help="Exponential backoff: each wait is N times the previous one"
        f" {default_help(Retry, 'multiplier')}.",
    ),
    click.option(
        "--retry-cap",
        type=DURATION,
        help=f"Longest wait before a retry {default_help(Retry, 'cap_s')}.",
    ),
    click.option("--data", metavar="JSON", help="Data for the target; @FILE reads it from FILE."),
    click.option(
        "--overlap",
        type=field_type(Definition, "overlap"),
        help=f"If the previous run is still active {default_help(Definition, 'overlap')}.",
    ),
    click.option(
        "--max-running",
        metavar="N",
        type=field_type(Definition, "max_running"),
        help=f"Runs at once {default_help(Definition, 'max_running')}.",
    ),
    click.option(
        "--misfire",
        type=field_type(Misfire, "policy"),
        help="Runs missed while no node was up: run none, the latest, or all"
        f" {default_help(Misfire, 'policy')}. With --restart and no --misfire-window, the default"
        " is skip. Choose all if each run covers its own period, such as one day's export: a later"
        " success then doesn't make up for a failed run.",
    ),
    click.option(
        "--misfire-window",
        type=DURATION,
        help=f"How late a missed run may be caught up {default_help(Misfire, 'window_s')}."
        " It can still wait longer for a limit.",
    ),
    click.option(
        "--park-after",
        metavar="N",
        type=field_type(OnFailure, "park_after"),
        help="Stop the job after this many failures in a row (0 = never).",
    ),
    click.option(
        "--delivery",
        type=field_type(Definition, "delivery"),
        help="If a node dies: run again, or mark the run as lost"
        f" {default_help(Definition, 'delivery')}.",
    ),
    click.option(
        "--run-on",
        metavar="LABEL",
        help="Only on this machine (host=NAME or another label); `each`: on every machine.",
    ),
    click.option("--tag", "tags", multiple=True, help="Tag for filtering jobs. Repeatable."),
)
_EXPECT = (
    click.option(
        "--ok-code",
        metavar="N",
        type=int,
        multiple=True,
        help="An exit code that means success (default: 0). Repeatable.",
    ),
    click.option("--min-duration", type=DURATION, help="Fail a run that ends sooner."),
    click.option(
        "--expect-text",
        metavar="TEXT",
        multiple=True,
        help="Fail a run whose output lacks this text. Repeatable.",
    ),
    click.option(
        "--fail-on-text",
        metavar="TEXT",
        multiple=True,
        help="Fail a run whose output contains this text. Repeatable.",
    ),
)


def definition_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add all options that define a job."""
    for option in reversed((*_SCHEDULE, *ACTION_OPTIONS, *_EXPECT, *_POLICIES)):
        function = option(function)
    return function
