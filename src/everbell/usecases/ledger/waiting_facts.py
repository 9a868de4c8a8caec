"""Finds the older runs of a job that still wait for other jobs, which a later success hides."""

from everbell.domain.hint_codes import see_run, with_hint
from everbell.domain.job import Job
from everbell.domain.messages import Text
from everbell.domain.pipelines.needs import is_waiting
from everbell.domain.run import Run
from everbell.ports.store import RunFilter, Store
from everbell.usecases.pipelines.slot_graph import waits_text

SEARCHED_MAX = 100
"""How many of the job's oldest queued runs are searched."""


async def waiting_facts(store: Store, job: Job, explained: Run | None, now_us: int) -> list[Text]:
    """Return a fact about the oldest such run other than ``explained``. Raises StoreError."""
    if job.definition.needs is None:
        return []
    where = RunFilter(
        job_id=job.id, states=("queued",), to_us=now_us, future=None, oldest_first=True
    )
    queued = await store.list_runs(where, SEARCHED_MAX)
    others = [run for run in queued if explained is None or run.key != explained.key]
    waiting = [run for run in others if is_waiting(run, now_us)]
    if not waiting:
        return []
    oldest = waiting[0]
    text = await waits_text(store, job, oldest, now_us)
    if not text:  # its wait has just ended
        return []
    return [with_hint(t"run {oldest.id} still {text}", see_run(oldest.id))]
