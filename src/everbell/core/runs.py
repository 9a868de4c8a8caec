"""Finds the runs that do the same work, for the rule in ``domain.runs.work``.

Work is what a slot or a request asks for. The key of its first run identifies it, and retries,
backfills and replacements attempt the same work. A link is the stored connection from a retry to
its work. Releases up to 1.2 stored no links, so the notes of their retries are read instead.

All functions raise StoreError.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from everbell.domain.cluster.formats import Since, only_newer_serve
from everbell.domain.errors import NotFoundError
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import work_in_key
from everbell.domain.runs.work import deciding_run, replacement_in_note, retried_in_note
from everbell.ports.store import Store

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


async def work_keys(store: Store, runs: Sequence[Run]) -> dict[RunKey, RunKey]:
    """Return the key of the first run of each run's work. Most runs need no query."""
    works = {run.key: work for run in runs if (work := work_in_key(run.key))}
    if retries := [run for run in runs if run.key not in works]:
        works.update(await store.read_links([run.key for run in retries]))
        for run in sorted(retries, key=lambda run: run.key):
            if run.key not in works:
                works[run.key] = await _work_in_notes(store, run, works)
    return works


async def work_key(store: Store, run: Run) -> RunKey:
    """Return the key of the first run of a run's work."""
    return (await work_keys(store, [run]))[run.key]


async def read_works(store: Store, runs: Sequence[Run]) -> dict[RunKey, Work]:
    """Return the work of each run, by the key of that run."""
    if not runs:
        return {}
    keys = await work_keys(store, runs)
    known = {run.key: run for run in runs}
    works: dict[RunKey, dict[RunKey, Run]] = {work: {} for work in keys.values()}
    for work, run in await store.stand_ins(list(works)):
        works[work][run.key] = run
    for run in runs:
        works[keys[run.key]][run.key] = run
    for work, of_work in works.items():
        if first := known.get(work) or await _stored(store, work):
            of_work[work] = first
            moved = replacement_in_note(first)
            if moved and moved not in of_work and (replacement := await _stored(store, moved)):
                of_work[moved] = replacement
    slots = {RunKey(key.slot_us, key.job_id) for of_work in works.values() for key in of_work}
    unlinked = await store.unlinked_runs(list(slots), UNLINKED_MAX)
    unlinked_works = await work_keys(store, unlinked)
    for run in unlinked:
        works.get(unlinked_works[run.key], {})[run.key] = run
    return {key: Work(work, list(works[work].values())) for key, work in keys.items()}


async def read_work(store: Store, run: Run) -> Work:
    """Return the work of a run."""
    return (await read_works(store, [run]))[run.key]


async def with_replacements(store: Store, runs: Sequence[Run]) -> list[Run]:
    """Return the runs of one slot, and those that run instead of it at another time."""
    for skipped in (run for run in runs if run.skip_note is not None):
        return list((await read_work(store, skipped)).runs)
    return list(runs)


async def may_list_slots(store: Store, now_us: int) -> bool:
    """Return whether slots that never ran may be listed as failed work.

    They may if all nodes leave such slots out of a bulk retry. An older node would run them without
    being asked to.
    """
    return only_newer_serve(await store.current_nodes(), now_us, Since.NEVER_RAN)


async def _stored(store: Store, key: RunKey) -> Run | None:
    try:
        return await store.get_run(key)
    except NotFoundError:
        return None


# --- runs that releases up to 1.2 have queued, without a link ------------------------------------


async def link_earlier_runs(store: Store, beside: Sequence[RunKey] | None = None) -> None:
    """Store the missing links at the slots of runs; None = at those of all failed work.

    The store only sees linked runs, and would repeat work that such a retry has done.
    """
    while unlinked := await store.unlinked_runs(beside, UNLINKED_MAX):
        await store.add_links(await work_keys(store, unlinked))


async def _work_in_notes(store: Store, retry: Run, known: Mapping[RunKey, RunKey]) -> RunKey:
    """Follow the notes of retries back to the first run, or as far as they go."""
    while (earlier := retried_in_note(retry)) is not None:
        if work := known.get(earlier) or work_in_key(earlier):
            return work
        for _, work in await store.read_links([earlier]):
            return work
        if (run := await _stored(store, earlier)) is None:
            return earlier
        retry = run
    return retry.key
