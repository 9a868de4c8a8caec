"""``everbell job run``."""

import time
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from everbell.cli.advice import as_typed
from everbell.cli.base import (
    Command,
    job_argument,
    project_option,
    questions_option,
    state,
)
from everbell.cli.connection import connect, get_job
from everbell.cli.messages import say, show_notes
from everbell.cli.output import (
    local_time,
    print_answer,
)
from everbell.cli.values import DURATION, for_server, read_data, read_pairs, time_in
from everbell.domain.errors import UsageError
from everbell.domain.messages import Do
from everbell.domain.questions import undone_slot_doubt
from everbell.domain.runs.states import WAITING
from everbell.system import SystemClock
lazy from everbell.cli.api import Api, OfferAccepted
lazy from everbell.cli.runs.run_output import follow_run
lazy from everbell.cli.work.failed import retry_instead
lazy from everbell.domain.run_input import keyword_arguments
lazy from everbell.domain.runs.waiting import UNCLAIMED_S

if TYPE_CHECKING:
    from everbell.shapes.responses import RunJson


CLAIM_POLL_S = 0.1
WAIT_MAX_S = 3600


@click.command("run", cls=Command)
@job_argument
@project_option
@click.option("--at", metavar="TIME", help="Run later: 2h, noon, friday 18:00, or ISO 8601.")
@click.option(
    "--key", "own_key", metavar="KEY", help="With --at: name the run, and replace the waiting one."
)
@click.option("--reason", default="", help="Reason, stored with the run.")
@click.option("--data", metavar="JSON", help="Use this data instead of the job's. @FILE reads it.")
@click.option(
    "--arg",
    "args",
    metavar="VALUE",
    multiple=True,
    help="Add an argument (NAME=VALUE for Python functions). Repeatable.",
)
@click.option("--env", metavar="NAME=VALUE", multiple=True, help="Set a variable. Repeatable.")
@click.option("-w", "--wait", is_flag=True, help="Show its output; exit with 3 if it fails.")
@click.option(
    "--timeout", type=DURATION, help="With --wait: stop waiting after this time, exit with 8."
)
@questions_option
def run(
    key: str,
    project: str | None,
    reason: str,
    timeout: float | None,
    *,
    wait: bool,
    **options: Any,
) -> int | None:
    """Run a job now, or later. Parameters apply to this run only."""
    api = connect(state(), timeout=timeout, changes=True)
    job = get_job(api, key, project)
    body = _run_body(options, job["action"]["kind"])
    if reason:
        body["reason"] = reason
    if options["own_key"] is not None:
        body["key"] = options["own_key"]
    if options["at"] is not None:
        at = time_in(options["at"], job["timezone"], "--at")
        ahead_s = datetime.fromisoformat(at).timestamp() - SystemClock().now_us() / 1e6
        if wait and timeout is None and ahead_s > WAIT_MAX_S:
            hint = "leave out --wait, or say how long to wait with --timeout"
            raise UsageError("--wait would wait for more than an hour", hint=hint)
        body["at"] = for_server(options["at"], at)
    if body.keys() <= {"reason"}:
        api.offer(undone_slot_doubt(job["id"]), "retry the scheduled work instead?")
    try:
        answer = api.call("jobs_run", job["id"], body=body)
    except OfferAccepted:
        retry_id = retry_instead(api, job)
        return (
            follow_run(api, retry_id, report=state().form != "table") if wait and retry_id else None
        )
    run_id = answer["data"]["id"]
    show_notes(answer)
    if wait:
        say(f"run {run_id}")
        if job["action"]["kind"] == "python":
            _wait_for_start(api, run_id, timeout)
        return follow_run(api, run_id, report=state().form != "table")
    if state().form != "table":
        print_answer(answer, [("ID", "id"), ("STATE", "state")])
        return None
    if "at" in body:
        click.echo(f"run {run_id} queued for {local_time(answer['data']['slot'], job['timezone'])}")
        say(t"cancel it with: {Do(f'run cancel {run_id}')}")
        return None
    show_run(api.call("runs_get", run_id)["data"])
    say(t"follow it with: {Do(f'run logs -f {run_id}')}")
    return None


def _wait_for_start(api: Api, run_id: str, timeout_s: float | None) -> None:
    """Wait until a node starts a run, or the server can say why none does.

    ``follow_run`` prints why a run waits only once, at its start. But if no node has the job's
    Python function, the server may only know that after ``UNCLAIMED_S``, so we wait that long
    first.
    """
    if timeout_s is not None and timeout_s < 2 * UNCLAIMED_S:
        return  # the message at the timeout names the cause
    clock = SystemClock()
    deadline = clock.monotonic() + UNCLAIMED_S
    while clock.monotonic() < deadline:
        run = api.call("runs_get", run_id)["data"]
        if run["state"] not in WAITING or run.get("why_code"):
            return
        # A claim alone proves nothing: a node may notice only then that it lacks the function.
        if run["state"] == "claimed" and api.log(run_id, None).output:
            return
        time.sleep(CLAIM_POLL_S)  # noqa: TID251  (a command that waits for a node)


def _run_body(options: dict[str, Any], kind: str) -> dict[str, Any]:
    """Return the parameters for one run of a job with this kind of action. Raises UsageError."""
    body: dict[str, Any] = {}
    if options.get("data") is not None:
        body["data"] = read_data(options["data"])
    if env := read_pairs("--env", options.get("env"), "="):
        body["env"] = env
    if kind != "python":
        if options.get("args"):
            body["args"] = list(options["args"])
        return body
    try:
        if kwargs := keyword_arguments(options.get("args") or ()):
            body["kwargs"] = kwargs
    except ValueError as error:
        raise UsageError(f"--arg of a Python function {error}") from None
    return body


def show_run(run: RunJson) -> None:
    """Print the state of a run that was just requested."""
    why = f": {as_typed(run['why'])}" if run["why"] and run["state"] == "queued" else ""
    click.echo(f"run {run['id']} {run['state']}{why}")
