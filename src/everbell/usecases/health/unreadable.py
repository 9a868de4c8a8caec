"""Finds the jobs and alerts that this version can't read, usually after a rollback.

Such a job has a newer field, or a newer form of schedule.

No index shows them. A node marks such a job as *quarantined* when it comes due, but most of them
never come due. So a node reads all definitions once after a later release has used the database,
and records the result. Otherwise, only the alerts and the first few hundred jobs are read. All
functions raise StoreError.
"""

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from everbell.core.lookup import all_jobs
from everbell.domain import meta_keys
from everbell.domain.cluster.formats import FORMAT
from everbell.domain.database.stored import is_readable
from everbell.domain.errors import ScheduleError
from everbell.domain.job import Job
from everbell.domain.jobs.compiled_schedule import compile_schedule
from everbell.domain.messages import Do, Message
from everbell.domain.record import Record
from everbell.ports.store import PAGE_BYTES, DefinitionStore, JobFilter, Page, Store
from everbell.usecases.offload import InPlace, Offload

ALWAYS_READ = 500
"""How many jobs, and how many alerts, each call reads. That is all of most installations."""
RECORDED_MAX = 1000
HINT = Message(t"upgrade Everbell, or replace each whole definition with `{Do('apply')}`")


class _Search(Record, frozen=True):
    """The result of reading all definitions."""

    until_us: int = 0
    """The last heartbeat of a later release's node before the search."""
    job_ids: tuple[int, ...] = ()


async def unreadable_jobs(
    store: DefinitionStore,
    project_ids: tuple[int, ...] | None = None,
    offload: Offload | None = None,
) -> list[Job]:
    """Return the unreadable jobs and alerts of projects (None = all) by id, from bounded reads."""
    # We don't need the totals, so `most_counted` stops the store from counting all jobs.
    page = Page(limit=ALWAYS_READ, max_bytes=PAGE_BYTES, most_counted=1)
    alerts, _ = await store.list_jobs(JobFilter(project_ids=project_ids, notifies=True), page)
    first_jobs, _ = await store.list_jobs(JobFilter(project_ids=project_ids), page)
    recorded_ids = (await _last_search(store)).job_ids
    recorded = await store.get_jobs(recorded_ids) if recorded_ids else []
    jobs = {
        job.id: job
        for job in (*alerts, *first_jobs, *recorded)
        if project_ids is None or job.project_id in project_ids
    }
    by_id = [jobs[job_id] for job_id in sorted(jobs)]
    return await (offload or InPlace()).run(_Reader().only_unreadable, by_id)


class _Reader:
    """Tries to read jobs. Most of them share a few schedules, so it compiles each only once."""

    def __init__(self) -> None:
        self._readable_schedules: set[str | None] = {None}

    def only_unreadable(self, jobs: Iterable[Job]) -> list[Job]:
        """Return the unreadable ones among these jobs, each with the reason in ``quarantined``."""
        return [replace(job, quarantined=problem) for job in jobs if (problem := self.problem(job))]

    def problem(self, job: Job) -> str:
        """Return why a job can't be read; "" = it can."""
        if not is_readable(job):
            return job.quarantined
        text = job.definition.active_schedule
        if text in self._readable_schedules:
            return ""
        # Only the text may be from a later release. Another machine may have the job's time zone.
        only_text = replace(job.definition, timezone="UTC", exclude=(), on_day_off=None)
        try:
            compile_schedule(only_text, job.uuid, job.created_us)
        except ScheduleError as error:
            return f"its schedule can't be read: {error.message}"
        self._readable_schedules.add(text)
        return ""


async def search_after_rollback(store: Store) -> None:
    """Read all definitions, if a node of a later release has run since the last search."""
    # A node's `format` is the version of the stored data that its release knows.
    later_nodes = [node for node in await store.list_nodes() if node.format > FORMAT]
    until_us = max((node.heartbeat_us for node in later_nodes), default=0)
    if not later_nodes or until_us <= (await _last_search(store)).until_us:
        return
    reader = _Reader()
    job_ids = [job.id async for job in all_jobs(store, JobFilter()) if reader.problem(job)]
    search = _Search(until_us=until_us, job_ids=tuple(job_ids[:RECORDED_MAX]))
    await store.overwrite_meta(meta_keys.UNREADABLE_JOBS, msgspec.json.encode(search).decode())


async def _last_search(store: DefinitionStore) -> _Search:
    try:
        return msgspec.json.decode(await store.read_meta(meta_keys.UNREADABLE_JOBS), type=_Search)
    except msgspec.MsgspecError:  # there was none, or a later release has stored another form
        return _Search()
