"""``everbell audit``."""

from typing import TYPE_CHECKING, Any

import click

from everbell.cli.base import Command, project_option, state
from everbell.cli.connection import connect, get_job
from everbell.cli.messages import note
from everbell.cli.output import Column, print_answer
from everbell.domain.errors import UsageError

if TYPE_CHECKING:
    from everbell.shapes.responses import AuditJson

MAX_ENTRIES = 100_000
_COLUMNS: list[Column] = [
    ("ID", "id"),
    ("AT", "at"),
    ("WHO", "who"),
    ("WHAT", "what"),
    ("TARGET", "target"),
    ("JOB", "job"),
    ("REASON", "reason"),
    ("ADDRESS", "address"),
]


@click.command("audit", cls=Command)
@click.option("--who", metavar="NAME", help="Only changes by this person or API key.")
@click.option("--kind", metavar="KIND", help="Only this kind of thing: job, run, secret, hold, ...")
@click.option(
    "--target",
    metavar="ID",
    help="Only the thing with this id or name; for a job's name, use --job.",
)
@click.option("--job", "job_key", metavar="JOB", help="Only changes of this job.")
@project_option
@click.option(
    "--limit", metavar="N", type=click.IntRange(1, MAX_ENTRIES), default=50, show_default=True
)
@click.option(
    "--cursor", metavar="ID", type=click.IntRange(1), help="Only entries before this one."
)
def audit(job_key: str | None, project: str | None, limit: int, **query: Any) -> None:
    """List who changed what, latest first.

    It needs the scope `admin`. --project only says where to look for --job.
    """
    if job_key is not None and (query["kind"] or query["target"]):
        raise UsageError("--job can't be used with --kind or --target")
    source = click.get_current_context().get_parameter_source("project")
    if job_key is None and source is click.core.ParameterSource.COMMANDLINE:
        raise UsageError("--project needs --job", hint="the log can't be filtered by project")

    api = connect(state(), reads=True)
    if job_key is not None:
        query |= {"kind": "job", "target": get_job(api, job_key, project)["id"]}
    answer = api.pages("audit_list", query, limit)
    if state().form != "table":
        print_answer(answer, _COLUMNS)
        return
    print_answer({"data": list(map(_row, answer["data"]))}, _COLUMNS)
    if cursor := answer["page"].get("next"):
        note(f"there are older entries; add `--cursor {cursor}`, or raise --limit")


def _row(entry: AuditJson) -> dict[str, Any]:
    is_of_deleted_job = "job" in entry and entry["job"] is None
    return {**entry, "job": "(deleted)"} if is_of_deleted_job else dict(entry)
