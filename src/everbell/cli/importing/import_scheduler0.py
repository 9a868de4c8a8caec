"""``everbell import scheduler0``: takes over the projects, jobs and API keys of Scheduler0."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from everbell.cli.api import Api
from everbell.cli.base import Command, state
from everbell.cli.connection import connect
from everbell.cli.files.apply_parts import POINTER
from everbell.cli.importing import importing
from everbell.cli.importing.foreign_database import read_rows
from everbell.cli.messages import note, say
from everbell.cli.output import count, print_json
from everbell.client.errors import Conflict, Invalid
from everbell.core.importing import local_zone
from everbell.domain.errors import UsageError
lazy from everbell.compat.scheduler0 import database as importer

if TYPE_CHECKING:
    from everbell.shapes.responses import PlanJson


BATCH_SIZE = 500
"""How many Scheduler0 jobs are sent in one request."""


@click.command(cls=Command)
@click.argument("directory", metavar="DIR")
@click.option("--tz", help="Time zone of jobs that have none (default: this machine's).")
@click.option("--dry-run", is_flag=True, help="Only show what would be imported.")
def scheduler0(directory: str, tz: str | None, *, dry_run: bool) -> None:
    """Import the projects, jobs and API keys of Scheduler0. DIR is the directory where it runs.

    Importing the same directory again changes nothing.
    """
    databases = [
        file for pattern in importer.FILES for file in sorted(Path(directory).glob(pattern))
    ]
    if not databases:
        hint = "name the directory with `config.yml`; the database is `db.db` in a directory below"
        raise UsageError(f"{directory} has no Scheduler0 database", hint=hint)
    projects, rows, credentials = [
        read_rows(str(databases[0]), query) for query in importer.QUERIES
    ]
    if any("callback_url" not in row for row in rows):
        message = f"{databases[0]} is from a version of Scheduler0 that can't be imported"
        raise UsageError(message, hint="read the jobs with its API, and create them here with ours")

    api = connect(state(), changes=not dry_run)
    names = _make_projects(api, projects, dry_run=dry_run)
    stored = {job["uuid"]: job["name"] for job in importing.stored_jobs(api, None)}
    bodies, uuids = importer.job_bodies(rows, tz or local_zone(), names, stored, note)
    total = _apply_valid(api, bodies, uuids, dry_run=dry_run)

    added_keys = 0
    if not dry_run:
        for old_id, key_body in importer.api_keys(credentials):
            if _add_key(api, old_id, key_body):
                added_keys += 1

    if state().form != "table":
        print_json({"data": {**total, "jobs": bodies, "api_keys": added_keys}, "success": True})
        return
    importing.show_jobs({"data": total, "success": True}, bodies)
    if added_keys:
        say(f"{count(added_keys, 'API key')} added, with the scopes read, run and write")
    if total["applied"] and total["added"]:
        say("next: stop Scheduler0, or the jobs run twice")


def _make_projects(
    api: Api, projects: Sequence[dict[str, Any]], *, dry_run: bool
) -> dict[int, str]:
    """Create the projects that are missing. Return the names of all that exist, by their old id."""
    names = {project["name"] for project in api.pages("projects_list", {})["data"]}
    for project in projects:
        if project["name"] not in names and not dry_run:
            body = {"name": project["name"], "description": project["description"]}
            names.add(api.call("projects_create", body=body)["data"]["name"])
    return {project["id"]: project["name"] for project in projects if project["name"] in names}


def _apply_valid(
    api: Api, bodies: Sequence[dict[str, Any]], uuids: Mapping[str, str], *, dry_run: bool
) -> PlanJson:
    """Apply jobs in parts, and report those that are not valid. Return the steps and counts."""
    parts = []
    waiting = list(bodies)
    while waiting:
        batch = waiting[:BATCH_SIZE]
        batch_uuids = {body["name"]: uuids[body["name"]] for body in batch}
        body = {"jobs": batch, "owner": "scheduler0", "prune": False, "uuids": batch_uuids}
        try:
            data = api.call("jobs_apply", body={**body, "plan": dry_run})["data"]
        except Invalid as error:
            # One invalid job fails the whole request. Drop those jobs, and try the rest again.
            problems = _problems_by_job(error)
            if not problems:
                raise
            for index, why in sorted(problems.items(), reverse=True):
                note(f"not imported: `{batch[index]['name']}`: {why}")
                del waiting[index]
            continue
        parts.append(data)
        del waiting[:BATCH_SIZE]
    return importing.total_of(parts, dry_run=dry_run)


def _problems_by_job(error: Invalid) -> dict[int, str]:
    """Return a problem of each invalid job, by the job's index in the request."""
    problems = {}
    for problem in error.fields:
        if job_pointer := POINTER.match(problem.pointer):
            index = int(job_pointer[1])
            field = problem.pointer[job_pointer.end() + 1 :]
            problems[index] = f"{field} {problem.message} ({problem.hint})"
    return problems


def _add_key(api: Api, old_id: int, body: dict[str, Any]) -> bool:
    """Keep an API key that programs use. Return whether it is new here."""
    try:
        api.call("credentials_create", body=body)
    except Conflict:
        return False
    except Invalid as error:
        note(f"not imported: API key {old_id}: {error.message}")
        return False
    return True
