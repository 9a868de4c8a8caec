"""Warns that the retries of a job continue after the job is disabled."""

from shlex import quote

from everbell.core.projects import read_hint_project
from everbell.domain.hint_codes import restated, with_hint
from everbell.domain.job import Job
from everbell.domain.messages import Do, Text
from everbell.domain.projects.hints import project_flag
from everbell.domain.runs.run_rules import waits
from everbell.ports.store import RunFilter
from everbell.usecases.context import Services

_RUNS_MAX = 1000


async def waiting_retry_notes(services: Services, job: Job) -> tuple[Text, ...]:
    """Return a note if runs of the job wait for their next attempt. Raises StoreError."""
    now_us = services.clock.now_us()
    where = RunFilter(job_id=job.id, future=None).only_with_permit()
    runs = await services.store.list_runs(where, _RUNS_MAX)
    count = sum(run.attempt > 1 and waits(run, now_us) for run in runs)
    if not count:
        return ()
    at_least = "at least " if len(runs) == _RUNS_MAX else ""
    subject = "1 run is" if count == 1 else f"{count:,} runs are"
    project = await read_hint_project(services.store, job.project_id)
    command = Do(f"run cancel --job {quote(job.name)}{project_flag(project)}")
    note = with_hint(
        f"{at_least}{subject} waiting for a retry, and retries continue while a job is disabled",
        restated(
            t"to cancel retries and running runs: {command}", "you can cancel each on its page"
        ),
    )
    return (note,)
