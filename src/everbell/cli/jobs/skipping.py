"""``everbell job skip-next``, ``run-instead`` and ``unskip``."""

from typing import TYPE_CHECKING, Any, Literal

import click

from everbell.cli.base import Command, job_argument, project_option, questions_option, state
from everbell.cli.connection import connect, get_job
from everbell.cli.jobs.running import show_run
from everbell.cli.messages import show_notes
from everbell.cli.output import local_time, print_answer
from everbell.cli.values import for_server, time_in

if TYPE_CHECKING:
    from everbell.shapes.responses import JobJson

_slot = click.option("--slot", metavar="TIME", help="Its scheduled time (default: the next).")
_reason = click.option("--reason", default="", help="Reason, stored with the skipped run.")


@click.command("skip-next", cls=Command)
@job_argument
@project_option
@_slot
@_reason
@questions_option
def skip_next(**options: Any) -> None:
    """Skip the next run of a job."""
    _skip("jobs_skip_next", **options)


@click.command("run-instead", cls=Command)
@job_argument
@project_option
@_slot
@click.option("--at", metavar="TIME", help="When to run instead (default: now).")
@_reason
@questions_option
def run_instead(**options: Any) -> None:
    """Move the next run of a job to now, or to another time."""
    _skip("jobs_run_instead", **options)


def _skip(
    operation: Literal["jobs_skip_next", "jobs_run_instead"],
    key: str,
    project: str | None,
    **options: Any,
) -> None:
    api = connect(state(), changes=True)
    job = get_job(api, key, project)
    answer = api.call(operation, job["id"], body=_body(job, options))
    show_notes(answer)
    if state().form != "table":
        columns = [("SKIPPED", "skipped.slot"), ("ID", "skipped.id"), ("WHY", "skipped.why")]
        print_answer(answer, [*columns, ("INSTEAD", "instead.id"), ("AT", "instead.due_at")])
        return
    skipped = answer["data"]["skipped"]
    run = answer["data"]["instead"]
    click.echo(f"skipped the run at {local_time(skipped['slot'], job['timezone'])}")
    if run:
        show_run(api.call("runs_get", run["id"])["data"])


@click.command("unskip", cls=Command)
@job_argument
@project_option
@_slot
def unskip(key: str, project: str | None, slot: str | None) -> None:
    """Let a skipped or moved run start as planned."""
    api = connect(state(), changes=True)
    job = get_job(api, key, project)
    answer = api.call("jobs_unskip", job["id"], body=_body(job, {"slot": slot}))
    if state().form != "table":
        print_answer(answer, [("SLOT", "slot")])
        return
    click.echo(
        f"the run at {local_time(answer['data']['slot'], job['timezone'])} starts as planned"
    )


def _body(job: JobJson, options: dict[str, Any]) -> dict[str, Any]:
    """Return the given options, with their times read in the job's zone."""
    body = {name: value for name, value in options.items() if value}
    for name in body.keys() & {"slot", "at"}:
        at = time_in(body[name], job["timezone"], f"--{name}")
        body[name] = for_server(body[name], at)
    return body
