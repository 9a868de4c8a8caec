"""``everbell job get``."""

from shlex import join
from typing import TYPE_CHECKING, Any

import click

from everbell.cli.advice import as_typed
from everbell.cli.base import (
    Command,
    job_argument,
    project_option,
    state,
)
from everbell.cli.connection import connect, get_job, job_in_hint
from everbell.cli.hold_notes import (
    hold_text,
    relevant_holds,
)
from everbell.cli.jobs.job import COLUMNS, ping_command, with_explanations
from everbell.cli.jobs.job_status import (
    now_text,
    promised_start,
    read_status,
)
from everbell.cli.jobs.rule_words import RULE_WORDS
from everbell.cli.output import (
    Column,
    cell,
    count,
    print_record,
)
from everbell.domain.jobs.actions import HOME
from everbell.domain.jobs.field_table import JOB_FIELDS
from everbell.domain.jobs.policies import Misfire
from everbell.domain.messages import Do
from everbell.domain.times import duration_text
lazy from everbell.cli.api import Api
lazy from everbell.compat.systemd.conditions import tested_by

if TYPE_CHECKING:
    from everbell.shapes.responses import ActionJson, JobJson, JobStatusJson

_PLAIN_COLUMNS = sorted((field.column, field.path) for field in JOB_FIELDS if field.column)
DETAILS: list[Column] = [
    *COLUMNS[:-1],
    ("STATUS", "last_status"),
    ("PARKED", "parked"),
    ("QUARANTINED", "quarantined"),
    ("OVERRIDE", "override"),
    ("EXCLUDE", "exclude"),
    ("RUN ON", "run_on"),
    ("ACTION", "action"),
    ("REPORT WITH", "report"),
    ("DATA", "data"),
    ("DESCRIPTION", "description"),
    ("CHECK", "check"),
    ("LAST SKIPPED", "last_skipped"),
    ("THEN", "then"),
    ("LIMITS", "limits"),
    ("OVERLAP", "overlap"),
    ("MISFIRE", "misfire.policy"),
    ("RETRY", "retry"),
    ("TIMEOUT", "timeout"),
    ("FAILURES", "failures"),
    ("TAGS", "tags"),
    ("OWNER", "owner"),
    ("VERSION", "version"),
    ("UUID", "uuid"),
    ("CREATED", "created_at"),
    ("UPDATED", "updated_at"),
    ("NEEDS", "needs"),
    ("START URL", "start_url"),
    ("EXPECTS", "expect"),
    *((title, path) for (_, title), path in _PLAIN_COLUMNS),
    ("RETIRED UNTIL", "retired_until"),
]
"""New columns go to the end: programs read the CSV form by position."""


@click.command("get", cls=Command)
@job_argument
@project_option
def get(key: str, project: str | None) -> None:
    """Show a job."""
    api = connect(state(), reads=True)
    answer = api.call("jobs_get", get_job(api, key, project)["id"])
    explained = with_explanations(api, answer["data"])
    if state().form == "table":
        _print_for_people(api, explained)
        return
    if "policies" in explained:
        answer["data"]["policies"] = explained["policies"]
    print_record(answer, DETAILS)


def _print_for_people(api: Api, job: JobJson) -> None:
    """Print a job with its values in words, and with the rows that only people get."""
    status = read_status(api, job)
    zone = job["timezone"]
    holds = relevant_holds(api, job, status)
    data = {**job, **_status_in_words(api, job, status), **_settings_in_words(job)}
    data["now"] = now_text(status, zone)
    data["holds"] = "; ".join(hold_text(hold, zone) for hold in holds)
    data["words"] = job.get("schedule_words")

    following: dict[str, Column] = {
        "STATUS": ("NOW", "now"),
        "NEXT": ("HOLDS", "holds"),
        "OVERRIDE" if job["override"] else "SCHEDULE": ("IN WORDS", "words"),
        "ACTION": ("DIRECTORY", "directory"),
        "MISFIRE": ("SLOTS", "policies.text"),
    }
    columns = []
    for column in DETAILS:
        columns.append(column)
        if column[0] in following:
            columns.append(following[column[0]])
    print_record({"data": data}, columns)


def _status_in_words(api: Api, job: JobJson, status: JobStatusJson) -> dict[str, Any]:
    """Return the fields about a job's last and next run, and about what stops it."""
    is_next_held = status["obstacle"] == "held" and status["next_at"]
    words: dict[str, Any] = {
        "next_run": "on hold" if is_next_held else promised_start(status),
        "failures": job["failures"] or None,
    }
    is_retrying = status["state"] == "retrying" or status["next_kind"] == "retry"
    if status["copy"] or (is_retrying and status["last_at"] != job["last_run"]):
        words["last_run"] = status["last_at"]
        words["last_status"] = status["state"] if status["copy"] else "retrying"
    if job["parked"]:
        resolve = as_typed(Do(f"job resolve {job_in_hint(api, job)}"))
        words["parked"] = f"{job['parked']}; it runs again after: {resolve}"
    if job["quarantined"]:
        words["quarantined"] = f"{job['quarantined']}; it runs on any node that can read it"
    return words


def _settings_in_words(job: JobJson) -> dict[str, Any]:
    """Return the settings of a job that people read differently; None hides a default."""
    fields: dict[str, Any] = dict(job)
    words: dict[str, Any] = {
        name: in_words(fields[name]) for name, in_words in RULE_WORDS.items() if fields.get(name)
    }
    if timeout_s := job["timeout"]:
        words["timeout"] = duration_text(timeout_s)
    if job["delivery"] == "at_least_once":
        words["delivery"] = None
    if job["on_failure"] == {"park_after": 0}:
        words["on_failure"] = None
    policy = job["misfire"]["policy"]
    if policies := job.get("policies"):
        policy = policies["misfire"]
        words["overlap"] = policies["overlap"]
    window_s = job["misfire"]["window"]
    if policy != "skip" and window_s != Misfire().window_s:
        policy += f", up to {duration_text(window_s)} late"
    words["misfire"] = {"policy": policy}
    words["report"] = ping_command(job)
    words["check"] = job["check"] and _action(job["check"])

    action = job["action"]
    # A server that can't read a job sends a command without arguments in its place.
    if action["kind"] == "command" and not action["argv"]:
        return words | {"action": None}
    if action["kind"] in {"command", "script"} and not action["cwd"]:
        words["directory"] = "an empty one; --cwd sets another"
    elif action["kind"] in {"command", "script"} and action["cwd"] == HOME:
        words["directory"] = "its user's home, unless that is missing or holds Everbell's files"
        action = action.copy()
        action["cwd"] = None  # its own row says more than `cwd ~`
    return words | {"action": _action(action)}


def _action(action: ActionJson) -> str:
    """Return an action in one line: what it runs, then its other settings."""
    if conditions := tested_by(action):
        return f"systemd's {', '.join(conditions)}"
    rest: dict[str, Any] = {
        name: value for name, value in action.items() if value not in (None, {}, [], "", False)
    }
    kind = rest.pop("kind")
    if kind == "command":
        shown = join(rest.pop("argv"))
    elif kind == "container":
        place_kind = "service" if "service" in rest else "container"
        place = f"{place_kind} {rest.pop(place_kind)}"
        argv = rest.pop("argv", ())
        verb = "restart" if rest.pop("restart", False) else "start"
        shown = f"{join(argv)} in {place}" if argv else f"{verb} {place}"
    elif kind == "http":
        shown = f"{rest.pop('method', 'POST')} {rest.pop('url')}"
        for name, value in rest.pop("tls", {}).items():
            if value:
                rest[f"tls.{name}"] = value if value.startswith("${") else "(PEM text)"
        rest |= {f"oauth.{name}": value for name, value in rest.pop("oauth", {}).items() if value}
    elif kind == "script":
        shown = f"script of {count(len(rest.pop('text').splitlines()), 'line')}"
    elif kind == "external":
        shown = f"runs elsewhere, and reports within {duration_text(rest.pop('grace'))}"
        del rest["url_number"]
    elif kind == "notify":
        shown = f"message to {', '.join(rest.pop('to'))}"
    else:
        shown = kind
    return ", ".join([shown, *(f"{name} {cell(value)}" for name, value in rest.items())])
