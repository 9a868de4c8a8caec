"""Fits the jobs of a crontab to the stored jobs, which are given by name."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import count as numbers
from pathlib import PurePath
from typing import Any

from everbell.cli.api import Api
from everbell.cli.messages import note, say
from everbell.cli.output import count
from everbell.client.errors import Forbidden, Invalid
from everbell.compat.crontab import Line, Owner, Stored, settle_names
from everbell.compat.crontab.mail import alert_body, set_mail_tag
from everbell.compat.crontab.reimport import match_lines, merged
from everbell.domain.errors import ConflictError


def name_jobs(
    bodies: Sequence[dict[str, Any]],
    jobs: Mapping[str, Any],
    owner: Owner,
    *,
    take_over: bool | None,
) -> bool:
    """Give each line the name of its job, or a free one; return whether some jobs change owners.

    Raises ConflictError for jobs that the same crontab has under another owner already.
    """
    own = {name: job for name, job in jobs.items() if job["owner"] == str(owner)}
    matched = match_lines(bodies, list(own.values()))
    for index, name in matched.items():
        bodies[index]["name"] = name
    new = [body for index, body in enumerate(bodies) if index not in matched]
    taken = jobs.keys() | {body["name"] for body in bodies}
    # The first release stored only the file name as the owner, and named jobs by their commands.
    first = f"crontab:{PurePath(owner.path).name}"
    old = {_line(job).argv: name for name, job in jobs.items() if job["owner"] == first}
    for body in new:
        name = body["name"] = old.pop(_line(body).argv, body["name"])
        if name in own:
            body["name"] = next(it for n in numbers(2) if (it := f"{name}-{n}") not in taken)
            taken.add(body["name"])
    stored = {name: Stored(job["owner"], _line(job)) for name, job in jobs.items()}
    stored |= dict.fromkeys(own, Stored("", Line(())))  # only their names matter now
    wanted = [(body["name"], _line(body)) for body in new]
    settled = settle_names(wanted, stored, owner, copy=take_over is False)
    if settled.same and take_over is None:
        name, more = settled.same[0], len(settled.same) - 1
        which = f"`{name}` and {count(more, 'other job')} were" if more else f"`{name}` was"
        message = f"{which} imported from the same crontab as {stored[name].owner}"
        hint = "if it was moved, add --take-over; to run both copies, add --no-take-over"
        raise ConflictError(message, hint=hint)
    for body, name in zip(new, settled.names, strict=True):
        if name != body["name"]:
            if there := stored.get(body["name"]):
                whose = f" of {there.owner}" if there.owner else ""
                note(f"there is already a job `{body['name']}`{whose}; this one is named `{name}`")
            body["name"] = name
    return bool(take_over) or settled.adopted


def keep_additions(
    bodies: list[dict[str, Any]], jobs: Mapping[str, Any], *, has_delivery: bool
) -> None:
    """Add to each body what its stored job has and a crontab can't set, such as a timeout.

    The tag for MAILTO joins the stored tags.
    """
    from everbell.services.exports import without_defaults
    from everbell.shapes.job import JobIn

    for index, line in enumerate(bodies):
        if job := jobs.get(line["name"]):
            bodies[index] = merged(line, without_defaults(job, JobIn), has_delivery=has_delivery)
        set_mail_tag(bodies[index])


def add_alerts(
    api: Api,
    bodies: Sequence[dict[str, Any]],
    jobs: Mapping[str, Any],
    project: str | None,
    *,
    dry_run: bool,
) -> None:
    """Create the alerts that MAILTO asks for, and warn about each one that is refused."""
    alerts = {alert["name"]: alert for body in bodies if (alert := alert_body(body))}
    for name, alert in alerts.items():
        if name in jobs:
            continue
        to = ", ".join(alert["action"]["to"])
        request = {"jobs": [alert], "plan": dry_run} | ({"project": project} if project else {})
        try:
            api.call("jobs_apply", body=request)
        except (Invalid, Forbidden) as error:
            say(f"warning: MAILTO has no effect for {to}: {error.message}")
            say("  hint: fix this and import again, or see `everbell alert create --help`")
        else:
            note(f"the alert `{name}` {'would mail' if dry_run else 'mails'} the output to {to}")


def report_other_jobs(
    bodies: Sequence[dict[str, Any]], jobs: Mapping[str, Any], owner: Owner, *, prune: bool
) -> None:
    """Warn about the crontab's jobs that have no line, and others that run a line's command."""
    names = {body["name"] for body in bodies}
    lines = {(_line(body)[:2], body.get("run_on") or ""): body["name"] for body in bodies}
    for name, job in jobs.items():
        if name in names or not job["enabled"]:
            continue
        if job["owner"] != str(owner):
            if twin := lines.get((_line(job)[:2], job.get("run_on") or "")):
                say(f"warning: `{twin}` has the same command as the job `{name}`; both run it")
        elif not prune:
            say(f"warning: `{name}` has no line any more, but still runs; --prune removes it")


def _line(job: Mapping[str, Any]) -> Line:
    action = job["action"]
    argv = tuple(action.get("argv") or ())
    return Line(argv, action.get("user") or "", action.get("cwd") or "")
