"""``everbell run mark-done``: records that scheduled work was done by hand."""

from typing import TYPE_CHECKING

from everbell.cli.base import state
from everbell.cli.connection import connect, get_job
from everbell.cli.runs.run_choice import run_id_of
from everbell.cli.values import for_server, time_in
from everbell.domain.errors import UsageError
from everbell.domain.times import is_whole_day

if TYPE_CHECKING:
    from everbell.shapes.responses import Response, RunJson


def mark_done(
    run_id: str | None, job_key: str | None, project: str | None, slot: str | None, reason: str
) -> Response[RunJson]:
    """Mark a run, or the slot of a job, and return the response. Raises UsageError."""
    if run_id is not None and job_key is None and slot is None:
        api = connect(state(), changes=True)
        return api.call("runs_mark_done", run_id_of(api, run_id), body={"reason": reason})
    if run_id is not None or job_key is None or slot is None:
        raise UsageError("which run?", hint="give either its ID, or --job JOB and --slot TIME")
    api = connect(state(), changes=True)
    job = get_job(api, job_key, project)
    at = for_server(slot, time_in(slot, job["timezone"], "--slot", past=True))
    if is_whole_day(slot):  # the server chooses the slot of that day
        at = slot.strip()
    return api.call("jobs_mark_done", job["id"], body={"slot": at, "reason": reason})
