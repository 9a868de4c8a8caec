"""``everbell job list``."""

import sys
from typing import TYPE_CHECKING, Any

import click

from everbell.cli.base import (
    Command,
    project_option,
    state,
)
from everbell.cli.connection import connect
from everbell.cli.hold_notes import (
    holds_in_list,
    note_holds,
)
from everbell.cli.jobs.job import COLUMNS
from everbell.cli.jobs.job_status import (
    list_with_status,
    promised_start,
    status_cell,
)
from everbell.cli.output import (
    Column,
    local_time,
    print_answer,
)
from everbell.core.importing import local_zone
from everbell.domain.jobs.tags import AT_BOOT, tag_facts
lazy from everbell.domain.schedule.own_bounds import text_in_use

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson

_PIPED: list[Column] = [
    ("OVERRIDE", "override"),
    ("STATE", "status.state"),
    ("OBSTACLE", "status.obstacle"),
    ("NEXT_AT", "status.next_at"),
]
"""What a piped list appends. Scripts read its other columns, so those keep their raw values."""


@click.command("list", cls=Command)
@project_option
@click.option("--search", help="Part of the name.")
@click.option("--grep", "text", help="Text in the name, description, command, script or URL.")
@click.option("--enabled/--disabled", "enabled", default=None, help="Only enabled, or disabled.")
@click.option("--parked", is_flag=True, default=None, help="Only parked jobs.")
@click.option("--failing", is_flag=True, default=None, help="Only jobs that failed or are stalled.")
@click.option("--finished", is_flag=True, default=None, help="Only one-time jobs that are done.")
@click.option("--tag", help="Only jobs with this tag; with `!TAG`, only jobs without it.")
@click.option("--limit", metavar="N", type=click.IntRange(1), default=1000, show_default=True)
def list_(limit: int, **query: Any) -> None:
    """List jobs."""
    api = connect(state(), reads=True)
    columns = [*COLUMNS, ("TAGS", "tags")]
    if state().form == "table":
        answer = list_with_status(api, query, limit)
        if not sys.stdout.isatty():
            columns += _PIPED
    else:
        answer = api.pages("jobs_list", query, limit)
    zones = {row["timezone"] for row in answer["data"]}
    zone = zones.pop() if len(zones) == 1 else local_zone()
    print_answer(answer, columns, lambda job: _list_row(job, zone))
    if state().form == "table":
        note_holds(holds_in_list(api, answer["data"]), zone)


def _list_row(job: JobJson, zone: str) -> dict[str, Any]:
    """Return a job as the table of jobs shows it."""
    row = _with_status_in_words(job) | _in_zone(job, zone)
    sends_messages = job["action"]["kind"] == "notify"
    if sends_messages and not row["schedule"]:
        row["schedule"] = "(alert)"
    elif tag_facts(job["tags"]).at_boot and not row["schedule"]:
        row["schedule"] = AT_BOOT
    return row


def _in_zone(job: JobJson, zone: str) -> dict[str, Any]:
    """Return the fields with which a table shows a job's times and schedule in ``zone``."""
    text = job["schedule"] or ""
    if override := job["override"]:
        text = f"{text_in_use(text, override)} (override)"
    schedule = " ".join(local_time(word, zone) for word in text.split())
    return {"schedule": schedule, "timezone": zone, "own_timezone": job["timezone"]}


def _with_status_in_words(job: JobJson) -> dict[str, Any]:
    """Return a job whose columns for the last run, the next run and the state show its status."""
    status = job["status"]
    return {
        **job,
        "last_run": status["last_at"],
        "next_run": promised_start(status),
        "last_status": status_cell(status),
        # The status covers these three. The last two would otherwise win in its column.
        "enabled": "",
        "parked": "",
        "quarantined": "",
    }
