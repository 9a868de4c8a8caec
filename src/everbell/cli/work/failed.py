"""``everbell failed``: lists, retries and dismisses work that has failed.

By default, the commands cover the stored list of failures that no later run would make up for, such
as runs with input. This file calls those *requests* or *listed work*. ``--include scheduled`` adds
the failed and missed *slots* of recurring jobs; only these items have the field ``slot``.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal, get_args

import click
import msgspec

from everbell.cli.base import LazyGroup, project_option, state, yes_option
from everbell.cli.connection import connect, get_job, job_in_hint
from everbell.cli.messages import confirm, note, plain, say
from everbell.cli.output import (
    Column,
    count,
    print_answer,
    print_document,
    wants_document,
)
from everbell.cli.progress import interruptible, progress
from everbell.cli.values import CUTOFF, PERIOD_END, PERIOD_START, Time
from everbell.cli.work.undone_slots import (
    SlotReport,
    scheduled_command,
    slot_summary,
    state_text,
)
from everbell.client.errors import ClientError
from everbell.domain.remembered import FOREVER_US
from everbell.domain.runs.states import FAILED
from everbell.domain.times import iso
from everbell.domain.work.slots import SCHEDULED, includes_slots
from everbell.domain.work.undone import OBSTACLES, FailedCount, Included, Risk
lazy from everbell.cli.api import Api
lazy from everbell.client.records import FailedChange

if TYPE_CHECKING:
    from everbell.shapes.responses import (
        FailedCountJson,
        FailedWorkJson,
        JobJson,
        Response,
    )

_Operation = Literal["failed_retry", "failed_dismiss", "failed_scan"]

COLUMNS: list[Column] = [
    ("ID", "id"),
    ("JOB", "run.job"),
    ("STATE", "state"),
    ("FAILED", "failed_at"),
    ("EXPIRES", "expires_at"),
    ("WHY", "run.why"),
]
COLUMNS_WITH_SLOT: list[Column] = [*COLUMNS[:2], ("SLOT", "slot"), *COLUMNS[2:]]
COUNTED = 2000
"""How many items are read to count the slots below a table. An outage can leave millions."""
FAILING_READ = 5
"""How many failing jobs are checked for a failed manual run, to explain an empty list."""
_ids = click.argument("ids", metavar="[ID]...", nargs=-1)
_dry_run = click.option("--dry-run", is_flag=True, help="Only show what would be done.")
_include_scheduled = click.option(
    "--include",
    type=click.Choice([SCHEDULED]),
    multiple=True,
    help="Also undone scheduled runs. For them, --since and --until compare the slot.",
)


def _selection(
    event: str, end_type: Time = CUTOFF
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Return a decorator that adds the filter options. ``event`` begins the help of the times."""
    options = (
        click.option("--job", "job_key", metavar="JOB", help="Only this job."),
        project_option,
        click.option(
            "--since",
            "from",
            type=PERIOD_START,
            is_eager=True,
            help=f"{event} after: 2h, yesterday 18:00.",
        ),
        click.option("--until", "to", type=end_type, help=f"{event} before."),
    )

    def add(command: Callable[..., None]) -> Callable[..., None]:
        for option in reversed(options):
            command = option(command)
        return command

    return add


def _selected(api: Api, job_key: str | None, **options: Any) -> dict[str, Any]:
    """Return the options as the fields of a request."""
    if "include" in options:
        options["include"] = tuple(dict.fromkeys(options["include"]))
    if job_key is not None:
        options |= {"job": get_job(api, job_key, options["project"])["id"], "project": None}
    return {name: value for name, value in options.items() if value not in (None, ())}


@click.group(cls=LazyGroup)
def failed() -> None:
    """List, retry and dismiss work that has failed.

    This list has the failed runs that no later run replaces: runs that were given input or a start
    time, and runs of one-time jobs. Each stays until a retry succeeds, or until you dismiss it.
    `--include scheduled` adds the failed and missed slots of recurring jobs.
    """


@failed.command("list")
@_selection("First failed", PERIOD_END)
@_include_scheduled
@click.option("--limit", metavar="N", type=click.IntRange(1), default=50, show_default=True)
def list_(limit: int, **options: Any) -> None:
    """List the work that isn't done, oldest first."""
    api = connect(state(), reads=True)
    query = _selected(api, **options)
    has_slots = SCHEDULED in options["include"]
    is_table = state().form == "table"
    columns = COLUMNS_WITH_SLOT if has_slots else COLUMNS
    # The server doesn't count slots for us, so read more than the table shows, and count those.
    read_limit = max(limit, COUNTED) if has_slots and is_table else limit
    answer = api.pages("failed_list", query, read_limit)
    if not is_table:
        print_answer(answer, columns)
        return

    works = answer["data"]
    is_complete = not answer["page"].get("next")
    if works:
        if is_complete:
            answer["page"]["total"] = len(works)
        _print_table({"data": works[:limit], "success": True, "page": answer["page"]}, columns)
    lines = summary_lines(api.call("failed_count", query=query | {"include": None})["data"])
    if has_slots:
        lines += slot_summary(works, options, is_complete=is_complete)
        lines = lines or ["no failed work, and no scheduled run to retry"]
    else:
        lines = lines or ["no failed requests or one-time jobs"]
        lines.append(_pointer_to_slots("list", options))
    for line in lines:
        say(plain(line))
    if not works:
        _mention_manual_runs(api, options)


def _mention_manual_runs(api: Api, options: dict[str, Any]) -> None:
    """Explain an empty answer to someone whose job has failed in a manual run."""
    query = {"project": options["project"], "failing": True, "limit": FAILING_READ}
    with suppress(ClientError):  # the key may not read
        for job in api.call("jobs_list", query=query)["data"]:
            is_selected = options["job_key"] in {None, job["name"], str(job["id"])}
            if is_selected and _has_failed_manually(api, job):
                again = f"everbell job run {job_in_hint(api, job)}"
                note(f"a manual run without parameters isn't listed; to repeat it: `{again}`")
                return


def _has_failed_manually(api: Api, job: JobJson) -> bool:
    runs = api.call("runs_list", query={"job": job["id"], "limit": 1})["data"]
    return any(run["trigger"] == "manual" and run["state"] in FAILED for run in runs)


def _pointer_to_slots(verb: str, options: dict[str, Any]) -> str:
    """Return a line with the typed command, extended by ``--include scheduled``."""
    # Drop `--include at_most_once`. The user has accepted that the listed work may run twice, but
    # hasn't seen the slots yet, so the command that we suggest must not accept that for them.
    include = [included for included in options["include"] if included != "at_most_once"]
    command = scheduled_command(verb, options | {"include": include})
    return f"scheduled runs aren't included; to {verb} them: `{command}`"


def _print_table(answer: Response[list[FailedWorkJson]], columns: list[Column]) -> None:
    works = answer["data"]
    requests = [work for work in works if "slot" not in work]
    rows = [
        {
            **work,
            "state": state_text(work),
            "expires_at": None if work["expires_at"] == iso(FOREVER_US) else work["expires_at"],
            "timezone": work["run"]["timezone"],
            "input": work.get("input_preview"),
        }
        for work in works
    ]

    # The columns to drop if the terminal is too narrow, to leave room for the slot or the input.
    spare: tuple[str, ...] = ()
    if len(requests) < len(works):
        spare = ("FAILED", "EXPIRES")
    elif any(row["input"] for row in rows):
        spare = ("EXPIRES", "FAILED", "STATE")
    print_answer(answer | {"data": rows}, [*columns, ("INPUT", "input")], spare=spare)


def summary_lines(counts: FailedCountJson, most_jobs: int | None = None) -> list[str]:
    """Return how much work isn't done, and which jobs have expired work."""
    expired = counts.get("expired", 0)
    text = FailedCount(counts.get("failed", 0), counts.get("retrying", 0), expired).text
    jobs = counts.get("expired_jobs", [])[:most_jobs]
    lines = [f"  `{job['job']}`: {job['count']:,} expired with the history" for job in jobs]
    if others := expired - sum(job["count"] for job in jobs):
        lines.append(f"  other jobs: {others:,} expired with the history")
    return [text, *lines] if text else []


@failed.command("retry")
@_ids
@_selection("First failed")
@click.option(
    "--include",
    type=click.Choice(get_args(Included)),
    multiple=True,
    help="Also retry work that is left out for this reason. `scheduled` adds undone"
    " scheduled runs; for them, --since and --until compare the slot. `earlier` needs --since, and"
    " also adds those that a later run has replaced. Repeatable.",
)
@_dry_run
@yes_option
def retry(**options: Any) -> None:
    """Retry the failed work on the list, or that of the given runs.

    You can stop and repeat this command: work that is done or under way isn't sent again.
    """
    _change("failed_retry", verb="retry", outcome="queued again", **options)


@failed.command("dismiss")
@_ids
@_selection("First failed")
@_include_scheduled
@_dry_run
@yes_option
def dismiss(**options: Any) -> None:
    """Remove failed work from the list without running it, and cancel its waiting retries.

    Its runs stay in the history.
    """
    _change("failed_dismiss", verb="dismiss", outcome="dismissed", **options)


@failed.command("scan")
@_selection("Scheduled")
def scan(**options: Any) -> None:
    """Search the history for work that an earlier version didn't list, and add it to the list."""
    api = connect(state(), changes=True)
    change = _send(api, "failed_scan", _selected(api, **options), "added", set())
    _show(api, change, options, "added to the list")


def _change(
    operation: _Operation, *, verb: str, outcome: str, dry_run: bool, yes: bool, **options: Any
) -> None:
    """Show what an operation would do, ask, and do it."""
    api = connect(state(), changes=not dry_run)
    body = _selected(api, **options)

    shown_notes: set[str] = set()
    if dry_run or not yes:
        preview = _send(api, operation, body | {"dry_run": True}, "counted", shown_notes)
        if dry_run or not preview.count:
            _show(api, preview, options, f"to {verb}")
            _point_to_slots(api, verb, preview, options)
            return
        report = SlotReport(api, preview, options)
        _show_left_out(preview, report)
        if lines := report.handled_lines(preview.count):
            say("\n".join([f"to {verb}:", *lines]))
        confirm(f"{verb.capitalize()} {count(preview.count, 'failed run')}?", yes=False)
        # Cover the same time as the preview, so that nothing that has failed since is included.
        body["cursor"] = preview.first_cursor
    change = _send(api, operation, body, outcome, shown_notes)
    _show(api, change, options, outcome)
    _point_to_slots(api, verb, change, options)


def _point_to_slots(api: Api, verb: str, change: FailedChange, options: dict[str, Any]) -> None:
    """Say how to reach manual runs and slots, if the user may believe that they were included."""
    # A retry that found nothing may have been meant for a failed manual run.
    if verb == "retry" and not (change.count or change.retrying or wants_document()):
        _mention_manual_runs(api, options)
    if wants_document() or includes_slots(options["include"]):
        return
    # A retry without ids sounds like "everything", and an empty result like "nothing has failed".
    # Neither is true of slots, which weren't searched.
    is_retry_of_all = verb == "retry" and not options["ids"]
    if is_retry_of_all or not change.count:
        say(_pointer_to_slots(verb, options))


def _send(
    api: Api, operation: _Operation, body: dict[str, Any], outcome: str, shown_notes: set[str]
) -> FailedChange:
    """Repeat a request until its last page, and return the sum.

    This prints the notes that aren't in ``shown_notes``, and adds them there.
    """
    total: FailedChange | None = None
    notes: dict[str, None] = {}  # several pages may have the same
    try:
        with interruptible(), progress("failed work") as report:
            while total is None or total.next:
                page_body = body if total is None else body | {"cursor": total.next}
                answer = api.call(operation, body=page_body)
                total = msgspec.convert(answer["data"], FailedChange).added_to(total)
                notes |= dict.fromkeys(answer.get("notes", ()))
                report(f"{total.count:,} {outcome}")
    except BaseException:
        if total is not None:
            say(f"at least {total.count:,} {outcome} so far; repeat the command to continue")
        raise
    finally:
        for text in notes:
            if text not in shown_notes:
                note(text)
        shown_notes.update(notes)
    return total


def _show(api: Api, change: FailedChange, options: dict[str, Any], outcome: str) -> None:
    if wants_document():
        data = msgspec.to_builtins(change)
        if not includes_slots(options.get("include", ())):
            del data["scheduled"]  # as in the API
        if not change.earlier:
            del data["earlier"]
        print_document({"data": data})
        return
    click.echo(f"{count(change.count, 'failed run')} {outcome}")
    report = SlotReport(api, change, options)
    for line in report.handled_lines(change.count):
        click.echo(line)
    _show_left_out(change, report)


def _show_left_out(change: FailedChange, report: SlotReport) -> None:
    if change.retrying:
        say(f"{change.retrying:,} already being retried")
    for obstacle, why in OBSTACLES.items():
        # `left_out` includes the slots, which `report` shows by job below. Don't count them twice.
        slots = sum(group.count for group in change.scheduled if group.left_out == obstacle)
        if amount := change.left_out.get(obstacle, 0) - slots:
            advice = f"; add --include {obstacle}" if obstacle in get_args(Risk) else ""
            say(f"{amount:,} left out: {why}{advice}")
    for line in (*report.left_out_lines(), *report.earlier_lines()):
        say(line)
