"""``everbell hold``: no new runs start in a scope until the hold is released."""

from __future__ import annotations

import contextlib
from typing import Any, get_args

import click

from everbell.cli.api import Api
from everbell.cli.base import LazyGroup, job_argument, project_option, state
from everbell.cli.connection import connect, get_job, get_project
from everbell.cli.messages import UsageError, say, show_notes
from everbell.cli.output import Column, print_answer, print_record
from everbell.cli.values import TIME, default_help
from everbell.client.errors import ApiError
from everbell.domain.records import Hold, ReleaseChoice

COLUMNS: list[Column] = [
    ("ID", "id"),
    ("SCOPE", "scope"),
    ("TARGET", "target_id"),
    ("REASON", "reason"),
    ("CREATED BY", "who"),
    ("CREATED", "created_at"),
    ("UNTIL", "until"),
    ("MISSED RUNS", "then"),
    ("PAUSES RETRIES", "pause_retries"),
]


def _options(function: Any) -> Any:
    options = (
        click.option("--reason", default="", help="Reason, shown with the hold."),
        click.option("--until", type=TIME, help="Release it automatically: 18:00, 2h."),
        click.option(
            "--then",
            type=click.Choice(get_args(ReleaseChoice)),
            help="With --until: what to do with runs missed during the hold"
            f" {default_help(Hold, 'then')}.",
        ),
        click.option(
            "--pause-retries", is_flag=True, help="Also pause retries until the hold ends."
        ),
    )
    for option in reversed(options):
        function = option(function)
    return function


@click.group(cls=LazyGroup)
def hold() -> None:
    """Pause a job, a project or everything: no new runs start until the hold is released.

    A hold never stops a running job. A run that fails is still retried during the hold, unless you
    add --pause-retries.
    """


@hold.command("all")
@_options
def all_(**options: str | bool | None) -> None:
    """Pause all jobs of all projects."""
    _create(connect(state(), changes=True), {"scope": "all", **options})


@hold.command("project")
@click.argument("key", metavar="PROJECT")
@_options
def project(key: str, **options: str | bool | None) -> None:
    """Pause the jobs of a project."""
    api = connect(state(), changes=True)
    _create(api, {"scope": "project", "target": get_project(api, key)["id"], **options})


@hold.command("job")
@job_argument
@project_option
@_options
def job(key: str, project: str | None, **options: str | bool | None) -> None:
    """Pause a job."""
    api = connect(state(), changes=True)
    _create(api, {"scope": "job", "target": get_job(api, key, project)["id"], **options})


def _create(api: Api, body: dict[str, Any]) -> None:
    if not body["pause_retries"]:
        del body["pause_retries"]  # an older server refuses the field
    answer = api.call("holds_create", body=body)
    print_record(_shown(answer), COLUMNS)
    show_notes(answer)
    say(f"release it with: everbell hold release {answer['data']['id']} --missed once|each|skip")


@hold.command("list")
def list_() -> None:
    """List holds."""
    print_answer(_shown(connect(state(), reads=True).call("holds_list")), COLUMNS)


def _shown(answer: dict[str, Any]) -> dict[str, Any]:
    """Say in tables that a global hold has no single target, whose id would be 0."""
    if state().form not in {"table", "csv"}:
        return answer
    data = answer["data"]
    holds = data if isinstance(data, list) else [data]
    shown = [{**row, "target_id": row["target_id"] or "all jobs"} for row in holds]
    return {**answer, "data": shown if isinstance(data, list) else shown[0]}


@hold.command("release")
@click.argument("hold_id", metavar="[ID]", required=False)
@click.option(
    "--missed",
    type=click.Choice(get_args(ReleaseChoice)),
    required=True,
    help="For each job, run the missed runs once, run each of them, or skip them.",
)
def release(hold_id: str | None, missed: str) -> None:
    """Release a hold, and decide what to do with the runs missed during it.

    Without ID, it releases the only hold. Requested runs that waited start, whatever you decide.
    """
    api = connect(state(), changes=True)
    if hold_id is None:
        ids = [str(row["id"]) for row in api.call("holds_list")["data"]]
        if len(ids) != 1:
            message = f"there are {len(ids)} holds" if ids else "nothing is on hold"
            raise UsageError(
                message, hint="`everbell hold list` shows the ID of each" if ids else ""
            )
        hold_id = ids[0]
    released = api.call("holds_release", hold_id, body={"missed": missed})["data"]
    say(f"hold {hold_id} released; missed runs: {missed}")
    scope = released["scope"]
    # The credential may not read, the job may be gone, or the server may be of an older release.
    with contextlib.suppress(ApiError):
        if scope != "all":
            _show_remaining_hold(api, scope, released["target_id"])


def _show_remaining_hold(api: Api, scope: str, target_id: int) -> None:
    """Name the first hold that still pauses a job or project, if there is one."""
    remaining = api.call("holds_list", query={scope: target_id})["data"]
    if not remaining:
        return
    first = remaining[0]
    paused = {"all": "everything", "project": "the project"}.get(first["scope"], "the job")
    say(f"hold {first['id']} still pauses {paused}; releasing it settles the missed runs")
