"""The steps of importing crontabs, for ``import crontab`` and ``import machine``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.importing import importing
from everbell.cli.messages import caret_lines, note, say
from everbell.cli.values import field_type
from everbell.client.errors import Forbidden, Invalid
from everbell.compat.crontab import Choices, Crontab, Finding, Owner, files, job_bodies
from everbell.compat.crontab.environment import UNKNOWN, CronEnvironment, cron_environment
from everbell.compat.crontab.model import Dialect
from everbell.compat.crontab.moved import TAG
from everbell.domain.job import Definition, Misfire

if TYPE_CHECKING:
    from everbell.usecases.importing.crontab_jobs import Fitted, Remark

misfire_option = click.option(
    "--misfire",
    type=field_type(Misfire, "policy"),
    help="Runs missed while no node was up: run none, the latest, or all.",
)
overlap_option = click.option(
    "--overlap", type=field_type(Definition, "overlap"), help="If the previous run is still active."
)


def cron_variables(dialect: Dialect, *, is_elsewhere: bool) -> CronEnvironment:
    """Return the variables that the jobs' cron gives them, and print what to know about them."""
    from everbell.usecases.importing.crontab_jobs import about_variables

    found = UNKNOWN if is_elsewhere else cron_environment()
    if dialect == "cron":
        say_remarks(*about_variables(found, is_here=not is_elsewhere))
    return found


def line_jobs(
    read: Sequence[Crontab],
    file: str,
    choices: Choices,
    nodes: Sequence[Any],
    host: str,
    run_on: str | None = None,
    *,
    is_elsewhere: bool = False,
) -> list[dict[str, Any]]:
    """Return a job for each line of a file or directory, with its user and its machine."""
    login = files.user_of(file)
    homes = {} if is_elsewhere else files.home_directories(read, choices.user or login)
    choices = replace(choices, homes=homes, login=login)
    bodies = [body for found in read for body in job_bodies(found, choices)]
    account = "" if choices.as_node else choices.user or login
    importing.place(nodes, bodies, host, run_on, account, "crontab")
    return bodies


def places_of(read: Sequence[Crontab]) -> list[str]:
    """Return the file and line of each job."""
    return [f"{found.source.name}:{entry.line}" for found in read for entry in found.entries]


def fit_lines(bodies: Sequence[Any], stored: Sequence[Any], owner: Owner, **options: Any) -> Fitted:
    """Fit the lines to the stored jobs, and print the remarks. Raises ConflictError."""
    fitted = fit_quietly(bodies, stored, owner, **options)
    say_remarks(*fitted.remarks)
    return fitted


def fit_quietly(
    bodies: Sequence[Any], stored: Sequence[Any], owner: Owner, **options: Any
) -> Fitted:
    """Fit the lines to the stored jobs. Raises ConflictError."""
    from everbell.usecases.importing.crontab_jobs import fit  # --help can do without it

    jobs = {one["name"]: one for one in stored if "copy_of" not in one}
    return fit(bodies, jobs, owner, **options)


def moved_jobs(
    api: Api, owner: Owner, project: str | None, lines: Sequence[Mapping[str, Any]]
) -> list[dict[str, Any]]:
    """Return the crontab's jobs whose lines a move switched off, so that pruning keeps them."""
    from everbell.shapes.job import JobIn
    from everbell.usecases.files.exports import without_defaults

    query = {"owner": str(owner), "tag": TAG}
    here = {job["id"] for job in importing.stored_jobs(api, project or "default", query)}
    names = {line["name"] for line in lines}
    return [
        without_defaults(job, JobIn) | {"project": job["project"]}
        for job in importing.stored_jobs(api, project, query)
        if "copy_of" not in job and not (job["id"] in here and job["name"] in names)
    ]


def add_alerts(api: Api, alerts: Sequence[dict[str, Any]], body: Mapping[str, Any]) -> None:
    """Create the alerts that MAILTO asks for, and warn about each one that is refused."""
    from everbell.usecases.importing.crontab_jobs import new_alert, no_alert

    for alert in alerts:
        try:
            api.call("jobs_apply", body={**body, "jobs": [alert]})
        except (Invalid, Forbidden) as error:
            why = error.fields[0] if error.fields else error
            say_remarks(no_alert(alert, why.message, why.hint))
        else:
            say_remarks(new_alert(alert, dry_run=body["plan"]))


def say_remarks(*remarks: Remark) -> None:
    """Print remarks with their hints."""
    for one in remarks:
        text = "; ".join(filter(None, (one.message, one.option)))
        if one.level == "note":
            note(text)
        else:
            say(f"warning: {text}")
        if one.hint:
            say(f"  hint: {one.hint}")


def report(read: Sequence[Crontab], skipped: Sequence[str], *, notes: bool, general: bool) -> None:
    """Print the findings about the files; the same finding on several lines is printed once.

    ``general``: also those that are true of every crontab.
    """
    printed: set[str] = set()
    for found in read:
        groups: dict[tuple[str, str, str], list[Finding]] = {}
        for one in found.findings:
            is_new = one.line or (general and one.message not in printed)
            if is_new and (notes or one.level != "note"):
                groups.setdefault((one.level, one.message, one.text), []).append(one)
                printed.add(one.message)
        for (level, message, text), same in groups.items():
            numbers = ",".join(str(one.line) for one in same)
            place = f"{found.source.name}:{numbers}: " if same[0].line else ""
            say(f"{level}: {place}{message}")
            for line in caret_lines(text, same[0].column - 1) if text else ():
                say(f"  {line}")
            if same[0].hint:
                say(f"  hint: {same[0].hint}")
    for name in skipped if notes else ():
        note(f"{name} is skipped, as cron does, because of its name")


def finding(found: Crontab, one: Finding) -> dict[str, Any]:
    """Return a finding for JSON output."""
    return {
        "file": found.source.name,
        "line": one.line,
        "column": one.column,
        "level": one.level,
        "code": one.code,
        "message": one.message,
        "hint": one.hint,
    }
