"""``everbell job create`` and ``job edit``: their options, and the fields of a job they set."""

from __future__ import annotations

import os
import re
import shlex
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, get_args

import click
from click.core import ParameterSource

from everbell.cli.base import (
    FIRST_EXAMPLES,
    Layout,
    RepeatingOption,
    job_argument,
    project_option,
    state,
)
from everbell.cli.connection import connect, get_job, job_in_hint, note_if_no_node
from everbell.cli.jobs.changed_fields import show_fields_of_version
from everbell.cli.jobs.default_zone import note_default_zone
from everbell.cli.jobs.full_paths import use_full_paths
from everbell.cli.jobs.holidays import CalendarFiles, keep_timer_weekdays
from everbell.cli.jobs.job import schedule_in_words, show_changed, show_urls
from everbell.cli.jobs.job_action import ACTION_OPTIONS, action_body, keep_place
from everbell.cli.jobs.one_time_notes import (
    daily_schedule,
    note_misplaced_schedule,
    note_single_run,
)
from everbell.cli.jobs.repeated_options import when_option
from everbell.cli.messages import UsageError, note, say
from everbell.cli.takes_command import TakesCommand
from everbell.cli.values import (
    DURATION,
    default_help,
    field_type,
    read_data,
    time_in,
    zones,
)
from everbell.client.errors import ApiError
from everbell.domain.fields import WEEKDAYS
from everbell.domain.job import (
    Definition,
    Dst,
    Misfire,
    Needs,
    OnDayOff,
    OnFailure,
    Retry,
    Then,
    ThenOn,
)
from everbell.domain.machines.containers import OWNER_PREFIX
from everbell.domain.shell.builtins import shell_word_hint
from everbell.domain.times import duration_text, parse_duration

if TYPE_CHECKING:
    from everbell.cli.api import Api
    from everbell.cli.responses import JobJson, Response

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
    return when_option(name, cls=RepeatingOption, unlisted=[name], metavar=metavar, help=help_text)


_SCHEDULE = (
    when_option(
        "--schedule", metavar="TEXT", help='When to run: "daily at 02:00", or cron: "0 2 * * *".'
    ),
    when_option("--every", metavar="DURATION", help="Interval, such as 10s or 1h30m."),
    when_option("--at", metavar="TIME", help="Only once, such as noon or 2026-12-24T18:00."),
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
    click.option("--end-at", metavar="TIME", help="Don't run after."),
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
        f" {default_help(Misfire, 'policy')}. Choose all if each run covers its own period, such"
        " as one day's export: a later success then doesn't make up for a failed run.",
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

_HEADINGS = {
    "Common options": "--schedule --tz --cwd --timeout --retries --script --http",
    "Other ways to write the schedule": "--every --at --once",
    "Holidays and clock changes": "--exclude --on-day-off --dst-gap --dst-overlap",
    "Adjusting the schedule": "--start-at --end-at --jitter --anchor-at --week-start --override",
    "Commands and scripts": "--env --user --interpreter --umask --keep-background --leftovers",
    "HTTP requests": "--method --header --body --template --tls-ca --tls-client --batch",
    "Where it runs": "--run-on --container --service --queue --external --grace",
    "Success and failure": "--retry-delay --retry-multiplier --retry-cap --park-after --ok-code"
    " --expect-text --fail-on-text --min-duration",
    "Overlapping and missed runs": "--overlap --max-running --limit --misfire --misfire-window"
    " --delivery",
    "Conditions and other jobs": "--check --check-url --then --needs --needs-wait --start-url",
}
_CREATE = Layout(
    _HEADINGS,
    {
        **FIRST_EXAMPLES,
        "Call a URL": "everbell job create sync --every 5m --http https://example.com/sync",
    },
)
_EDIT = Layout(
    {
        **_HEADINGS,
        "Removing and replacing settings": "--name --no-schedule --no-override --no-exclude"
        " --no-on-day-off --no-check --no-container --no-then --no-needs --no-expect --no-limit"
        " --add-tag --remove-tag --new-ping-url --new-start-url",
    },
    {
        "Run at another time": 'everbell job edit backup --schedule "daily at 03:30"',
        "Run another command": "everbell job edit backup -- /opt/backup.sh --full",
        "Rename it": "everbell job edit backup --name nightly-backup",
    },
)


def definition_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add all options that define a job."""
    for option in reversed((*_SCHEDULE, *ACTION_OPTIONS, *_EXPECT, *_POLICIES)):
        function = option(function)
    return function


@click.command("create", cls=TakesCommand, layout=_CREATE)
@click.argument("name")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@project_option
@click.option("--disabled", is_flag=True, help="Don't run it until it is enabled.")
@definition_options
def create(
    name: str, command: tuple[str, ...], project: str | None, *, disabled: bool, **options: Any
) -> None:
    """Create a job. Put the command to run after `--`."""
    # `zone` is a function, so that we only ask the server if a time such as "noon" needs the zone.
    body = {"name": name, **job_body({**options, "zone": _server_zone}, command)}
    if "action" not in body:
        hint = "add --http URL, --script FILE, or a command after `--`"
        raise UsageError(f"job `{name}` has nothing to run", hint=hint)
    if project:
        body["project"] = project
    if disabled:
        body["enabled"] = False

    api = connect(state(), changes=True)
    if api.is_local:
        use_full_paths(body, {}, state().load())
    schedule_note = _with_schedule(api, body, project, {})
    answer = api.call("jobs_create", body=body)
    _show_created(api, answer)

    note_single_run(api, options, answer["data"])
    if schedule_note:
        note(schedule_note)
    elif "timezone" not in body:
        note_default_zone(answer["data"])

    _note_shell_word(command)
    _note_missing_program(api, body, answer["data"])

    has_schedule = "schedule" in body or "override" in body
    if not has_schedule and not options["start_url"] and not options["external"]:
        note_misplaced_schedule(command)
        say(f"no schedule; start it with `everbell job run {job_in_hint(api, answer['data'])}`")
    if not options["external"]:
        note_if_no_node(api)


def _note_shell_word(command: tuple[str, ...]) -> None:
    """Point out a command that begins with a word that only a shell knows, such as `cd`."""
    if command and (hint := shell_word_hint(command[0])):
        word = "".join(command[0].partition("=")[:2])  # the value of a variable may be a password
        note(f"the command can't start, because `{word}` needs a shell; {hint}")


def _note_missing_program(api: Api, body: dict[str, Any], job: JobJson) -> None:
    """Point out a program that doesn't seem to exist on this machine."""
    first_word = (body["action"].get("argv") or [""])[0]
    program = first_word
    if "/" in program and body["action"].get("cwd"):
        program = str(Path(body["action"]["cwd"], program))
    is_here = api.is_local and body["action"]["kind"] == "command"
    if is_here and program and not shell_word_hint(first_word) and not shutil.which(program):
        where = "an executable file here" if "/" in program else "in this shell's PATH"
        advice = "make sure that the node finds it"
        directory = body["action"].get("cwd") or "."
        # Unlike `Path`, `os.path` accepts a word that is too long for a file name.
        if "/" not in program and os.path.isfile(Path(directory, program)):  # noqa: PTH113
            words = shlex.join([f"./{program}", *body["action"]["argv"][1:]])
            edit = f"everbell job edit {job_in_hint(api, job)} -- {words}"
            advice = f"to run the file of that name, use `{edit}`"
        note(f"`{program}` is not {where}; {advice}")


def _show_created(api: Api, answer: Response[JobJson]) -> None:
    show_changed(api, answer, "created")
    if state().form != "table":
        return
    job = answer["data"]
    is_at_a_time = (job["schedule"] or "").startswith("@at ")  # the first line has that time
    if not is_at_a_time and (words := schedule_in_words(api, job)):
        click.echo(f"schedule: {words}")
    show_urls(job)


@click.command("edit", cls=TakesCommand, layout=_EDIT)
@job_argument
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@project_option
@click.option("--name", "new_name", help="New name.")
@click.option("--add-tag", metavar="TAG", multiple=True, help="Add a tag, and keep the others.")
@click.option("--remove-tag", metavar="TAG", multiple=True, help="Remove only this tag.")
@click.option("--no-schedule", is_flag=True, help="Remove the schedule: run only on request.")
@click.option("--no-override", is_flag=True, help="Remove the override of the schedule.")
@click.option("--no-exclude", is_flag=True, help="Remove all excluded times.")
@click.option("--no-on-day-off", is_flag=True, help="Don't move runs to working days.")
@click.option("--no-check", is_flag=True, help="Remove the check.")
@click.option("--no-container", is_flag=True, help="Run the new command outside its container.")
@click.option("--no-then", is_flag=True, help="Start no other jobs.")
@click.option("--no-needs", is_flag=True, help="Wait for no other jobs.")
@click.option("--no-expect", is_flag=True, help="Remove its rules for success, such as --ok-code.")
@click.option("--no-limit", is_flag=True, help="Share no limits.")
@click.option("--new-ping-url", is_flag=True, help="Replace the ping URL of an external job.")
@click.option("--new-start-url", is_flag=True, help="Replace the start URL.")
@definition_options
def edit(
    key: str,
    command: tuple[str, ...],
    project: str | None,
    new_name: str | None,
    **options: Any,
) -> None:
    """Change the given settings of a job. An option for a list, such as --tag, replaces it."""
    source_of = click.get_current_context().get_parameter_source
    has_option = any(source_of(name) is ParameterSource.COMMANDLINE for name in options)
    if not (command or new_name or has_option):
        raise UsageError("nothing to change", hint="see `everbell job edit --help`")
    api = connect(state(), changes=True)
    job = get_job(api, key, project)
    body = job_body({**options, "zone": lambda: job["timezone"]}, command, partial=True)
    # A new command stays in the job's container, and a new container keeps the job's command.
    keep_place(body, job["action"], leaves=options["no_container"])
    if new_name:
        body["name"] = new_name
    _remove_fields(body, options, job)
    keep_timer_weekdays(body, job)  # an imported timer stores its weekdays as an exclusion
    _change_tags(body, options["add_tag"], options["remove_tag"], job)
    if options["new_ping_url"]:
        if "ping_url" not in job:
            raise UsageError(f"job `{job['name']}` has no ping URL")
        body.setdefault("action", {})["url_number"] = job["action"]["url_number"] + 1
    if options["new_start_url"]:
        if not body.get("start_by_url", job.get("start_by_url")):
            raise UsageError(f"job `{job['name']}` has no start URL", hint="add --start-url")
        body["start_url_number"] = job.get("start_url_number", 1) + 1
    if api.is_local:
        use_full_paths(body, job, state().load())
    schedule_note = _with_schedule(api, body, job["project_id"], job)
    changed = api.call("jobs_change", job["id"], body=body)
    url_options = ("new_ping_url", "external", "new_start_url", "start_url")
    show_changed(api, changed, "changed")
    if state().form == "table":
        show_fields_of_version(api, changed["data"])
        if any(options[name] for name in url_options):
            show_urls(changed["data"])
    if schedule_note:
        note(schedule_note)
    _note_shell_word(command)
    note_single_run(api, options, changed["data"], before=job)
    is_labeled = (job.get("owner") or "").startswith(OWNER_PREFIX)
    if is_labeled and body.keys() - {"override", "start_url_number"}:
        note("this job comes from a container's labels, which undo your change within a minute")


def _change_tags(
    body: dict[str, Any], added: tuple[str, ...], removed: tuple[str, ...], stored: JobJson
) -> None:
    """Put the stored tags into a change, with some added and removed. Raises UsageError."""
    if not (added or removed):
        return
    if "tags" in body:
        raise UsageError("--tag replaces all tags", hint="use it, or --add-tag and --remove-tag")
    for tag in removed:
        if tag in added:
            raise UsageError(f"the tag `{tag}` can't be added and removed")
        if tag not in stored["tags"]:
            note(f"job `{stored['name']}` has no tag `{tag}`")
    body["tags"] = [tag for tag in dict.fromkeys((*stored["tags"], *added)) if tag not in removed]


def _remove_fields(body: dict[str, Any], options: dict[str, Any], stored: JobJson) -> None:
    """Set the fields of the ``--no-...`` options to null. Raises UsageError."""
    for flag in (
        "schedule",
        "override",
        "exclude",
        "on_day_off",
        "check",
        "then",
        "needs",
        "limit",
    ):
        field = "limits" if flag == "limit" else flag
        if options[f"no_{flag}"] and field in body:
            raise UsageError(f"--no-{flag} and --{flag} can't be combined".replace("_", "-"))
        if options[f"no_{flag}"]:
            body[field] = None
    if options["no_expect"]:
        # Rules that are given with it replace the stored ones, instead of being merged with them.
        rules = body.get("expect")
        if rules:
            removed_rules = dict.fromkeys(stored.get("expect") or ())
            rules = removed_rules | rules
        body["expect"] = rules


def _with_schedule(
    api: Api, body: dict[str, Any], project: str | int | None, stored: JobJson
) -> str:
    """Give a job with ``--needs`` a schedule if it has none; return a note, or ""."""
    needs = body.get("needs") or {}
    if needs and "jobs" not in needs and not stored.get("needs"):
        raise UsageError("--needs-wait requires --needs", hint="name a job: --needs JOB")
    has_schedule = any(name in body or stored.get(name) for name in ("schedule", "override"))
    if has_schedule or "jobs" not in needs:
        return ""
    from everbell.cli.pipelines.job_needs import copy_schedule

    return copy_schedule(api, body, project)


_FIELDS = {
    "tz": "timezone",
    "start_at": "start_at",
    "end_at": "end_at",
    "anchor_at": "anchor_at",
    "jitter": "jitter",
    "week_start": "week_start",
    "exclude": "exclude",
    "on_day_off": "on_day_off",
    "dst_gap": "dst.gap",
    "dst_overlap": "dst.overlap",
    "description": "description",
    "timeout": "timeout",
    "retries": "retry.max",
    "retry_delay": "retry.delay",
    "retry_multiplier": "retry.multiplier",
    "retry_cap": "retry.cap",
    "overlap": "overlap",
    "max_running": "max_running",
    "misfire": "misfire.policy",
    "misfire_window": "misfire.window",
    "park_after": "on_failure.park_after",
    "delivery": "delivery",
    "leftovers": "leftovers",
    "run_on": "run_on",
    "start_url": "start_by_url",
    "needs": "needs.jobs",
    "needs_wait": "needs.wait",
    "ok_code": "expect.codes",
    "min_duration": "expect.min_duration",
    "expect_text": "expect.text",
    "fail_on_text": "expect.no_text",
    "limits": "limits",
    "tags": "tags",
}
"""The field of the job that an option sets, for options whose value is taken as it is."""

_TIMES = ("start_at", "end_at", "anchor_at")
_WITH_DASHES = ("dst_gap", "dst_overlap", "delivery", "leftovers")


def job_body(
    options: dict[str, Any], argv: tuple[str, ...], *, partial: bool = False
) -> dict[str, Any]:
    """Return the fields of a job that the options set. Raises UsageError.

    ``options`` holds the options, and in ``zone`` a function that returns the job's time zone.
    ``partial``: parts of an action may be given alone, to be merged into the job's own.
    """
    body: dict[str, Any] = {}
    schedule = _schedule_text(options, ("schedule", "cron", "every", "at", "times", "interval"))
    override = _schedule_text(options, ("override", "override_times", "override_interval"))
    if schedule is not None:
        body["schedule"] = schedule
    if override is not None:
        body["override"] = override
    if action := action_body(options, argv, partial=partial):
        body["action"] = action
    body |= _simple_fields(options)
    if options.get("once") is not None:
        body["repeat"] = not options["once"]
    if check := _check(options.get("check"), options.get("check_url")):
        body["check"] = check
    if options.get("then"):
        body["then"] = [_then(text) for text in options["then"]]
    if options.get("data") is not None:
        body["data"] = read_data(options["data"])
    return body


def _simple_fields(options: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that the options in ``_FIELDS`` set. Raises UsageError."""
    body: dict[str, Any] = {}
    for option, field in _FIELDS.items():
        value = options.get(option)
        if value is None or value == ():
            continue
        if option in _TIMES:
            value = _time(value, options, f"--{option.replace('_', '-')}")
        elif option in _WITH_DASHES:
            value = value.replace("-", "_")
        name, _, inner = field.partition(".")
        if inner:
            body.setdefault(name, {})[inner] = value
        else:
            body[name] = value
    return body


def _check(command: str | None, url: str | None) -> dict[str, Any] | None:
    if command is not None and url is not None:
        raise UsageError("--check and --check-url can't be combined", hint="use one of them")
    if url is not None:
        return {"kind": "http", "url": url, "method": "GET"}
    if command is None:
        return None
    from everbell.domain.jobs.script_hints import without_shell_warning  # --help can do without it
    from everbell.domain.shell.words import split_words

    try:
        argv = split_words(command)
    except ValueError:
        raise UsageError("--check has a quote that isn't closed") from None
    if warning := without_shell_warning(command):
        say(f"warning: the check {warning}; write it as sh -c '...'")
    return {"kind": "command", "argv": argv}


_WHEN = "|".join(get_args(ThenOn))
_THEN = re.compile(rf"([^:]+)|(.+):({_WHEN})(?::([^:]+))?")
"""A name may contain colons, so the word after it must be a known one."""


def _then(text: str) -> dict[str, Any]:
    match = _THEN.fullmatch(text)
    if match is None:
        message = f"--then needs JOB[:{_WHEN}[:DELAY]], not `{text}`"
        raise UsageError(message, hint="examples: report, alarm:failure, clean-up:always:5m")
    name, name_before, when, delay = match.groups()
    then: dict[str, Any] = {"job": name or name_before}
    if when:
        then["on"] = when
    if delay:
        then["delay"] = DURATION.convert(delay, None, None)
    return then


_PREFIX = {"every": "@every ", "at": "@at ", "times": "times ", "interval": "interval "}
# The schedule parser understands these durations and times, so they are stored as they were typed.
_GO_DURATION = re.compile(r"(\d+(\.\d+)?(h|m|s|ms))+")
_ISO = re.compile(r"\d{4}-?\d\d.*|@.*")


def _schedule_text(options: dict[str, Any], names: tuple[str, ...]) -> str | None:
    """Return the schedule that one of these options gives. Raises UsageError for two of them."""
    named = [name for name in names if options.get(name) is not None]
    if not named:
        return None
    if len(named) > 1:
        flags = " and ".join(f"--{name.replace('_', '-')}" for name in named)
        hint = "use one of them"
        if "at" in named:
            hint = f"--at is for one run; to repeat, use --schedule {daily_schedule(options['at'])}"
        raise UsageError(f"{flags} can't be combined", hint=hint)

    value = str(options[named[0]])
    kind = named[0].split("_")[-1]  # `--override-times` is read like `--times`
    if kind in {"cron", "schedule"} and re.fullmatch(r"[\d*/,-]+", value.strip()):
        hint = f'put the expression in quotes, or the shell splits it: --{kind} "0 2 * * *"'
        raise UsageError(f"--{kind} got only one field: `{value}`", hint=hint)
    # Convert what the schedule parser may not understand, such as "15 minutes" or "noon".
    if kind == "every" and not value.startswith("@") and not _GO_DURATION.fullmatch(value):
        try:
            value = duration_text(parse_duration(value), days=False)
        except ValueError as error:
            hint = f"for days and times of day, use --schedule {daily_schedule('')}"
            raise UsageError(f"--every: `{value}` {error}", hint=hint) from None
    elif kind == "at":
        value = _time(value, options, "--at")
    return value if value.startswith("@") else _PREFIX.get(kind, "") + value


def _server_zone() -> str:
    """Return the time zone that the server gives to a job without one."""
    api = connect(state(), changes=True)
    try:
        return str(api.call("status_get")["data"].get("timezone", "UTC"))
    except ApiError as error:
        if error.status not in {403, 404}:  # no right to read, or an older server
            raise
        return "UTC"


def _time(text: str, options: dict[str, Any], option: str) -> str:
    """Return a relative time, such as ``tomorrow 09:00``, as an absolute one."""
    if _ISO.fullmatch(text.strip()):
        return text
    from everbell.domain.schedule.parse import zone_of_start  # --help can do without schedules

    schedule_zone = zone_of_start(options.get("schedule") or "")
    return time_in(text, schedule_zone or options.get("tz") or options["zone"](), option)
