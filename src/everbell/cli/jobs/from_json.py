"""``everbell job import``."""

from pathlib import Path

import click

from everbell.cli.base import (
    Command,
    project_option,
    state,
)
from everbell.cli.connection import connect
from everbell.cli.input_files import JOBS, read_text
from everbell.cli.jobs.holidays import CalendarFiles
from everbell.cli.jobs.job import COLUMNS
from everbell.cli.messages import show_notes
from everbell.cli.output import (
    print_answer,
)
from everbell.cli.values import ExistingFile, read_json
from everbell.domain.errors import UsageError


@click.command("import", cls=Command)
@click.argument("file", type=ExistingFile(allow_dash=True))
@project_option
def import_(file: str, project: str | None) -> None:
    """Create jobs from a JSON file (- = stdin) with an object or a list."""
    document = read_json(read_text(file), "stdin" if file == "-" else file, JOBS)
    jobs = document if isinstance(document, list) else [document]
    if not all(isinstance(job, dict) for job in jobs):
        raise UsageError("jobs must be JSON objects", hint='[{"name": ..., "schedule": ...}, ...]')
    calendars = CalendarFiles(Path(file).parent)
    for job in jobs:
        calendars.fill(job)
    if project:
        jobs = [{"project": project, **job} for job in jobs]
    answer = connect(state(), changes=True).call("jobs_create", body=jobs)
    show_notes(answer)
    print_answer(answer, COLUMNS)
