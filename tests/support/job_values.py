"""Awkward values for each field of a job, and random jobs and changes that are made of them.

Fields have the dotted names of ``support.life.tables.fields``: those of an action begin with its
kind. A value in ``VALUES`` is valid alone, but not beside every other.
"""

from __future__ import annotations

from typing import Any, NamedTuple

URL = "https://example.com/hook"
REQUIRED = {
    "http": {"url": URL},
    "command": {"argv": ["true"]},
    "script": {"text": "date\n"},
    "container": {"container": "db", "argv": ["true"]},
    "python": {"function": "json:dumps"},
    "queue": {"driver": "mail"},
    "external": {},
    "notify": {"to": [URL]},
}
"""The smallest action of each kind."""
SETTINGS = """
[python]
allow = ["json"]
[queues]
drivers = ["mail", "builds"]
[execution]
retry_max = 2
"""
"""With these settings, a server accepts the values."""
OTHER_JOBS = ("report", "mail on failure")
"""The names of the jobs that values refer to."""

_JSON = [0, False, 1, True, 1.0, "", "é <b>", [0], [False], {"a": 0}, {"a": False}, {"a": None}]
_ARGUMENTS = [["a b", "$c"], ["a\nb"], ["a\r\nb", ""], ["it's", '"'], [" "]]
_COMMANDS = [
    *(["echo", *arguments] for arguments in _ARGUMENTS),
    ["/bin/sh", "-c", "tar -cf x.tar \n/srv"],
    ["/bin/sh", "-c", "date | wc\n"],
]
_VARIABLES = [{"A": "b c"}, {"A": "x=y", "action": "1", "data": ""}, {"KEY": "two\nlines "}]
_PROCESS = {
    "cwd": ["/usr", "/tmp"],
    "user": ["nobody"],
    "env": _VARIABLES,
}
_STARTED_HERE = _PROCESS | {"umask": ["027", "077"], "keep_background": [True, False]}
_TEXTS = [["ok"], [" 0 rows", "é, b"], ['["ok"]'], [" "]]
_TIMES = ["2100-01-01T00:00:00Z", "2100-06-01T12:30:15.250000Z"]


def _inside(prefix: str, values: dict[str, list[Any]]) -> dict[str, list[Any]]:
    return {f"{prefix}.{name}": choices for name, choices in values.items()}


VALUES: dict[str, list[Any]] = {
    "description": ["é <b>", "two\nlines", "two\r\nlines\n", " spaces "],
    "enabled": [False, True],
    "schedule": ["0 2 * * 1", " @every 90m", "daily at 03:30"],
    "override": ["@daily"],
    "exclude": [["--12-25"], ["sat,sun 22:00-06:00", "2100-01-04"]],
    "timezone": ["Europe/Berlin", "UTC", "America/New_York"],
    "start_at": _TIMES,
    "end_at": ["2200-01-01T00:00:00Z"],
    "anchor_at": _TIMES,
    "repeat": [False, True],
    "jitter": [90, 0.5],
    "week_start": ["sunday"],
    "overlap": ["queue", "allow", "replace", "skip"],
    "max_running": [3],
    "timeout": [0.25, 5400],
    "delivery": ["at_most_once"],
    "data": _JSON,
    "check": [
        {"kind": "command", "argv": ["test", "-d", "/"]},
        {"kind": "http", "url": URL, "method": "GET"},
        {"kind": "script", "text": "true\n", "user": "nobody"},
    ],
    "then": [
        [{"job": "report"}],
        [{"job": "mail on failure", "on": "always", "delay": 1.23456789}, {"job": "report"}],
    ],
    "limits": [["db"], ["a", "b"]],
    "tags": [["red"], ["a,b", "team billing"], [" a", '["b"]']],
    "run_on": ["host=web1"],
    "start_by_url": [True],
    "leftovers": ["stop", "stop_group"],
    "on_day_off": ["next"],
    **_inside("dst", {"gap": ["skip"], "overlap": ["both", "second"]}),
    **_inside("misfire", {"policy": ["all", "skip"], "window": [3600], "max_catch_up": [7]}),
    **_inside("retry", {"max": [0, 3], "delay": [300, 0.5], "multiplier": [1.5], "cap": [90]}),
    **_inside("retry", {"jitter": [0.25], "on": [["timed_out"], []]}),
    "on_failure.park_after": [3],
    **_inside("needs", {"jobs": [["report"], list(OTHER_JOBS)], "wait": [3600]}),
    **_inside("expect", {"codes": [[0, 24]], "min_duration": [0.125]}),
    **_inside("expect", {"text": _TEXTS, "no_text": [["ERROR"], ["FATAL ", "{"]]}),
    **_inside("http", {"url": [f"{URL}?a=1&b=2"], "method": ["PUT"], "batch": [True]}),
    **_inside("http", {"headers": [{"X-A": "b: c"}, {"X-B": ""}], "format": ["scheduler0"]}),
    **_inside("http", {"success": [["2xx", "404"]], "body": ["a\r\nb\r\n", " {}\n", "a\r\0b"]}),
    **_inside("command", {"argv": _COMMANDS, **_STARTED_HERE}),
    **_inside("script", {"text": ["#!/bin/sh\r\ndate\r\n", "\ndate"], "args": _ARGUMENTS}),
    **_inside("script", {"interpreter": ["bash"], **_STARTED_HERE}),
    **_inside("container", {"container": ["web"], "service": ["shop/db"]}),
    **_inside("container", {"argv": _COMMANDS, **_PROCESS}),
    **_inside("python", {"function": ["json:loads"], "args": [[value] for value in _JSON]}),
    **_inside("python", {"kwargs": [{"a": value} for value in _JSON], "mode": ["thread"]}),
    **_inside("queue", {"driver": ["builds"], "data": _JSON, "max_length": [0, 10]}),
    "external.grace": [300, 90.5],
    **_inside("notify", {"to": [[URL, f"{URL}/2"]], "after": [3], "per_hour": [6]}),
    **_inside("notify", {"on": [["failure"], ["late", "failure"]], "quiet": ["22:00-07:00"]}),
    "notify.jobs": [["report"], list(OTHER_JOBS), [" a"]],
    "notify.tags": [["team billing"], ["!low priority", "a,b"], ['say "hi"']],
}
INVALID: dict[str, Any] = {
    "timezone": "Mars",
    "schedule": "61 * * * *",
    "max_running": 0,
    "retry.max": 101,
    "run_on": "a b",
    "command.umask": "9",
    "http.url": "ftp://x",
    "notify.after": 0,
    "notify.quiet": "22-7",
}
EXCUSES = {
    "the tests find a job by them": "name project",
    "the fields inside them have values": "action dst misfire retry on_failure needs expect",
    "a list of followers is one value": "then.job then.on then.delay",
    "raised to replace a URL, and never lowered": "external.url_number start_url_number",
    "only a file or a program sets them": "owner python.app python.retired python.of"
    " python.own_kwargs",
}
"""Why the other fields have no values."""


class Change(NamedTuple):
    """A new value for one field; None = its default."""

    field: str
    value: Any

    @property
    def path(self) -> list[str]:
        """The keys that lead to the field in a job's body."""
        outer, *inner = self.field.split(".")
        return ["action" if outer in REQUIRED else outer, *inner]

    def applied_to(self, body: dict[str, Any]) -> dict[str, Any]:
        """Return a body with the value, which replaces the stored one."""
        outer, *inner = self.path
        value = (body.get(outer) or {}) | {inner[0]: self.value} if inner else self.value
        return body | {outer: value}


def fields_of(kind: str) -> list[str]:
    """Return the fields of an action."""
    return [field for field in VALUES if field.startswith(f"{kind}.")]


COMMON_FIELDS = [field for field in VALUES if field.partition(".")[0] not in REQUIRED]


def smallest_job(kind: str, name: str = "j") -> dict[str, Any]:
    """Return the body of a job with only what it needs. An alert has no schedule."""
    schedule = None if kind == "notify" else "@daily"
    return {"name": name, "schedule": schedule, "action": {"kind": kind, **REQUIRED[kind]}}
