"""APScheduler 3: its job stores, and how their jobs become ours.

The jobs are stored as pickles, which can call any function when they are read. Only APScheduler's
triggers, times and plain values are read here; anything else is refused before it is imported.
"""

import io
import math
import pickle
import re
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any
from zoneinfo import ZoneInfo

from everbell.compat.both_days import Days, NotImported, every, weekday_field

TABLES = ("apscheduler_jobs", "django_apscheduler_djangojob")
"""The tables of its SQLAlchemy job store, and of django-apscheduler."""

_CRON = "apscheduler.triggers.cron"
_ALLOWED = {
    _CRON: {"CronTrigger"},
    f"{_CRON}.fields": {
        "BaseField", "DayOfMonthField", "DayOfWeekField", "MonthField", "WeekField",
    },
    f"{_CRON}.expressions": {
        "AllExpression", "LastDayOfMonthExpression", "MonthRangeExpression", "RangeExpression",
        "WeekdayPositionExpression", "WeekdayRangeExpression",
    },
    "apscheduler.triggers.interval": {"IntervalTrigger"},
    "apscheduler.triggers.date": {"DateTrigger"},
    "datetime": {"date", "datetime", "time", "timedelta", "timezone"},
    "zoneinfo": {"ZoneInfo"},
    "pytz": {"_UTC", "_p"},
}  # fmt: skip
_POSITION = re.compile(r"(?:(\d)(?:st|nd|rd|th)|last) (\w{3})")
DEFAULT_GRACE_S = 1
MAX_VALUES = 100_000
_RANDOM_ID = re.compile(r"[0-9a-f]{32}")


class _NotPlain(Exception):
    """The name of a class or function that is not allowed."""


def _zone(kind: type, name: str) -> Callable[..., Any]:
    """Replace ``getattr``, which pickled time zones use, and which could reach everything."""
    if kind is ZoneInfo and name == "_unpickle":
        return lambda key, _: ZoneInfo(key)
    raise _NotPlain(f"{kind.__name__}.{name}")


class _Reader(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> Any:
        """Return an allowed class. Raises _NotPlain."""
        if (module, name) == ("builtins", "getattr"):
            return _zone
        if name in _ALLOWED.get(module, ()):
            return super().find_class(module, name)
        raise _NotPlain(f"{module}.{name}")


def read_state(data: bytes) -> dict[str, Any]:
    """Return a stored job. Raises NotImported if it contains other objects."""
    try:
        state = _Reader(io.BytesIO(data)).load()
    except _NotPlain as error:
        raise NotImported(f"it contains {error}, which isn't a plain value") from None
    except Exception as error:  # noqa: BLE001  (a damaged pickle can raise anything)
        raise NotImported(f"it can't be read: {error!r}") from None
    if not isinstance(state, dict) or "trigger" not in state:
        raise NotImported("it isn't an APScheduler 3 job")
    return state


def call(state: Mapping[str, Any]) -> list[Any]:
    """Return the job's function, arguments and keyword arguments. Raises NotImported."""
    for value in _arguments(state):
        if not isinstance(value, str | int | float | list | tuple | dict | None):
            raise NotImported(f"an argument of type {type(value).__name__} is not a JSON value")
        if isinstance(value, float) and not math.isfinite(value):
            raise NotImported(f"the argument {value} is not a JSON value")
        if isinstance(value, dict) and not all(isinstance(key, str) for key in value):
            raise NotImported("the keys of a dict in its arguments would become strings")
    return [state["func"], list(state["args"]), dict(state["kwargs"])]


def _arguments(state: Mapping[str, Any]) -> list[Any]:
    """Return the arguments, and all values inside them. Raises NotImported."""
    values = [*state["args"], *state["kwargs"].values()]
    for value in values:
        if isinstance(value, list | tuple | dict):
            values.extend(value.values() if isinstance(value, dict) else value)
        if len(values) > MAX_VALUES:  # a pickled list can contain itself
            raise NotImported(f"its arguments have more than {MAX_VALUES} values")
    return values


def differences(state: Mapping[str, Any], now: datetime) -> Iterator[str]:
    """Yield what the imported job does differently."""
    trigger = state["trigger"]
    next_run = state["next_run_time"]
    if any(isinstance(value, tuple) for value in _arguments(state)):
        yield "a tuple in its arguments arrives as a list"
    if state["executor"] != "default":
        yield f"it runs in a thread of the runner, not in the executor {state['executor']!r}"
    if jitter := getattr(trigger, "jitter", None):
        yield "its jitter is the same delay for each run"
    if next_run is None:
        return
    shown = f"{next_run:%Y-%m-%d %H:%M %Z}"
    if next_run <= now:
        yield f"its overdue run of {shown} is not caught up"
    elif type(trigger).__name__ == "CronTrigger" and not jitter:
        regular = trigger.get_next_fire_time(None, now.astimezone(trigger.timezone))
        if next_run != regular:
            yield f"its next run was moved to {shown}, but now follows its schedule"


def job_body(state: Mapping[str, Any]) -> dict[str, Any]:
    """Return the job for a stored one, without its action. Raises NotImported."""
    trigger = state["trigger"]
    grace_s = state["misfire_grace_time"]
    kind = type(trigger).__name__
    if kind not in _SCHEDULES:
        raise NotImported(f"{kind} has no equivalent")
    # If the id is random, the name is more descriptive.
    name = state["id"]
    if _RANDOM_ID.fullmatch(name):
        name = f"{state['name']} {name[:8]}"
    misfire: dict[str, Any] = {"policy": "latest" if state["coalesce"] else "all"}
    # With APScheduler's default of one second, use our own default, which catches up a missed run.
    if grace_s is not None and grace_s != DEFAULT_GRACE_S:
        misfire["window"] = grace_s
    return {
        "name": name,
        "enabled": state["next_run_time"] is not None,
        "misfire": misfire,
        "max_running": state["max_instances"],
        **_SCHEDULES[kind](trigger, state["next_run_time"]),
    }


def _cron(trigger: Any, _next_run: datetime | None) -> dict[str, Any]:
    fields = {field.name: str(field) for field in trigger.fields}
    if fields["week"] != "*":
        raise NotImported("a cron expression can't name weeks of the year")
    day = fields["day"]
    weekdays = _weekdays(trigger)
    # A day such as "2nd fri" or "last fri" moves into cron's weekday field, as `fri#2` or `friL`.
    # That fails if weekdays are restricted too, or if the list also has dates, as in "2nd fri,15".
    if positions := _POSITION.findall(day):
        if len(weekdays) < 7 or len(positions) <= day.count(","):
            raise NotImported(f"it restricts both the day ({day}) and the weekday")
        names = (f"{name}#{number}" if number else f"{name}L" for number, name in positions)
        day = "*"
        days = Days(",".join(names), [])
    else:
        day = day.replace("last", "L")
        # APScheduler needs both day fields to match. Cron may not, so other weekdays may be
        # excluded.
        days = weekday_field(day, weekdays)
    parts = [fields["minute"], fields["hour"], day, fields["month"], days.field]
    if fields["second"] != "0" or fields["year"] != "*":
        parts.insert(0, fields["second"])
    if fields["year"] != "*":
        parts.append(fields["year"])
    return {"schedule": " ".join(parts), "exclude": days.exclude, **_bounds(trigger)}


def _weekdays(trigger: Any) -> set[int]:
    """Return the weekdays of a cron trigger, 0 = Sunday. APScheduler's weeks begin on Monday."""
    (field,) = (field for field in trigger.fields if field.name == "day_of_week")
    # Any seven days in a row have each weekday once.
    days = [datetime(2024, 1, number, tzinfo=trigger.timezone) for number in range(1, 8)]
    matches = {day.isoweekday() % 7 for day in days if field.get_next_value(day) == day.weekday()}
    if not matches:
        raise NotImported(f"no weekday matches {field}")
    return matches


def _interval(trigger: Any, next_run: datetime | None) -> dict[str, Any]:
    # APScheduler counts on from the next run. Our first run is one interval after the anchor.
    first = next_run or trigger.start_date
    times = {"anchor_at": _iso(first.astimezone(UTC) - trigger.interval), "start_at": _iso(first)}
    return {"schedule": every(trigger.interval), **_bounds(trigger), **times}


def _date(trigger: Any, next_run: datetime | None) -> dict[str, Any]:
    return {"schedule": f"@at {(next_run or trigger.run_date).isoformat()}"}


_SCHEDULES: dict[str, Callable[[Any, datetime | None], dict[str, Any]]] = {
    "CronTrigger": _cron,
    "IntervalTrigger": _interval,
    "DateTrigger": _date,
}


def _bounds(trigger: Any) -> dict[str, Any]:
    fields = {
        "timezone": str(trigger.timezone),
        "start_at": _iso(trigger.start_date),
        "end_at": _iso(trigger.end_date),
        "jitter": trigger.jitter,
    }
    return {name: value for name, value in fields.items() if value is not None}


def _iso(at: datetime | None) -> str | None:
    return None if at is None else at.isoformat()
