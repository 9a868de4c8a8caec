"""``everbell backfill``: runs a job or its pipeline for past times, or cancels those runs."""

from datetime import datetime
from typing import TYPE_CHECKING, Any, get_args
from zoneinfo import ZoneInfo

import click

from everbell.cli.base import Command, job_argument, project_option, state, yes_option
from everbell.cli.connection import connect, get_job
from everbell.cli.messages import confirm, say, show_notes
from everbell.cli.output import Column, count, print_answer
from everbell.cli.values import Choices, count_option, note_if_yesterday, time_in
from everbell.domain.amounts import some
from everbell.domain.errors import UsageError
from everbell.domain.fields import BACKFILL_RUNS, BackfillPart
from everbell.domain.times import is_whole_day
lazy from everbell.cli.api import Api

if TYPE_CHECKING:
    from everbell.shapes.responses import BackfillCancelJson, BackfillJson, JobJson, Response

SLOTS: list[Column] = [
    ("SLOT", "local"),
    ("UTC", "at"),
    ("BEFORE", "before"),
    ("RUN", "run.id"),
    ("STATE", "run.state"),
]
CANCELLED: list[Column] = [("JOB", "job"), ("QUEUED", "queued"), ("ACTIVE", "active")]


@click.command("backfill", cls=Command)
@job_argument
@project_option
@click.option("--from", "from_", metavar="TIME", help="First time, as in `2d ago`.")
@click.option("--to", metavar="TIME", help="Last time or day (default: now).")
@click.option(
    "--include",
    type=Choices(get_args(BackfillPart)),
    multiple=True,
    help="Also the jobs that it needs, those that need it, or the times that have succeeded.",
)
@click.option(
    "--max", "most", metavar="N", **count_option(BACKFILL_RUNS), help="Maximum runs of a job."
)
@click.option("--cancel", is_flag=True, help="Cancel the job's backfills instead.")
@click.option("--dry-run", is_flag=True, help="Only list what would run.")
@click.option("--reason", default="", help="Reason, stored with the runs.")
@yes_option
def backfill(key: str, project: str | None, *, cancel: bool, **options: Any) -> None:
    """Run a job for all scheduled times in the past that have no successful run, oldest first.

    Running the same command again starts nothing twice, and retries what failed.
    """
    if cancel and any(options[name] for name in ("from_", "to", "include", "reason")):
        hint = "it cancels whole backfills, so leave out --from, --to, --include and --reason"
        raise UsageError("--cancel takes only the job", hint=hint)
    if not cancel and options["from_"] is None:
        raise click.MissingParameter(param_hint="'--from'", param_type="option")
    api = connect(state(), changes=not options["dry_run"])
    job = get_job(api, key, project)
    if cancel:
        _cancel(api, job, dry_run=options["dry_run"], yes=options["yes"])
    else:
        _start(api, job, options)


def _start(api: Api, job: JobJson, options: dict[str, Any]) -> None:
    zone = job["timezone"]
    to = options["to"] or "now"
    body: dict[str, Any] = {
        "from": time_in(options["from_"], zone, "--from", past=True),
        "to": _range_end(to, zone),
        "max": options["most"],
        "reason": options["reason"],
    }
    if options["include"]:
        body["include"] = sorted(set(",".join(options["include"]).split(",")))
    note_if_yesterday(to, zone)

    plan = api.call("jobs_backfill", job["id"], body={**body, "dry_run": True})
    slots = plan["data"]["slots"]
    if options["dry_run"] or not slots:
        _show_slots(plan, job)
        return
    if not options["yes"]:
        _show_slots(plan, job)
    names = list(dict.fromkeys(slot.get("job", job["name"]) for slot in slots))
    confirm(f"Start {count(len(slots), 'run')} of {some(names)}?", yes=options["yes"])
    _show_slots(api.call("jobs_backfill", job["id"], body=body), job)


def _range_end(text: str, zone: str) -> str:
    """Return ``--to`` for the server, which ends a day at its last moment, or today at its now."""
    end = time_in(text, zone, "--to", past=True)
    if is_whole_day(text):
        return datetime.fromisoformat(end).astimezone(ZoneInfo(zone)).date().isoformat()
    return end


def _show_slots(answer: Response[BackfillJson], job: JobJson) -> None:
    show_notes(answer)
    if state().form == "json":
        print_answer(answer, SLOTS)
        return
    data = answer["data"]
    if data["slots"] or state().form != "table":
        has_other_jobs = any(slot.get("job", job["name"]) != job["name"] for slot in data["slots"])
        columns: list[Column] = [("JOB", "job"), *SLOTS] if has_other_jobs else SLOTS
        rows = [{**slot, "timezone": job["timezone"]} for slot in data["slots"]]
        print_answer({"data": rows}, columns)
    verb = "queued" if data["started"] else "to run"
    say(f"{len(data['slots'])} {verb}, {data['done']} done before, {data['waiting']} active")
    if data["more"]:
        say(f"{data['more']} more not included; repeat the command, or raise --max")


def _cancel(api: Api, job: JobJson, *, dry_run: bool, yes: bool) -> None:
    plan = api.call("jobs_cancel_backfill", job["id"], body={"dry_run": True})
    if dry_run or not plan["data"]["jobs"]:
        _show_cancelled(plan)
        return
    if not yes:
        _show_cancelled(plan)
    confirm("Cancel these runs?", yes=yes)
    _show_cancelled(api.call("jobs_cancel_backfill", job["id"], body={}))


def _show_cancelled(answer: Response[BackfillCancelJson]) -> None:
    if state().form == "json":
        print_answer(answer, CANCELLED)
        return
    data = answer["data"]
    if data["jobs"] or state().form != "table":
        print_answer({"data": data["jobs"]}, CANCELLED)
    total = sum(step["queued"] + step["active"] for step in data["jobs"])
    if not total:
        say("no backfill of this job has unfinished runs")
    else:
        say(f"{count(total, 'run')} {'cancelled' if data['cancelled'] else 'to cancel'}")
    if data["more"]:
        say(f"{data['more']} more not included; repeat the command")
