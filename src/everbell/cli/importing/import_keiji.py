"""``everbell import keiji``: turns the tasks in keiji's database into jobs."""

from pathlib import Path

import click

from everbell import presence
from everbell.cli.base import Command, project_option, state
from everbell.cli.connection import connect
from everbell.cli.files.apply import send
from everbell.cli.importing import importing
from everbell.cli.importing.foreign_database import read_rows
from everbell.cli.input_files import read_text
from everbell.cli.messages import note, say
from everbell.cli.output import print_json
from everbell.config.limited_files import CONFIGURATION
from everbell.domain.errors import UsageError
lazy from everbell.compat import keiji as importer


@click.command(cls=Command)
@click.argument("database", required=False)
@project_option
@click.option("--tz", help="Time zone of the schedules (default: from keiji's settings).")
@click.option("--dry-run", is_flag=True, help="Only show what would be imported.")
def keiji(database: str | None, project: str | None, tz: str | None, *, dry_run: bool) -> None:
    """Import the tasks of keiji. DATABASE is its file or URL (default: as in its settings).

    Jobs keep the IDs of their tasks, so that keiji's programs can still control them.
    """
    file = Path.home() / importer.SETTINGS
    settings = (
        importer.read_settings(read_text(str(file), CONFIGURATION)) if presence.exists(file) else {}
    )
    tasks = read_rows(importer.database_url(database, settings, Path.home()), importer.TASKS)
    if not tasks:
        raise UsageError("keiji has no tasks", hint="`keiji task --get` lists them")

    api = connect(state(), changes=not dry_run)
    project = importing.target_project(api, project)
    names = {job["uuid"]: job["name"] for job in importing.stored_jobs(api, project or "default")}
    try:
        bodies, uuids = importer.job_bodies(
            tasks, tz or settings.get("TIME_ZONE", importer.TIMEZONE), names
        )
    except ValueError as error:
        raise UsageError(str(error)) from None

    # In a cluster, set `run_on`, so that the commands keep running on this machine.
    importing.bind(api.call("nodes_list")["data"], bodies, state().host())
    body = importing.request_fields(project, dry_run=dry_run)
    body |= {"jobs": bodies, "owner": f"keiji:{state().host()}", "prune": False, "uuids": uuids}
    answer = send(api, body, [f"task `{task['name']}`" for task in tasks])

    if state().form != "table":
        print_json({**answer, "data": {**answer["data"], "jobs": bodies}})
        return
    for task in tasks:
        if task["is_error"]:
            note(f"`{task['name']}` failed in keiji, so its job is disabled")
    importing.show_jobs(answer, bodies)
    if answer["data"]["applied"] and answer["data"]["added"]:
        say("next: stop keiji's scheduler, or they run twice; `bus.enabled` replaces its bus")
        say("with `bus.stop_restarts`, a stopped task starts again at once, as in keiji")
