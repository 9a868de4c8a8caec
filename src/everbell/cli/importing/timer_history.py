"""Recognizes the jobs of earlier imports of timers, so that each timer keeps one enabled job.

No field of a job names its timer. But the import named the job after it, and the job's history
still has that *first name* after a rename.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from everbell.cli.api import Api
from everbell.cli.messages import note, plain
from everbell.importing.timer_jobs import command_of

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson


def first_names(api: Api, stored: Mapping[str, JobJson], owner: str) -> dict[str, str]:
    """Return the first name of each job of an owner, by its current name."""
    return {name: _first_name(api, job) for name, job in stored.items() if job["owner"] == owner}


def _first_name(api: Api, job: JobJson) -> str:
    versions = api.pages("jobs_versions", {}, key=job["id"])["data"] if job["version"] > 1 else []
    for version in sorted(versions, key=lambda version: version["version"]):
        for change in version["fields"]:
            if change["field"] == "name" and change["before"]:
                return str(change["before"])
    return job["name"]


def repeating_jobs(
    bodies: Sequence[Mapping[str, Any]],
    stored: Mapping[str, JobJson],
    first: Mapping[str, str],
    taken: Collection[str],
) -> list[JobJson]:
    """Return the enabled jobs that would repeat the work of one timer, whose jobs are ``bodies``.

    That is a job such as ``backup-2`` if the timer now needs fewer jobs, and a renamed job beside
    which release 1.13 has imported its timer again. The ``taken`` names belong to timers.
    """
    main = bodies[0]
    main_names = {main["name"], first.get(main["name"], main["name"])}
    # The stored job has the command from before an edit of the service.
    forms = [main, stored.get(main["name"], main)]
    commands = {command_of(form) for form in forms}
    schedules = {form["schedule"] for form in forms}
    repeating = []
    for name, first_name in first.items():
        job = stored[name]
        if name in taken or not job["enabled"] or command_of(job) not in commands:
            continue
        stem, _, number = first_name.rpartition("-")
        is_part = stem in main_names and number.isdigit()
        is_twin = first_name in main_names and job["schedule"] in schedules
        if is_part or (is_twin and main.get("enabled", True)):
            repeating.append(job)
    return repeating


def disable(api: Api, jobs: Sequence[JobJson], *, dry_run: bool) -> None:
    """Disable the jobs that repeat the work of a timer's job, or only say so."""
    for job in jobs:
        if not dry_run:
            api.call("jobs_disable", job["uuid"])
        verb = "the import will disable" if dry_run else "disabled"
        note(plain(f"{verb} `{job['name']}`, because another job does the work of its timer"))
