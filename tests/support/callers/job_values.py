"""The values with which tests try each field of a job, and the jobs and changes made of them.

A new field needs a row in ``VALUES``, and its default in ``STORED_DEFAULTS``. The first value of a
row is the field's example, and must differ from the default. Further values should be awkward.

Fields have the dotted names of ``support.life.tables.fields``: those of an action begin with its
kind. A value in ``VALUES`` is valid alone, but not beside every other.
"""

from typing import Any, NamedTuple

from everbell.domain.jobs import actions, policies
from everbell.domain.jobs.definition import Definition, Pin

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
SECRETS = ("CA", "CLIENT")
"""The names of the secrets that values refer to."""
TLS = {"ca": "${secret.CA}", "client": "${secret.CLIENT}"}
OAUTH = {
    "token_url": "https://login.example.com/token",
    "client_id": "cron",
    "client_secret": "${secret.CLIENT}",
}
FULL_OAUTH = OAUTH | {"scope": "read write", "audience": "billing", "resource": "urn:billing"}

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
    "max_memory": ["512M", "1.5 GiB"],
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
    **_inside("http", {"template": [True, False], "tls": [TLS, {"ca": TLS["ca"]}]}),
    "http.oauth": [FULL_OAUTH, OAUTH],
    **_inside("command", {"argv": _COMMANDS, **_STARTED_HERE}),
    **_inside("script", {"text": ["#!/bin/sh\r\ndate\r\ndate\r\n", "\ndate"], "args": _ARGUMENTS}),
    **_inside("script", {"interpreter": ["bash"], **_STARTED_HERE}),
    **_inside("container", {"container": ["web"], "service": ["shop/db"], "restart": [True]}),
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
    "max_memory": "512",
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
EXAMPLES = {field: values[0] for field, values in VALUES.items()}
EXAMPLES |= {"owner": "jobs.toml", "start_url_number": 2}
"""One value for each field, including two that random changes must leave alone."""

_PROCESS_DEFAULTS = {"cwd": None, "env": {}, "user": None, "umask": None, "keep_background": False}
# What an omitted field means in every database. Add new fields; never change a value.
STORED_DEFAULTS = {
    Definition: {
        "description": "", "schedule": None, "override": None, "exclude": (), "timezone": "UTC",
        "start_us": None, "end_us": None, "anchor_us": None, "repeat": True, "jitter_s": 0,
        "dst": policies.Dst(), "week_start": "monday", "misfire": policies.Misfire(),
        "overlap": "skip",
        "max_running": 1, "retry": None, "timeout_s": None, "on_failure": policies.OnFailure(),
        "delivery": "at_least_once", "data": None, "check": None, "then": (), "limits": (),
        "tags": (), "owner": "", "run_on": "", "needs": None, "start_by_url": False,
        "start_url_number": 1, "then_rights": {}, "leftovers": None,
        "on_day_off": None, "expect": None, "pins": (), "first_day": None,
        "date_variables": (), "max_memory": None,
    },
    Pin: {"name": "", "at_us": None, "calendar_us": None, "is_shared": False},
    actions.HttpAction: {
        "method": "POST", "headers": {}, "success": ("2xx",), "batch": False,
        "format": "everbell", "body": None, "template": False, "tls": None, "oauth": None,
    },
    actions.OAuth: {"scope": None, "audience": None, "resource": None},
    actions.Tls: {"ca": None, "client": None},
    actions.CommandAction: _PROCESS_DEFAULTS,
    actions.ScriptAction: {"interpreter": "", "args": (), **_PROCESS_DEFAULTS},
    actions.ContainerAction: {
        "container": "", "service": "", "argv": (), "cwd": None, "env": {}, "user": None,
        "restart": False,
    },
    actions.PythonAction: {"args": (), "kwargs": {}, "mode": "auto", "app": "", "retired": ""}
    | {"of": "", "own_kwargs": ()},
    actions.QueueAction: {"data": None, "max_length": None},
    actions.ExternalAction: {"grace_s": 3600, "url_number": 1},
    actions.NotifyAction: {
        "on": ("failure", "recovered", "parked", "missed", "late", "long"), "after": 1,
        "jobs": (), "tags": (), "per_hour": 30, "quiet": "",
    },
    policies.Misfire: {"policy": "latest", "window_s": 604_800, "max_catch_up": 100},
    policies.Retry: {
        "max": 0, "delay_s": 1, "multiplier": 1, "cap_s": 3600, "jitter": 0,
        "on": ("failed", "timed_out"),
    },
    policies.Dst: {"gap": "run_after", "overlap": "first"},
    policies.OnFailure: {"park_after": 0},
    policies.Then: {"on": "success", "delay_s": 0},
    policies.Expect: {"codes": None, "min_duration_s": None, "text": None, "no_text": None},
    policies.Needs: {"wait_s": 21_600},
}  # fmt: skip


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


def optional_settings() -> dict[str, Any]:
    """Return an example of each top-level field of a job, except its name, project and action.

    The example of a record, such as ``retry``, has all of its fields.
    """
    settings: dict[str, Any] = {}
    for field, value in EXAMPLES.items():
        settings = Change(field, value).applied_to(settings)
    del settings["action"]
    return settings


def smallest_job(kind: str, name: str = "j") -> dict[str, Any]:
    """Return the body of a job with only what it needs. An alert has no schedule."""
    schedule = None if kind == "notify" else "@daily"
    return {"name": name, "schedule": schedule, "action": {"kind": kind, **REQUIRED[kind]}}
