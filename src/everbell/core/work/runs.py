"""Finds the runs that do the same work, so that a successful retry counts for the failed run.

Work is what a slot or a request asks for. Its first run attempts it, and so do retries, backfills,
and the run that a person starts in place of a skipped slot (a replacement). The key of the first
run identifies the work. ``domain.work.results`` decides which of the runs gives the work its state.

There are three ways to find the work of a run, which are tried in this order:

1. Most keys show it. A first run's key is that of the work, and a slot's retry has the slot's time.
2. A retry has a link: a stored row that connects it to its work.
3. Releases up to 1.2 stored no links. Their retries name the retried run in a note, which is part
   of the run's ``reason``.

All functions raise StoreError.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from everbell.domain.errors import NotFoundError
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import next_retry_key, work_in_key
from everbell.domain.runs.states import FINAL
from everbell.domain.work.results import (
    deciding_run,
    is_done,
    is_work_done,
    replacement_in_note,
    retried_in_note,
)
from everbell.ports.store import RunStore, Store

UNLINKED_MAX = 1000
"""How many runs of earlier releases are read at once."""


class Work(NamedTuple):
    """The key of a first run, and the stored runs that do its work."""

    key: RunKey
    runs: Sequence[Run]

    @property
    def deciding(self) -> Run:
        """The run whose state is that of the work."""
        return deciding_run(self.runs)

    @property
    def covering(self) -> Run | None:
        """The run that has done the work, or else the first that is doing it; None = none."""
        done = list(filter(is_done, self.runs)) if is_work_done(self.runs) else []
        unfinished = [run for run in self.runs if run.state not in FINAL]
        return min(done or unfinished, key=lambda run: (run.due_us, run.key), default=None)

    @property
    def last_ended(self) -> Run:
        """The run that the next retry follows, and takes its key from. One must have ended."""
        ended = {run.key: run for run in self.runs if run.state in FINAL}
        last = max(
            ended.values(), key=lambda run: (run.skip_note is None, run.finished_us or 0, run.key)
        )
        # If clocks differ, a retry can seem to have ended before the run that it follows.
        while (key := next_retry_key(last)) in ended:
            last = ended[key]
        return last


async def work_keys(store: Store, runs: Sequence[Run]) -> dict[RunKey, RunKey]:
    """Return the key of each run's work, by the key of the run. Most runs need no query."""
    work_by_run: dict[RunKey, RunKey] = {}
    retries = []
    for run in runs:
        work = work_in_key(run.key)
        if work is None:
            retries.append(run)
        else:
            work_by_run[run.key] = work
    if retries:
        work_by_run.update(await store.read_links([run.key for run in retries]))
        for run in sorted(retries, key=lambda run: run.key):
            if run.key not in work_by_run:
                work_by_run[run.key] = await _work_in_notes(store, run, work_by_run)
    return work_by_run


async def work_key(store: Store, run: Run) -> RunKey:
    """Return the key of the first run of a run's work."""
    return (await work_keys(store, [run]))[run.key]


async def read_works(store: Store, runs: Sequence[Run]) -> dict[RunKey, Work]:
    """Return the work of each run, by the key of that run."""
    if not runs:
        return {}
    work_by_run = await work_keys(store, runs)
    known = [(work_by_run[run.key], run) for run in runs]
    works = await read_works_by_key(store, list(work_by_run.values()), known)
    return {key: works[work] for key, work in work_by_run.items()}


async def read_works_by_key(
    store: Store, keys: Sequence[RunKey], known: Sequence[tuple[RunKey, Run]] = ()
) -> dict[RunKey, Work]:
    """Return the work with each of these keys, which may have no run.

    ``known`` are runs that the caller has read, each with the key of its work.
    """
    runs_by_work: dict[RunKey, dict[RunKey, Run]] = {work: {} for work in keys}

    # 1. The runs that are linked to each work (the store's "stand-ins"), and those of the caller.
    for work, run in (*await store.stand_ins(list(runs_by_work)), *known):
        runs_by_work[work][run.key] = run

    # 2. The first run of each work, and its replacement.
    unread = [work for work, runs_of_work in runs_by_work.items() if work not in runs_of_work]
    for work, first in (await store.get_runs(unread) if unread else {}).items():
        runs_by_work[work][work] = first
    for work, runs_of_work in runs_by_work.items():
        if work in runs_of_work:
            await _add_replacement(store, runs_of_work[work], runs_of_work)

    # 3. The retries and backfills at the same slots that have no link.
    slots = {RunKey(work.slot_us, work.job_id) for work in runs_by_work}
    for runs_of_work in runs_by_work.values():
        slots.update(RunKey(key.slot_us, key.job_id) for key in runs_of_work)
    unlinked = await store.unlinked_runs(list(slots), UNLINKED_MAX)
    work_by_unlinked = await work_keys(store, unlinked)
    for run in unlinked:
        work = work_by_unlinked[run.key]
        if work in runs_by_work:
            runs_by_work[work][run.key] = run

    return {work: Work(work, list(runs.values())) for work, runs in runs_by_work.items()}


async def _add_replacement(store: RunStore, first: Run, runs_of_work: dict[RunKey, Run]) -> None:
    key = replacement_in_note(first)
    if key is not None and key not in runs_of_work:
        replacement = await _stored(store, key)
        if replacement is not None:
            runs_of_work[key] = replacement


async def read_work(store: Store, run: Run) -> Work:
    """Return the work of a run."""
    return (await read_works(store, [run]))[run.key]


async def with_replacements(store: Store, runs: Sequence[Run]) -> list[Run]:
    """Return the runs of one slot, and those that run instead of it at another time."""
    for run in runs:
        if run.skip_note is not None:  # a person has skipped the slot
            work = await read_work(store, run)
            return list(work.runs)
    return list(runs)


async def with_moved_runs(store: Store, runs: list[Run]) -> list[Run]:
    """Return ``with_replacements``, and the summaries of the moved runs that have expired."""
    skipped = next((run.key for run in runs if run.skip_note is not None), None)
    if skipped is None:
        return runs
    stored = await with_replacements(store, runs)
    summaries = await store.read_summaries([skipped.job_id])
    # Each summary comes with the slot whose work its run did.
    expired = [run for run, at_us in summaries.get(skipped.job_id, ()) if at_us == skipped.slot_us]
    return list({run.key: run for run in (*expired, *stored)}.values())


async def _stored(store: RunStore, key: RunKey) -> Run | None:
    try:
        return await store.get_run(key)
    except NotFoundError:
        return None


# --- runs that releases up to 1.2 have queued, without a link ------------------------------------


async def link_earlier_runs(store: Store, beside: Sequence[RunKey] | None = None) -> None:
    """Store the missing links of the retries and backfills that share a slot with ``beside``.

    With None, do that for the slots of all failed work. The store only sees linked runs, and would
    repeat work that an unlinked retry has done.
    """
    while unlinked := await store.unlinked_runs(beside, UNLINKED_MAX):
        await store.add_links(await work_keys(store, unlinked))


async def _work_in_notes(store: Store, retry: Run, work_by_run: Mapping[RunKey, RunKey]) -> RunKey:
    """Follow the notes of retries back to the first run, or as far as they go."""
    while True:
        retried_key = retried_in_note(retry)
        if retried_key is None:
            return retry.key
        work = work_by_run.get(retried_key) or work_in_key(retried_key)
        if work is None:
            work = dict(await store.read_links([retried_key])).get(retried_key)
        if work is not None:
            return work
        retried = await _stored(store, retried_key)
        if retried is None:
            return retried_key
        retry = retried
