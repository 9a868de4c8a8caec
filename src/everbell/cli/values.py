"""Reads the values of options: times, durations, JSON, files and pairs."""

import json
import math
import sys
from datetime import UTC, datetime
from typing import Annotated, Any, Literal, get_args, get_origin, get_type_hints
from zoneinfo import ZoneInfo, available_timezones

import click
from msgspec import Struct

from everbell import presence
from everbell.cli.input_files import PART_OF_JOB, parsing, read_text
from everbell.cli.messages import note
from everbell.config.key_lines import json_lines
from everbell.config.limited_files import FileKind
from everbell.core.importing import local_zone
from everbell.domain.errors import UsageError
from everbell.domain.fields import Count
from everbell.domain.times import (
    counts_from_now,
    counts_from_start,
    duration_text,
    is_recurring,
    is_time_of_day,
    is_whole_day,
    parse_duration,
    parse_period_end,
    parse_time,
)
from everbell.system import SystemClock
lazy from everbell.domain.schedule.zones import get_zone


def field_type(record: type, name: str) -> click.ParamType[Any]:
    """Return the type of an option with the choices or the range that a record's field declares."""
    declared = get_type_hints(record, include_extras=True)[name]
    if type(None) in get_args(_bare(declared)):
        declared = get_args(_bare(declared))[0]
    if get_origin(declared) is Literal:
        return click.Choice([word.replace("_", "-") for word in get_args(declared)])
    number_type, rule = get_args(declared)
    if number_type is float:
        return _Number(rule.meta.ge, rule.meta.le)
    return click.IntRange(rule.meta.ge, rule.meta.le)


def _bare(declared: Any) -> Any:
    return get_args(declared)[0] if get_origin(declared) is Annotated else declared


def count_option(count: Count) -> dict[str, Any]:
    """Return the arguments of ``click.option`` for a number with the API's range and default."""
    return {
        "type": click.IntRange(1, count.maximum),
        "default": count.default,
        "show_default": True,
    }


def field_default(record: type[Struct], name: str) -> Any:
    """Return the default that a record's field declares."""
    # msgspec.structs.fields evaluates all type hints, which would slow down every command.
    names = record.__struct_fields__
    # Only the last fields have defaults, so count from the end.
    return record.__struct_defaults__[names.index(name) - len(names)]


def default_help(record: type[Struct], name: str) -> str:
    """Return a field's default for a help text, as it would be typed: ``(default: 7d)``."""
    value = field_default(record, name)
    text = duration_text(value) if name.endswith("_s") else str(value).replace("_", "-")
    return f"(default: {text})"


class Choices(click.Choice):  # type: ignore[type-arg]  # not generic in click 8.1
    """One or more choices, separated by commas as in the API."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Check each choice, and return the text."""
        convert_choice = super().convert
        return ",".join(convert_choice(word.strip(), param, ctx) for word in str(value).split(","))


class _Number(click.FloatRange):
    """A number within bounds."""

    name = "number"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the number. Click accepts ``nan``, which would be sent as null."""
        number = super().convert(value, param, ctx)
        if math.isnan(number):
            self.fail(f"{value!r} is not a valid number.", param, ctx)
        return number


class ExistingFile(click.Path):
    """The path of a file that exists."""

    def __init__(self, **options: Any) -> None:
        super().__init__(exists=True, dir_okay=False, **options)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path. For any error, click itself would say that the file doesn't exist."""
        try:
            if value != "-":
                presence.exists(value)
        except OSError as error:
            self.fail(f"can't read {value}: {error.strerror}", param, ctx)
        return super().convert(value, param, ctx)


class Duration(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.1
    """A duration, such as 30s, 1h30m or 5 minutes."""

    name = "duration"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        """Return seconds."""
        try:
            return parse_duration(value)
        except ValueError as error:
            self.fail(f"`{value}` {error}", param, ctx)


class Time(click.ParamType):  # type: ignore[type-arg]  # not generic in click 8.1
    """A time, in this machine's zone unless it names another. ``past``: ``2h`` is ``2h ago``."""

    name = "time"

    def __init__(self, *, past: bool = False, is_end: bool = False) -> None:
        self._past = past
        self._is_end = is_end

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        """Return the time as ``read`` does."""
        try:
            return self.read(str(value), ctx)
        except ValueError as error:
            self.fail(f"`{value}` {error}", param, ctx)

    def read(self, text: str, ctx: click.Context | None) -> str:  # noqa: ARG002
        """Return ISO 8601 in UTC. Raises ValueError."""
        return _read(text, local_zone(), past=self._past, usual="UTC", is_end=self._is_end)


class LaterTime(Time):
    """A time at which something begins or ends, for a field of the API that reads ``5m`` too."""

    def read(self, text: str, ctx: click.Context | None) -> str:
        """Return ISO 8601 in UTC, or a distance from now as it was typed."""
        at = super().read(text, ctx)
        return for_server(text, at)


def for_server(typed: str, at: str) -> str:
    """Return the time to send. The server counts ``5m`` itself, because our clock may be wrong."""
    return typed.strip() if counts_from_now(typed) else at


_TYPED_START = "everbell.period_start"
"""The key in click's context for the start of a period, as it was typed."""


class PeriodStart(Time):
    """The start of a period that looks back, such as ``--since`` of ``everbell run list``.

    Its option needs ``is_eager``, so that click reads it before the end of the period.
    """

    def read(self, text: str, ctx: click.Context | None) -> str:
        """Return ISO 8601 in UTC, and keep the text for ``PeriodEnd``."""
        if ctx is not None:
            ctx.meta[_TYPED_START] = text
        return super().read(text, ctx)


class PlannedEnd(LaterTime):
    """The end of a period that may start later, such as ``--until`` of a hold.

    With ``--from "friday 22:00" --until 2h``, the two hours count from Friday at 22:00. The option
    ``from_`` needs ``is_eager``, so that click reads it first.
    """

    def read(self, text: str, ctx: click.Context | None) -> str:
        """Return the time to send; a duration or a time of day counts from the start."""
        start = None if ctx is None else ctx.params.get("from_")
        if not isinstance(start, str) or not counts_from_start(text):
            return super().read(text, ctx)
        at = _read(text, local_zone(), past=False, after=start)
        return for_server(text, at)


class PeriodEnd(Time):
    """The end of a period that a command only shows, such as ``--until`` of ``everbell run list``.

    Typed at noon, ``23:59`` means tonight, unless the start is a time of day too.
    """

    def read(self, text: str, ctx: click.Context | None) -> str:
        """Return ISO 8601 in UTC."""
        start = "" if ctx is None else ctx.meta.get(_TYPED_START, "")
        return _read(text, local_zone(), past=True, usual="UTC", period_start=start)


class Cutoff(Time):
    """The end of a period whose work a command starts or deletes, as in ``everbell failed retry``.

    Typed at noon, ``23:59`` means last night. Reading it as tonight, like ``PeriodEnd``, would let
    existing scripts start or delete more than they did.
    """

    def read(self, text: str, ctx: click.Context | None) -> str:
        """Return ISO 8601 in UTC."""
        cutoff = super().read(text, ctx)
        note_if_yesterday(text, local_zone())
        return cutoff


DURATION = Duration()
TIME = LaterTime()
PAST = Time(past=True)
PERIOD_START = PeriodStart(past=True)
PERIOD_END = PeriodEnd(past=True)
CUTOFF = Cutoff(past=True, is_end=True)
BEFORE = Cutoff(past=True)
"""For an option that is named ``--before``, and so leaves out a day that is given."""


def note_if_yesterday(end: str, zone: str) -> None:
    """Say that a period leaves out today, if it ends at a time of day that hasn't come yet."""
    if not is_time_of_day(end):
        return
    now_us = SystemClock().now_us()
    if parse_period_end(end, now_us, ZoneInfo(zone)) > now_us:
        note(f"`{end}` was read as yesterday's; to include today, write `now`")


def time_in(
    text: str,
    zone: str,
    option: str,
    *,
    past: bool = False,
    after: str | None = None,
    now: str | None = None,
    is_end: bool = False,
) -> str:
    """Return a time as ISO 8601 in UTC, read in a job's zone unless it names another.

    ``past``: a time of day alone is the last one that passed. ``after``: it is the first one after
    this time, as the end of a period is. ``now``: the present, from which ``5m`` counts; None =
    this machine's. ``is_end``: a day without a time is included.

    Raises UsageError, and ScheduleError for an unknown zone.
    """
    get_zone(zone, zone, 0)  # only to raise a helpful error for an unknown zone
    try:
        start = after if after and is_recurring(text) else now
        return _read(text, zone, past=past, after=start, is_end=is_end)
    except ValueError as error:
        hint = f"more examples: {'2h' if past else 'now + 5 minutes'}, noon, friday 18:00"
        raise UsageError(f"{option}: `{text}` {error}", hint=hint) from None


def job_end_in(text: str, zone: str, option: str, *, now: str | None = None) -> str:
    """Return a job's end as ``time_in`` does. A day without a time ends at 23:59:59."""
    end = time_in(text, zone, option, now=now, is_end=True)
    if is_whole_day(text):
        return datetime.fromisoformat(end).replace(microsecond=0).isoformat()
    return end


def _read(
    text: str,
    zone: str,
    *,
    past: bool,
    usual: str = "",
    after: str | None = None,
    period_start: str | None = None,
    is_end: bool = False,
) -> str:
    """Return a time as ISO 8601 in UTC, and say which zone was used if that may surprise.

    ``past``: a time such as ``2h`` or ``friday`` lies before now, not after it.
    ``usual``: the zone that the user may have expected instead; "" = that of this machine.
    ``after``: the time from which the text counts; None = now.
    ``period_start``: the text ends a period that looks back, and this is its start as typed, or ""
    if it has none. None = the text is an ordinary time.
    ``is_end``: a day without a time is its last moment.
    """
    now_us = SystemClock().now_us()
    here = local_zone()
    if after is not None:
        now_us = parse_time(after, now_us)

    def read_in(name: str) -> int:
        if period_start is not None:
            return parse_period_end(text, now_us, ZoneInfo(name), period_start)
        return parse_time(text, now_us, ZoneInfo(name), past=past, is_end=is_end)

    at_us = read_in(zone)

    # Print a note if the text would mean another time in a zone that the user may have had in mind.
    # That is never so for `2h`, or for a time that names its zone.
    if usual and sys.stderr.isatty():
        # The user may mean a job's zone, which we don't know here. So on a terminal, note any text
        # that depends on the zone. Two zones with different offsets test that, because such a text
        # can't give the same time in both.
        other_zones = [usual, "Etc/GMT-1"]
    else:
        other_zones = [usual or here]
    if any(read_in(other) != at_us for other in other_zones):
        whose = "this machine's time zone" if zone == here else f"not in this machine's {here}"
        note(f"`{text}` was read in {zone}, {whose}")

    seconds, microseconds = divmod(at_us, 1_000_000)
    return datetime.fromtimestamp(seconds, UTC).replace(microsecond=microseconds).isoformat()


def zones(_ctx: click.Context, _param: click.Parameter, incomplete: str) -> list[str]:
    """Return the time zones that begin with a text, for the shell to complete."""
    return sorted(zone for zone in available_timezones() if zone.startswith(incomplete))


def read_pairs(option: str, texts: tuple[str, ...] | None, separator: str) -> dict[str, str]:
    """Return ``NAME=VALUE`` texts as a dict. Raises UsageError."""
    pairs = {}
    for text in texts or ():
        name, has_separator, value = text.partition(separator)
        if not has_separator or not name.strip():
            raise UsageError(f"{option} needs NAME{separator}VALUE, not `{text}`")
        pairs[name.strip()] = value.strip() if separator == ":" else value
    return pairs


def read_file(path: str) -> str:
    """Return the text of a file or stdin (``-``). Raises UsageError."""
    return read_text(path, PART_OF_JOB).replace("\r\n", "\n").replace("\r", "\n")


def read_data(text: str) -> Any:
    """Return the JSON of ``--data``, or of the file that ``@FILE`` names. Raises UsageError."""
    return read_json(read_file(text[1:]) if text.startswith("@") else text, "--data")


def read_json(raw: str, source: str, kind: FileKind = PART_OF_JOB) -> Any:
    """Return a JSON value. Raises UsageError with line and column."""

    def finite(typed: str) -> float:
        number = float(typed)
        if not math.isfinite(number):
            raise UsageError(f"{source} contains {typed:.40}, which is not a finite number")
        return number

    try:
        with parsing(source, kind):
            value = json.loads(raw, parse_float=finite, parse_constant=finite)
            json_lines(raw)  # refuses repeated keys
    except json.JSONDecodeError as error:
        message = f"{source} is not JSON: {error.msg} (line {error.lineno}, column {error.colno})"
        raise UsageError(message, hint='text needs double quotes: \'{"a": "b"}\'') from None
    except ValueError:
        raise UsageError(f"{source} has a number with too many digits") from None
    return value
