"""The findings of ``doctor`` about stored jobs that will behave differently after the upgrade."""

from collections.abc import AsyncIterator
from itertools import batched

from everbell.core.lookup import all_jobs
from everbell.core.output import end_of_text
from everbell.domain.attempts.closing_notes import FILES_ADVICE
from everbell.domain.health.finding import OK, WARN, Finding
from everbell.domain.job import Job
from everbell.domain.jobs.program_defaults import names_no_directory
from everbell.domain.messages import Do, Message
from everbell.ports.store import JobFilter, Store
from everbell.usecases.context import Services
from everbell.usecases.ledger.program_facts import TAIL_BYTES

NAMED_MAX = 200
"""How many jobs one finding names."""
_BATCH_SIZE = 500


async def left_files(services: Services) -> AsyncIterator[Finding]:
    """Find the enabled jobs that leave files in their empty directory.

    It reads only tables that the previous release has.
    """
    names = [f"`{job.name:.80}` ({job.id})" for job in await _jobs_that_left_files(services.store)]
    if not names:
        yield Finding(OK, "upgrade", "no job's last run has left files in its empty directory")
        return
    more = f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
    text = (
        "a run that leaves files in its empty directory will fail, and the last run of these jobs"
        f" did so, or tried to: {', '.join(names[:NAMED_MAX])}{more}"
    )
    hint = Message(
        t"let the job delete its scratch files by name; to keep files between runs, set `cwd` in"
        t" the job's file, or with `{Do('job edit ID --cwd DIR')}`"
    )
    yield Finding(WARN, "upgrade", text, hint)


async def _jobs_that_left_files(store: Store) -> list[Job]:
    """Return the jobs whose last run succeeded and left files, which 2.0 noted in its output."""
    jobs = [
        job
        async for job in all_jobs(store, JobFilter(enabled=True))
        if names_no_directory(job.definition.action)
    ]
    found = []
    for batch in batched(jobs, _BATCH_SIZE, strict=False):
        last_runs = await store.last_runs([job.id for job in batch])
        for job in batch:
            run, _ = last_runs.get(job.id, (None, None))
            if run is None or run.state != "succeeded" or not run.output_bytes:
                continue
            chunks = await store.read_output(run.key, run.attempt, -TAIL_BYTES, TAIL_BYTES)
            if FILES_ADVICE in end_of_text(chunks, TAIL_BYTES):
                found.append(job)
    return found
