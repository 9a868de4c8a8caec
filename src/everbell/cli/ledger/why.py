"""``everbell why``: explains why a job ran, or didn't."""

from typing import TYPE_CHECKING, Any

import click

from everbell.cli.advice import as_typed
from everbell.cli.base import (
    Command,
    job_argument,
    project_option,
    state,
)
from everbell.cli.connection import connect
from everbell.cli.jobs.job_status import NEXT_KINDS, promised_start
from everbell.cli.output import (
    print_answer,
    print_wrapped,
    short_time,
    with_short_times,
)
from everbell.cli.runs.outbox import backlog_of, stored_job
from everbell.cli.values import (
    time_in,
)
from everbell.domain.jobs.status_words import AWAITING_PING
from everbell.domain.reasons import ReasonCode
from everbell.domain.runs.states import COMPLETED

if TYPE_CHECKING:
    from everbell.shapes.responses import (
        RunJson,
        WhyJson,
    )


@click.command("why", cls=Command)
@job_argument
@project_option
@click.option(
    "--at",
    metavar="TIME",
    help="The time in question, such as 02:00 or `2h ago` (default: the latest slot or run).",
)
def why(key: str, project: str | None, at: str | None) -> None:
    """Explain why a job ran at some time, or why it didn't."""
    api = connect(state(), reads=True)
    job = stored_job(api, key, project)
    if job is None:
        _explain_unstored(key, backlog_of(api, key, project))
        return
    backlog = backlog_of(api, job["name"], job["project"])
    at_utc = None if at is None else time_in(at, job["timezone"], "--at", past=True)
    answer = api.call("jobs_why", job["id"], query={"at": at_utc})
    data = answer["data"]
    if state().form != "table":
        shown = {**data, "outbox": backlog} if backlog else data
        print_answer({**answer, "data": shown}, [("AT", "at"), ("VERDICT", "verdict")])
        return

    # Print the verdict, the facts, the neighbouring slots and the hint, as in:
    #       `invoices` at 12:51:37 UTC: no run was scheduled at that time
    #         now: the job is on hold until ...
    #       after   2027-01-13 06:00:00 UTC  scheduled, but see above
    run = data["slot"]["run"] if data["slot"] else None
    zone = data["timezone"]
    opening = _OPENINGS.get(data["state"], "at {at}: ")
    if data["state"] == "claimed" and run and run["attempt"] > 1:
        opening = _OPENINGS["queued"]  # a retry waits on a node as it does in the queue
    if run and run.get("why_code") == "ping":
        opening = f"has been {AWAITING_PING} since {{at}}"
    failed_run = run if data["state"] == "failed" else None
    if failed_run and failed_run["reason"] == ReasonCode.NEEDS and not failed_run["started_at"]:
        opening = "failed at {at}"  # it gave up waiting for other jobs, and never ran
    if run and data["state"] == "succeeded" and not run["started_at"]:
        opening = "is done for {at}"  # a person has marked it, so it never ran
    opening = opening.format(at=_time_of_verdict(data, run, zone))
    detail = with_short_times(data["detail"], zone)
    print_wrapped(f"`{data['job']}` {opening}{detail}")
    for fact in data["relevant_facts"]:
        print_wrapped(with_short_times(fact, zone), indent=2)
    _show_backlog(backlog)
    # What blocks the job now, such as a hold, has been printed above, so don't repeat it.
    blocked = with_short_times(data["blocked"], zone)
    for name in ("before", "after"):
        if slot := data[name]:
            words = with_short_times(slot["words"], zone)
            words = words.replace(blocked, "see above") if blocked else words
            print_wrapped(f"{name:<6}  {short_time(slot['at'], zone)}  {words}", indent=0, hang=8)
    if at is None:
        _show_next_start(data)
    if data["hint"]:
        print_wrapped(as_typed(data["hint"]))


def _show_next_start(data: WhyJson) -> None:
    """Print the job's next start, if that isn't the slot which the line "after" has shown."""
    status = data.get("status")
    next_at = promised_start(status) if status else None
    after_at = data["after"]["at"] if data["after"] else None
    if status and next_at and next_at != after_at:
        words = NEXT_KINDS.get(status["next_kind"], "scheduled")
        print_wrapped(f"next    {short_time(next_at, data['timezone'])}  {words}", indent=0, hang=8)


def _time_of_verdict(data: WhyJson, run: RunJson | None, zone: str) -> str:
    """Return when the run really started; for a retry, also when its work was planned."""
    if data["state"] not in _STARTED or run is None or not run["started_at"]:
        return short_time(data["at"], zone)
    started = short_time(run["started_at"], zone)
    if run["trigger"] in {"retry", "backfill"}:
        return f"{started} (planned for {short_time(data['at'], zone)})"
    return started


def _explain_unstored(name: str, backlog: dict[str, Any] | None) -> None:
    """Answer for a job that only has requests in the application's outbox.

    A Django application queues requests in its own database, the *outbox*. Everbell only learns of
    them when the application's scheduler process, the *runner*, takes them from there.
    """
    verdict = "has not run: no runner has taken any of its requests yet"
    if state().form != "table":
        data = {"job": name, "verdict": verdict, "outbox": backlog}
        print_answer({"data": data}, [("AT", "at"), ("VERDICT", "verdict")])
        return
    print_wrapped(f"`{name}` {verdict}")
    _show_backlog(backlog)


def _show_backlog(backlog: dict[str, Any] | None) -> None:
    if backlog:
        print_wrapped(f"in the outbox: {backlog['summary']}", indent=2)


_STARTED = (*COMPLETED, "running")
_OPENINGS = {
    "succeeded": "ran at {at} and succeeded",
    "failed": "ran at {at} and failed",
    "timed_out": "ran at {at} and timed out",
    "running": "has been running since {at}",
    "claimed": "has a pending run for {at}",
    "queued": "has been waiting since {at}",
    "skipped": "was skipped at {at}",
    "missed": "missed its run at {at}",
    "cancelled": "had its run of {at} cancelled",
    "lost": "lost its run at {at}",
    "scheduled": "is scheduled for {at}",
    "undecided": "was due at {at}, but has not run",
}
"""The first words of the answer, by its state."""
