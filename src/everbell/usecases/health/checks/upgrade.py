"""The findings of ``doctor`` about stored jobs that will behave differently after the upgrade.

The changelog has a step for each difference. The next release replaces them with its own.
"""

from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from itertools import batched
from typing import NamedTuple

from everbell.core.lookup import all_jobs
from everbell.core.output import end_of_text
from everbell.core.pipelines.resuming import may_resume
from everbell.domain.attempts.closing_notes import FILES_ADVICE, kept_processes_in
from everbell.domain.health.finding import OK, WARN, Finding
from everbell.domain.job import Job
from everbell.domain.jobs.actions import CommandAction, ScriptAction
from everbell.domain.jobs.definition import needed_names
from everbell.domain.jobs.program_defaults import names_no_directory
from everbell.domain.messages import Do, Message, Text
from everbell.domain.work.each_slot import each_slot_counts, has_chosen_latest
from everbell.ports.store import JobFilter, Store
from everbell.usecases.context import Services
from everbell.usecases.ledger.program_facts import TAIL_BYTES

NAMED_MAX = 200
"""How many jobs one finding names."""
_BATCH_SIZE = 500


class _Stored(NamedTuple):
    """An enabled job, as the previous release has left it."""

    job: Job
    leaders: Sequence[Job]
    """The jobs that start it with ``then``."""
    output: str
    """The end of its last run's output, with the node's notes, if that was a program's success."""


class _Difference(NamedTuple):
    """A change of behaviour. The names of the jobs follow its ``effect``."""

    applies: Callable[[_Stored], bool]
    effect: str
    advice: Text


def _leaves_files(stored: _Stored) -> bool:
    return names_no_directory(stored.job.definition.action) and FILES_ADVICE in stored.output


def _gets_another_date(stored: _Stored) -> bool:
    own = stored.job.definition
    has_other_zone = any(leader.definition.timezone != own.timezone for leader in stored.leaders)
    return has_other_zone and not own.active_schedule and each_slot_counts(own)


def _follows_its_need(stored: _Stored) -> bool:
    return any(leader.name in needed_names(stored.job.definition) for leader in stored.leaders)


_DIFFERENCES = (
    _Difference(
        _leaves_files,
        "a run that leaves files in its empty directory will fail, and the last run of these jobs"
        " did so, or tried to",
        Message(
            t"let the job delete its scratch files by name; to keep files between runs, set `cwd`"
            t" in the job's file, or with `{Do('job edit ID --cwd DIR')}`"
        ),
    ),
    _Difference(
        lambda stored: bool(kept_processes_in(stored.output)),
        "a run will no longer begin by stopping the previous run's daemons, and the last run of"
        " these jobs left programs running",
        Message(
            t"if a job starts its daemon each time, use `{Do('job edit ID --leftovers stop')}`"
        ),
    ),
    _Difference(
        lambda stored: has_chosen_latest(stored.job.definition),
        "a later success will make up for a missed or failed day of these jobs",
        Message(t"if each day must be done, use `{Do('job edit ID --misfire all')}`"),
    ),
    _Difference(
        _gets_another_date,
        "these chained jobs will get the date of their chain, which has another time zone",
        "their date can jump once, so check that no day is left out or done twice",
    ),
    _Difference(
        lambda stored: stored.job.definition.needs is not None and may_resume(stored.job),
        "if these steps have given up waiting, they will resume when their needs succeed",
        Message(t"if a step must not start late, use `{Do('job edit ID --misfire skip')}`"),
    ),
    _Difference(
        _follows_its_need,
        "these jobs follow a job that they also need, so they will run once, without its output",
        "if a job reads that output, remove its `needs`",
    ),
)


async def changed_jobs(services: Services) -> AsyncIterator[Finding]:
    """Name the enabled jobs that each difference affects.

    It reads only tables that the previous release has.
    """
    stored_jobs = [stored async for stored in _stored_jobs(services.store)]
    findings = []
    for applies, effect, advice in _DIFFERENCES:
        names = [f"`{one.job.name:.80}` ({one.job.id})" for one in stored_jobs if applies(one)]
        more = f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
        if names:
            text = f"{effect}: {', '.join(names[:NAMED_MAX])}{more}"
            findings.append(Finding(WARN, "upgrade", text, advice))
    for finding in findings or [Finding(OK, "upgrade", "no stored job will behave differently")]:
        yield finding


async def _stored_jobs(store: Store) -> AsyncIterator[_Stored]:
    jobs = [job async for job in all_jobs(store, JobFilter(enabled=True))]
    leaders: dict[tuple[int, str], list[Job]] = defaultdict(list)
    for job in jobs:
        for follower in job.definition.then:
            leaders[job.project_id, follower.job].append(job)
    for batch in batched(jobs, _BATCH_SIZE, strict=False):
        programs = [
            job for job in batch if isinstance(job.definition.action, CommandAction | ScriptAction)
        ]
        last_runs = await store.last_runs([job.id for job in programs])
        for job in batch:
            run, _ = last_runs.get(job.id, (None, None))
            output = ""
            if run is not None and run.state == "succeeded" and run.output_bytes:
                chunks = await store.read_output(run.key, run.attempt, -TAIL_BYTES, TAIL_BYTES)
                output = end_of_text(chunks, TAIL_BYTES)
            yield _Stored(job, leaders.get((job.project_id, job.name), ()), output)
