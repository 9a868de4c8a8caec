"""The steps of importing crontabs, for ``import crontab`` and ``import machine``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

import click
from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.importing import importing
from everbell.cli.messages import caret_lines, note, say, say_verbatim
from everbell.cli.values import field_type
from everbell.client.errors import Forbidden, Invalid
from everbell.compat.crontab import Choices, Crontab, Finding, Owner, files, job_bodies
from everbell.compat.crontab.environment import UNKNOWN, CronEnvironment, cron_environment
from everbell.compat.crontab.model import Dialect
from everbell.compat.crontab.moved import TAG
from everbell.domain.job import Definition, Misfire

if TYPE_CHECKING:
    from everbell.cli.responses import JobJson, NodeJson
    from everbell.usecases.importing.crontab_jobs import Fitted, Remark

misfire_option = click.option(
    "--misfire",
    type=field_type(Misfire, "policy"),
    help="Runs missed while no node was up: run none, the latest, or all."
    " Choose all if each run covers its own period.",
)
overlap_option = click.option(
    "--overlap", type=field_type(Definition, "overlap"), help="If the previous run is still active."
)


def cron_variables(dialect: Dialect, *, is_elsewhere: bool) -> CronEnvironment:
    """Return the variables that the jobs' cron gives them, and print what to know about them."""
    from everbell.usecases.importing.crontab_jobs import about_variables

    environment = UNKNOWN if is_elsewhere else cron_environment()
    if dialect == "cron":
        say_remarks(*about_variables(environment, is_here=not is_elsewhere))
    return environment


def line_jobs(
    crontabs: Sequence[Crontab],
    file: str,
    choices: Choices,
    nodes: Sequence[NodeJson],
    host: str,
    run_on: str | None = None,
    *,
    is_elsewhere: bool = False,
) -> list[dict[str, Any]]:
    """Return a job for each line of a file or directory, with its user and its machine."""
    login = files.user_of(file)
    homes = {} if is_elsewhere else files.home_directories(crontabs, choices.user or login)
    choices = replace(choices, homes=homes, login=login)
    bodies = [body for crontab in crontabs for body in job_bodies(crontab, choices)]
    account = "" if choices.as_node else choices.user or login
    importing.assign_machine_and_user(nodes, bodies, host, run_on, account, "crontab")
    return bodies


def origins_of(crontabs: Sequence[Crontab]) -> list[str]:
    """Return the file and line of each job."""
    return [
        f"{crontab.source.name}:{entry.line}" for crontab in crontabs for entry in crontab.entries
    ]


def fit_lines(
    bodies: Sequence[Any], stored: Sequence[JobJson], owner: Owner, **options: Any
) -> Fitted:
    """Fit the lines to the stored jobs, and print the remarks. Raises ConflictError."""
    fitted = fit_quietly(bodies, stored, owner, **options)
    say_remarks(*fitted.remarks)
    return fitted


def fit_quietly(
    bodies: Sequence[Any], stored: Sequence[JobJson], owner: Owner, **options: Any
) -> Fitted:
    """Fit the lines to the stored jobs. Raises ConflictError."""
    from everbell.usecases.importing.crontab_jobs import fit  # --help can do without it

    jobs = {job["name"]: job for job in stored if "copy_of" not in job}
    return fit(bodies, jobs, owner, **options)


def jobs_of_commented_lines(stored: Sequence[JobJson], owner: Owner) -> set[str]:
    """Return the names of a crontab's moved jobs whose line is still a comment."""
    names = {
        job["uuid"]: job["name"]
        for job in stored
        if job["owner"] == str(owner) and TAG in job["tags"]
    }
    if not names:
        return set()
    from everbell.cli.importing.moving import originals, record  # --help can do without them

    moves = [move for move in record.load() if any(job.uuid in names for job in move.jobs)]
    jobs_off = [job for move in moves for job in originals.jobs_off(move)]
    return {names[job.uuid] for job in jobs_off if job.uuid in names}


def moved_jobs(
    api: Api, owner: Owner, project: str | None, lines: Sequence[Mapping[str, Any]]
) -> list[dict[str, Any]]:
    """Return the crontab's jobs whose lines a move switched off, so that pruning keeps them."""
    from everbell.shapes.job import JobIn
    from everbell.usecases.files.exports import without_defaults

    query = {"owner": str(owner), "tag": TAG}
    ids_in_project = {job["id"] for job in importing.stored_jobs(api, project or "default", query)}
    names = {line["name"] for line in lines}
    return [
        without_defaults(job, JobIn) | {"project": job["project"]}
        for job in importing.stored_jobs(api, project, query)
        if "copy_of" not in job and not (job["id"] in ids_in_project and job["name"] in names)
    ]


def add_alerts(api: Api, alerts: Sequence[dict[str, Any]], body: Mapping[str, Any]) -> None:
    """Create the alerts that MAILTO asks for, and warn about each one that is refused."""
    from everbell.usecases.importing.crontab_jobs import new_alert, no_alert

    for alert in alerts:
        try:
            api.call("jobs_apply", body={**body, "jobs": [alert]})
        except (Invalid, Forbidden) as error:
            problem = error.fields[0] if error.fields else error
            say_remarks(no_alert(alert, problem.message, problem.hint))
        else:
            say_remarks(new_alert(alert, dry_run=body["plan"]))


def say_remarks(*remarks: Remark) -> None:
    """Print remarks with their hints."""
    for remark in remarks:
        text = "; ".join(filter(None, (remark.message, remark.option)))
        if remark.level == "note":
            note(text)
        else:
            say(f"warning: {text}")
        if remark.hint:
            say(f"  hint: {remark.hint}")


def report(
    crontabs: Sequence[Crontab], skipped: Sequence[str], *, notes: bool, general: bool
) -> None:
    """Print the findings about the files; the same finding on several lines is printed once.

    ``general``: also those that are true of every crontab.
    """
    printed: set[str] = set()
    for crontab in crontabs:
        groups: dict[tuple[str, str, str], list[Finding]] = {}
        for notice in crontab.findings:
            is_specific = notice.line or notice.level == "error"
            is_new = is_specific or (general and notice.message not in printed)
            if is_new and (notes or notice.level != "note"):
                groups.setdefault((notice.level, notice.message, notice.text), []).append(notice)
                printed.add(notice.message)
        for group in groups.values():
            _say_findings(crontab, group)
    if notes:
        for name in skipped:
            note(f"{name} is skipped, as cron does, because of its name")


def _say_findings(crontab: Crontab, equal_findings: Sequence[Finding]) -> None:
    """Print the first of equal findings, with the line numbers of all."""
    first = equal_findings[0]
    numbers = ",".join(str(notice.line) for notice in equal_findings)
    origin = f"{crontab.source.name}:{numbers}: " if first.line else ""
    say(f"{first.level}: {origin}{first.message}")
    if first.text:
        for line in caret_lines(first.text, first.column - 1):
            say_verbatim(f"  {line}")
    if first.hint:
        say(f"  hint: {first.hint}")


def finding(crontab: Crontab, notice: Finding) -> dict[str, Any]:
    """Return a finding for JSON output."""
    return {
        "file": crontab.source.name,
        "line": notice.line,
        "column": notice.column,
        "level": notice.level,
        "code": notice.code,
        "message": notice.message,
        "hint": notice.hint,
    }
