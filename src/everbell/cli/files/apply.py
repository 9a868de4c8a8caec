"""``everbell apply`` and ``everbell export``: jobs in files."""

from __future__ import annotations

import contextlib
import gc
import json
import re
from collections.abc import Callable, Sequence
from typing import Any

import click
from msgspec.structs import replace

from everbell.cli.api import Api
from everbell.cli.base import Command, project_option, state, yes_option
from everbell.cli.connection import connect, note_if_no_node
from everbell.cli.files.apply_parts import apply_in_parts, with_pointers
from everbell.cli.files.job_file.body import JobFile, read_job_file
from everbell.cli.files.job_file.parts import divide
from everbell.cli.messages import (
    EXIT_PENDING,
    UsageError,
    confirm,
    plain,
    plain_json,
    say,
    show_notes,
)
from everbell.cli.output import count, local_time, print_json, print_yaml
from everbell.cli.progress import interruptible, progress
from everbell.cli.runs.future_runs import count_future
from everbell.cli.values import count_option
from everbell.client.errors import ApiError, Invalid, TooLarge
from everbell.domain.fields import FILE_FORMAT, PLAN_DAYS

SHOWN_TIMES = 3
WHOLE_PARTS_MAX = 40
"""No server takes more than about this many parts in one request."""
Places = JobFile | Sequence[str]
"""Where the jobs of a request come from: a file, or one description for each job."""


@click.command("apply", cls=Command)
@click.option("-f", "--file", required=True, metavar="FILE", help="TOML, YAML or JSON; - = stdin.")
@project_option
@click.option("--owner", help="Owner of the jobs (default: `owner` in the file).")
@click.option("--plan", is_flag=True, help="Only show the changes; exit code 8 if there are any.")
@click.option(
    "--days",
    metavar="N",
    **count_option(PLAN_DAYS),
    help="How many days ahead to compare scheduled times.",
)
@click.option(
    "--prune/--no-prune",
    default=None,
    help="Remove the owner's jobs that are not in the file (default: yes, if it has an owner).",
)
@click.option("--take-over", is_flag=True, help="Also change jobs of other owners.")
@yes_option
def apply(
    file: str,
    project: str | None,
    owner: str | None,
    days: int,
    prune: bool | None,
    *,
    plan: bool,
    take_over: bool,
    yes: bool,
) -> int | None:
    """Create, change and remove jobs until they match a file.

    Applying the same file again changes nothing.
    """
    gc.set_threshold(100_000)  # nearly all objects of a large file stay, so searching them is waste
    # Typing into stdin isn't work.
    with contextlib.nullcontext() if file == "-" else progress("reading the file"):
        read = read_job_file(file)
    for text in read.warnings:
        say(f"warning: {text}")
    body = dict(read.body)
    if owner:
        body["owner"] = owner
    if project:
        body["project"] = project
    if prune and not body.get("owner"):
        raise UsageError("--prune needs an owner", hint='`owner = "shop"` in the file, or --owner')
    body |= {"days": days, "take_over": take_over}
    if prune is not None:
        body["prune"] = prune
    api = connect(state(), changes=not plan)
    if not plan:
        confirm_removals(api, body, read, yes=yes)
    answer = send(api, {**body, "plan": plan}, read)
    if state().form == "table":
        _show_plan(answer)
    else:
        print_json(answer)
    return EXIT_PENDING if plan and answer["data"]["steps"] else None


def send(api: Api, body: dict[str, Any], places: Places) -> dict[str, Any]:
    """Apply or plan. Errors name places in the file instead of JSON pointers. Raises ApiError."""
    activity = f"{'checking' if body.get('plan') else 'applying'} {len(body['jobs']):,} jobs"
    try:
        with interruptible(), progress(activity) as report:
            is_export = isinstance(places, JobFile) and places.is_export
            answer = _request(api, body, report, is_export=is_export)
    except ApiError as error:
        raise _with_places(error, places) from None
    except KeyboardInterrupt:
        if not body.get("plan"):
            say("some changes may be stored; the same command completes them")
        raise
    if answer["data"]["applied"] and answer["data"]["added"]:
        note_if_no_node(api)
    return answer


def _request(
    api: Api, body: dict[str, Any], report: Callable[[str], None], *, is_export: bool
) -> dict[str, Any]:
    """Send one request if the server takes it: older ones know neither parts nor ``with_ended``."""
    whole = {**body, "with_ended": is_export}
    parts = divide(body["jobs"], body.get("project"))
    if len(parts) <= WHOLE_PARTS_MAX:
        try:
            return api.call("jobs_apply", body=body)
        except TooLarge:
            if len(parts) == 1:
                raise
        except Invalid as error:
            if not (is_export and any(it.code == "never_runs" for it in error.fields)):
                raise
            return api.call("jobs_apply", body=whole)
    return apply_in_parts(api, whole, parts, report)


def _with_places(error: ApiError, places: Places) -> ApiError:
    def place(found: re.Match[str]) -> str:
        number = int(found[1])
        if not isinstance(places, JobFile):
            return f"{places[number]}: " if number < len(places) else found[0]
        if number >= len(places.body["jobs"]):
            return found[0]
        steps = re.split(r"[ :]", found.string[found.end() :])[0].split("/")[1:]
        field = tuple(step.replace("~1", "/").replace("~0", "~") for step in steps)
        return f"{places.place(number, field)}: "

    error = with_pointers(error, place)
    fields, message = error.fields, error.message
    # A single problem names its job in the message; several have a line each.
    if len(fields) == 1 and (job := fields[0].pointer.partition(": ")[0]) not in message:
        message = f"{job}: {message}"
    return type(error)(replace(error.problem, detail=message))


def confirm_removals(api: Api, body: dict[str, Any], places: Places, *, yes: bool) -> None:
    """List the jobs that applying ``body`` would remove, and ask for confirmation.

    Raises UsageError if ``yes`` is not set and stdin is not a terminal, Abort if the person does
    not agree.
    """
    if yes or not _may_remove(api, body):
        return
    steps = send(api, {**body, "plan": True}, places)["data"]["steps"]
    removed = [f"{one['project']}/{one['job']}" for one in steps if one["what"] == "remove"]
    for name in removed:
        say(f"- {name}")
    if removed:
        confirm(f"Remove {count(len(removed), 'job')} with all runs?", yes=False)


def _may_remove(api: Api, body: dict[str, Any]) -> bool:
    """Return False if no plan is needed to know that applying ``body`` removes nothing."""
    owner = body.get("owner")
    if not owner or body.get("prune") is False:
        return False
    try:
        return bool(api.call("jobs_list", query={"owner": owner, "limit": 1})["data"])
    except ApiError:  # an older server, or a key that can't read
        return True


# --- showing the changes -------------------------------------------------------------------------


def summary(data: dict[str, Any]) -> str:
    """Return how many jobs were, or would be, added, changed and removed."""
    prefix = "" if data["applied"] else "plan: "
    names = ("added", "changed", "removed", "unchanged")
    return prefix + ", ".join(f"{data[name]} {name}" for name in names)


def _show_plan(answer: dict[str, Any]) -> None:
    data = answer["data"]
    show_notes(answer)
    for step in data["steps"]:
        mark = {"add": "+", "change": "~", "remove": "-"}[step["what"]]
        click.echo(f"{mark} {step['project']}/{step['job']}")
        for one in step["fields"]:
            click.echo(f"    {one['field']}: {_value(one['before'])} -> {_value(one['after'])}")
        if step["moves"] is not None:
            _show_times(step)
    if data["steps"] and data["load_after"]:
        before, after = data["load_before"], data["load_after"]
        peak = f"busiest minute {before['peak']} -> {after['peak']}"
        rate = f"{before['per_hour']:.2f} -> {after['per_hour']:.2f}"
        at = f" at {local_time(after['peak_at'], None)}" if after["peak_at"] else ""
        click.echo(f"starts per hour {rate}, {peak}{at}")
    click.echo(summary(data))


def _value(value: Any) -> str:
    text = plain_json(json.dumps(value, ensure_ascii=False))
    return "none" if value is None else text if len(text) <= 200 else text[:200] + "..."


def _show_times(step: dict[str, Any]) -> None:
    found, zone = step["moves"], step["timezone"]

    def times(listed: list[str]) -> str:
        return ", ".join(local_time(at, zone) for at in listed[:SHOWN_TIMES]) or "never"

    until = local_time(found["until"], zone) + ("" if found["whole"] else " (limit reached)")
    changes = f"{found['gone_count']} removed, {found['new_count']} new, {found['kept_count']} kept"
    click.echo(f"    scheduled times until {until}: {changes}")
    if step["what"] != "add":
        click.echo(f"      before: {times(found['before'])}")
    if step["what"] != "remove":
        click.echo(f"      after:  {times(found['after'])}")
    if (edit := found["edit"]) is not None:
        following = times([edit["next"]] if edit["next"] else [])
        click.echo(f"      {edit['kind']} because of this change: {times(edit['slots'])}")
        click.echo(f"      (last run {times([edit['last']])}, next run {following})")


# --- export --------------------------------------------------------------------------------------


@click.command("export", cls=Command)
@project_option
@click.option("--owner", help="Only jobs of this owner; the file names it.")
@click.option(
    "--format",
    "form",
    type=click.Choice(["toml", "yaml", "json"]),
    help="Default: toml; with --json, json.",
)
@click.option("--crontab", is_flag=True, help="Write a crontab; comments say what cron can't do.")
@click.option("--user", metavar="NAME", help="With --crontab: that user's, for this machine.")
@click.option("--system", is_flag=True, help="With --crontab: all users' jobs, as in /etc/cron.d.")
def export(
    project: str | None,
    owner: str | None,
    form: str | None,
    user: str | None,
    *,
    crontab: bool,
    system: bool,
) -> None:
    """Write jobs to stdout, in a file that `everbell apply` reads."""
    if crontab and form:
        raise UsageError("--crontab and --format can't be combined")
    if (user is not None) + system > crontab:
        raise UsageError("give --crontab with either --user or --system")
    head: dict[str, Any] = {"format_version": FILE_FORMAT, **({"owner": owner} if owner else {})}
    if project is not None:
        head["project"] = project
    api = connect(state())
    bodies = _bodies(api, project, owner)
    if user is not None or system:
        from everbell.cli.files.export_crontab import print_crontab

        print_crontab(api, bodies, user)
        return
    if crontab:
        from everbell.compat.crontab import crontab_text

        click.echo(crontab_text(bodies), nl=False)
        return
    if form is None:
        form = state().form if state().form in {"json", "yaml"} else "toml"
    if form == "json":
        print_json({**head, "jobs": bodies})
    elif form == "yaml":
        print_yaml({**head, "jobs": bodies}, width=100)
    else:
        from everbell.config.toml import jobs_file

        try:
            text = jobs_file(head, bodies) if bodies else jobs_file({**head, "jobs": []}, [])
        except ValueError as error:
            raise UsageError(str(error), hint="use --format yaml or json") from None
        click.echo(plain_json(text), nl=False)  # TOML has the escapes of JSON
    say(f"exported {count(len(bodies), 'job')}")


def _bodies(api: Api, project: str | None, owner: str | None) -> list[dict[str, Any]]:
    """Return the jobs as a file has them."""
    from everbell.shapes.job import JobIn
    from everbell.usecases.files.exports import without_defaults

    bodies, unanchored, resting, ids = [], [], [], set[int]()
    holds = api.call("holds_list")["data"]
    held = {(it["scope"], it["target_id"] or 0) for it in holds}
    with progress("exporting") as report:
        for page in api.each_page("jobs_list", {"project": project}):
            for job in page["data"]:
                # A job that runs on each machine makes its own copies.
                if "copy_of" not in job and owner in {None, job["owner"]}:
                    body = without_defaults(job, JobIn)
                    if project is None:
                        body = {"name": body.pop("name"), "project": job["project"], **body}
                    bodies.append(body)
                    ids.add(job["id"])
                    if not (job["anchor_at"] or job["start_at"]):
                        unanchored.append((body, job["created_at"]))
                    if _is_resting(job, held):
                        resting.append(job["name"])
            report(f"{len(bodies):,} jobs")
    _keep_in_step(bodies, unanchored)
    if resting:
        names = plain(", ".join(resting[:5])) + (", ..." if resting[5:] else "")
        say(f"warning: on another server, {count(len(resting), 'job')} would start to run: {names}")
        say("hint: a file doesn't say that a job is on hold, is parked, or has had its one run")
    future = count_future(api, {"project": project})
    if future and owner is not None:
        pages = api.each_page("runs_list", {"project": project, "future": True})
        future = sum(run["job_id"] in ids for page in pages for run in page["data"])
    if future:
        say(f"warning: the file doesn't have the {count(future, 'future run')} of these jobs")
        say("hint: `everbell run list --future` lists them, and `everbell run get ID` shows one")
    return bodies


def _is_resting(job: dict[str, Any], held: set[tuple[str, int]]) -> bool:
    is_held = held & {("all", 0), ("project", job["project_id"]), ("job", job["id"])}
    is_done = not job["repeat"] and job["schedule"] and not (job["next_run"] or job["start_at"])
    return bool(job["enabled"] and (is_done or is_held or job["parked"]))


def _keep_in_step(
    bodies: list[dict[str, Any]], unanchored: list[tuple[dict[str, Any], str]]
) -> None:
    """Write when a job was created, if the interval of a job that needs it counts from then."""
    shared = {
        (body.get("project"), name, body["anchor_at"])
        for body in bodies
        if "anchor_at" in body
        for name in body.get("needs", {}).get("jobs", ())
    }
    for body, created_at in unanchored:
        if (body.get("project"), body["name"], created_at) in shared:
            body["anchor_at"] = created_at
