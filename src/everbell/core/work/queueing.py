"""Queues further runs of existing work: retries, backfills and repeats.

All of them pass through here, so work has one run at a time, and keeps its ids, however its runs
were requested. All functions raise StoreError.
"""

from collections.abc import Sequence
from itertools import batched

from msgspec.structs import replace

from everbell.core.work.runs import Work, read_works_by_key
from everbell.domain.run import NewRun
from everbell.domain.runs.states import FINAL
from everbell.domain.work.ids import ids_of_expired_repeat, ids_of_repeat, ids_of_retry
from everbell.domain.work.results import is_done, is_work_done
from everbell.ports.store import Store

_READ_TOGETHER = 500


async def queue_work(store: Store, runs: Sequence[NewRun], *, repeats: bool = False) -> int:
    """Queue runs that have a ``work``, in one transaction; return how many were stored.

    A run is left out if its work is done or under way, or if its job was edited meanwhile. With
    ``repeats``, it replaces the result of the runs that have succeeded or are running.
    """
    prepared = await with_ids(store, runs, repeats=repeats)
    return await store.queue_work(prepared) if prepared else 0


async def with_ids(store: Store, runs: Sequence[NewRun], *, repeats: bool = False) -> list[NewRun]:
    """Return the runs whose work needs them, each with its ids. See ``queue_work``."""
    prepared = []
    for batch in batched(runs, _READ_TOGETHER, strict=False):
        prepared += await _batch_with_ids(store, batch, repeats=repeats)
    return prepared


async def _batch_with_ids(store: Store, runs: Sequence[NewRun], *, repeats: bool) -> list[NewRun]:
    works = await read_works_by_key(store, [new.work or new.key for new in runs])
    earlier = [run for work in works.values() for run in work.runs]
    later_keys = [run.key for run in earlier if run.key not in works]
    stored_ids = await store.read_work_ids(later_keys) if later_keys else {}
    retried_keys = [run.key for run in earlier if run.attempt > 1]
    attempts = await store.attempts_of_runs(retried_keys) if retried_keys else {}

    prepared = []
    for new in runs:
        work = works[new.work or new.key]
        unfinished = [run for run in work.runs if run.state not in FINAL]
        if repeats and not work.runs and not new.key.is_planned:
            ids = ids_of_expired_repeat(new.key, new.due_us)
        elif not unfinished and not is_work_done(work.runs):
            ids = ids_of_retry(new.key, work.key, work.runs, stored_ids, attempts)
        elif repeats and all(run.state != "queued" for run in unfinished):
            ids = ids_of_repeat(new.key)
        else:
            continue
        prepared.append(replace(new, ids=ids, replaces_until_us=_last_result_us(work)))
    return prepared


def _last_result_us(work: Work) -> int:
    """Return when the latest run that has done the work, or is doing it, was claimed or marked."""
    with_result = [run for run in work.runs if is_done(run) or run.state not in FINAL]
    return max((run.claimed_us or run.finished_us or 0 for run in with_result), default=0)
