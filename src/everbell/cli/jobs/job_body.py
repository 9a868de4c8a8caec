"""Turns the options of ``job create`` and ``job edit`` into the fields of a request."""

import re
import shlex
from typing import Any, get_args

from everbell.cli.jobs.job_action import action_body
from everbell.cli.jobs.one_time_notes import daily_schedule
from everbell.cli.values import DURATION, job_end_in, read_data, time_in
from everbell.domain.errors import UsageError
from everbell.domain.jobs.field_table import JOB_FIELDS
from everbell.domain.jobs.policies import ThenOn
from everbell.domain.times import counts_from_now
lazy from everbell.domain.command_checks.without_shell import without_shell_warning
lazy from everbell.domain.schedule.durations import interval_schedule
lazy from everbell.domain.schedule.parse import zone_of_start
lazy from everbell.domain.shell.words import split_words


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
    body |= _plain_fields(options)
    if options.get("once") is not None:
        body["repeat"] = not options["once"]
    if check := _check(options.get("check"), options.get("check_url")):
        body["check"] = check
    if options.get("then"):
        body["then"] = [_then(text) for text in options["then"]]
    return body


def _plain_fields(options: dict[str, Any]) -> dict[str, Any]:
    """Return the fields that the options of the table set. Raises UsageError."""
    body: dict[str, Any] = {}
    for field in JOB_FIELDS:
        if field.option is None:
            continue
        value = options.get(field.option.name)
        if value is None or value == ():
            continue
        if field.value == "time":
            value = _time(value, options, field.option.flag)
        elif field.value == "choice":
            value = value.replace("-", "_")
        elif field.value == "json":
            value = read_data(value)
        name, _, inner = field.path.partition(".")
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

    try:
        argv = split_words(command)
    except ValueError:
        raise UsageError("--check has a quote that isn't closed") from None
    if warning := without_shell_warning(command):
        line = shlex.join(["sh", "-c", command])
        # Double quotes are easier to read, but a shell expands these characters within them.
        in_shell = shlex.quote(line) if set(line) & set('"$`\\!') else f'"{line}"'
        hint = f"write `--check {in_shell}`, or put quotes around a word that is meant as it is"
        raise UsageError(f"the check {warning}", hint=hint)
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
            return interval_schedule(value)
        except ValueError as error:
            hint = f"for days and times of day, use --schedule {daily_schedule('')}"
            raise UsageError(f"--every: `{value}` {error}", hint=hint) from None
    elif kind == "at":
        value = _time(value, options, "--at")
    return value if value.startswith("@") else _PREFIX.get(kind, "") + value


def _time(text: str, options: dict[str, Any], option: str) -> str:
    """Return a relative time, such as ``tomorrow 09:00``, as an absolute one."""
    if _ISO.fullmatch(text.strip()):
        return text

    schedule_zone = zone_of_start(options.get("schedule") or "")
    zone = schedule_zone or options.get("tz") or options["zone"]()
    # This machine's clock may be wrong, so `5m` counts from the server's time.
    now = options["now"]() if counts_from_now(text) else None
    read = job_end_in if option == "--end-at" else time_in
    return read(text, zone, option, now=now)
