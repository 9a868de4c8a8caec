"""``everbell failed``: lists, retries and dismisses work that has failed.

The work has two kinds: *requests* and one-time jobs, and the *slots* of recurring jobs. Only the
latter have the field ``slot``. The API leaves them out unless a request includes ``scheduled``.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal, get_args

import click
import msgspec

from everbell.cli.base import LazyGroup, all_of, project_option, state, yes_option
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
    slot_summary,
    state_text,
    typed_command,
)
from everbell.client.errors import ClientError
from everbell.domain.errors import ConflictError
from everbell.domain.messages import Do, Message, Text
from everbell.domain.remembered import FOREVER_US
from everbell.domain.runs.states import FAILED
from everbell.domain.times import iso
from everbell.domain.work.slots import SCHEDULED, includes_slots
from everbell.domain.work.undone import OBSTACLES, FailedCount, Included, Risk
lazy from everbell.cli.api import Api
lazy from everbell.client.records import FailedChange
lazy from everbell.shapes.work import IDS_MAX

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
    ("SLOT", "slot"),
    ("STATE", "state"),
    ("FAILED", "failed_at"),
    ("EXPIRES", "expires_at"),
    ("WHY", "run.why"),
]
COUNTED = 2000
"""How many items are read to count the slots below a table. An outage can leave millions."""
FAILING_READ = 5
"""How many failing jobs are checked for a failed manual run, to explain an empty list."""
_ids = click.argument("ids", metavar="[ID]...", nargs=-1)
_dry_run = click.option("--dry-run", is_flag=True, help="Only show what would be done.")
_SCHEDULED_HELP = "`scheduled` adds slots to a --yes that has neither --job nor ids."


def _selection(event: str, end_type: Time = CUTOFF) -> Callable[[Any], Any]:
    """Return a decorator that adds the filter options. ``event`` begins the help of the times."""
    return all_of(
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


def _selected(api: Api, job_key: str | None, **options: Any) -> dict[str, Any]:
    """Return the options as the fields of a request."""
    if "include" in options:
        options["include"] = tuple(dict.fromkeys(options["include"]))
    if job_key is not None:
        options |= {"job": get_job(api, job_key, options["project"])["id"], "project": None}
    return {name: value for name, value in options.items() if value not in (None, ())}


def retry_instead(api: Api, job: JobJson) -> str | None:
    """Retry a job's undone slots in place of a manual run; return the id of the last new run."""
    query = {"job": job["id"], "include": SCHEDULED}
    works = api.pages("failed_list", query, IDS_MAX)["data"]
    own_slots = [work for work in works if "slot" in work and work["run"]["job_id"] == job["id"]]
    # Slots that a hold has skipped may be unwanted, unless they are all that a step can wait for.
    wanted = [work for work in own_slots if work["run"]["state"] != "skipped"] or own_slots
    if not wanted:
        raise ConflictError(
            f"`{job['name']}` has no slot that a retry would do",
            hint=t"see `{Do(f'why {job_in_hint(api, job)}')}`",
        )
    ids = [work["id"] for work in wanted]
    options = dict.fromkeys(("job_key", "project", "from", "to")) | {"ids": ids, "include": ()}
    body = {"ids": ids, "include": (SCHEDULED, "never_ran")}
    change = _send(api, "failed_retry", body, "queued again", set())
    _show(api, change, options, "queued again")
    queued = [
        group for group in change.scheduled if group.job_id == job["id"] and not group.left_out
    ]
    if not queued:
        return None
    slot = queued[-1].last_slot.isoformat()
    runs = api.call("runs_list", query={"job": job["id"], "from": slot, "to": slot, "limit": 1})
    return next((run["id"] for run in runs["data"]), None)


@click.group(cls=LazyGroup)
def failed() -> None:
    """List, retry and dismiss work that has failed.

    Work is a scheduled time (slot) of a job, or a request. The list has all work that isn't done,
    and that no later run has replaced. For slots, --since and --until compare the scheduled time.
    """


@failed.command("list")
@_selection("First failed", PERIOD_END)
# The list has these anyway. Accept them, so that only the verb differs from `failed retry`.
@click.option("--include", type=click.Choice([SCHEDULED, "never_ran"]), multiple=True, hidden=True)
@click.option("--limit", metavar="N", type=click.IntRange(1), default=50, show_default=True)
def list_(limit: int, **options: Any) -> None:
    """List the work that isn't done, oldest first."""
    api = connect(state(), reads=True)
    options["include"] = ()
    query = _selected(api, **options) | {"include": SCHEDULED}
    is_table = state().form == "table"
    # The server doesn't count slots for us, so read more than the table shows, and count those.
    read_limit = max(limit, COUNTED) if is_table else limit
    answer = api.pages("failed_list", query, read_limit)
    if not is_table:
        print_answer(answer, COLUMNS)
        return

    works = answer["data"]
    is_complete = not answer["page"].get("next")
    if works:
        if is_complete:
            answer["page"]["total"] = len(works)
        _print_table({"data": works[:limit], "success": True, "page": answer["page"]})
    counts = api.call("failed_count", query=query | {"include": None})["data"]
    lines = [*summary_lines(counts), *slot_summary(works, options, is_complete=is_complete)]
    for line in lines or ["no failed work"]:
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
                again = Do(f"job run {job_in_hint(api, job)}")
                note(t"a manual run without parameters isn't listed; to repeat it: `{again}`")
                return


def _has_failed_manually(api: Api, job: JobJson) -> bool:
    runs = api.call("runs_list", query={"job": job["id"], "limit": 1})["data"]
    return any(run["trigger"] == "manual" and run["state"] in FAILED for run in runs)


def _pointer_to_slots(verb: str, options: dict[str, Any]) -> Text:
    """Return a line with the typed command, extended by ``--include scheduled``."""
    # Drop `--include at_most_once`. The user has accepted that the listed work may run twice, but
    # hasn't seen the slots yet, so the command that we suggest must not accept that for them.
    include = [included for included in options["include"] if included != "at_most_once"]
    command = typed_command(verb, options | {"include": [SCHEDULED, *include]})
    return Message(t"scheduled runs aren't included; to {verb} them: `{command}`")


def _print_table(answer: Response[list[FailedWorkJson]]) -> None:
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
    print_answer(answer | {"data": rows}, [*COLUMNS, ("INPUT", "input")], spare=spare)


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
    help="Also retry work that is left out for this reason. `earlier` needs --since, and adds the"
    f" slots that a later run has replaced. {_SCHEDULED_HELP} Repeatable.",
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
@click.option("--include", type=click.Choice([SCHEDULED]), multiple=True, help=_SCHEDULED_HELP)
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
    # A script's loop would send a timed-out mailing again on each pass, or give up an export's day.
    if not yes or options["job_key"] is not None or options["ids"]:
        body["include"] = tuple(dict.fromkeys((*options["include"], SCHEDULED)))
    has_slots = includes_slots(body.get("include", ()))

    shown_notes: set[str] = set()
    if dry_run or not yes:
        preview = _send(api, operation, body | {"dry_run": True}, "counted", shown_notes)
        if dry_run or not preview.count:
            _show(api, preview, options, f"to {verb}")
            _point_to_other_work(api, verb, preview, options, has_slots=has_slots)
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
    _point_to_other_work(api, verb, change, options, has_slots=has_slots)


def _point_to_other_work(
    api: Api, verb: str, change: FailedChange, options: dict[str, Any], *, has_slots: bool
) -> None:
    """Say how to reach manual runs and slots, if the user may believe that they were included."""
    # A retry that found nothing may have been meant for a failed manual run.
    if verb == "retry" and not (change.count or change.retrying or wants_document()):
        _mention_manual_runs(api, options)
    if wants_document() or has_slots:
        return
    # A retry sounds like "everything", and an empty result like "nothing has failed".
    # Neither is true of slots, which weren't searched.
    if verb == "retry" or not change.count:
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
        if not change.scheduled and not includes_slots(options.get("include", ())):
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
