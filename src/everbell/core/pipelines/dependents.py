"""Finds the runs that need one slot of another job. All functions raise StoreError.

A step's slot needs the latest slot of the other job at or before its time. So Monday's export is
needed by the reports from its own time until just before Tuesday's export.
"""

from everbell.core.pipelines.needed import next_slot_us, read_needs
from everbell.core.pipelines.slots import replaced_until_us
from everbell.core.work.runs import with_replacements
from everbell.domain.job import Job
from everbell.domain.pipelines.needs import has_given_up
from everbell.domain.run import PLANNED, Run
from everbell.domain.runs.keys import is_of_slot
from everbell.domain.runs.states import FINAL
from everbell.domain.work.results import deciding_run
from everbell.ports.store import RunFilter, Store

RUNS_MAX = 2000
"""How many runs of a step are read for one needed slot."""
CAUGHT_UP_MAX = 60
"""How many earlier rows of the needed job are searched for slots that it has caught up."""


async def dependent_runs(store: Store, job: Job, slot_us: int, dependent: Job) -> list[Run]:
    """Return one run for each slot of ``dependent`` that needs the given slot of ``job``.

    A slot is included only if one of its runs is unfinished or gave up waiting. If the slot has
    several runs, such as manual retries, ``deciding_run`` chooses one.
    """
    next_upstream_us = next_slot_us(job, slot_us)
    from_us = await _catch_up_start_us(store, job, slot_us)
    to_us = next_upstream_us - 1 if next_upstream_us else next_upstream_us
    where = RunFilter(job_id=dependent.id, from_us=from_us, to_us=to_us, future=False)
    slots: dict[int, list[Run]] = {}
    for run in reversed(await store.list_runs(where, RUNS_MAX)):
        if is_of_slot(run.key):
            slots.setdefault(run.key.slot_us, []).append(run)
    # Include the runs that `job run-instead` has moved away from these slots.
    runs_of_slots = [await with_replacements(store, slot_runs) for slot_runs in slots.values()]
    runs = [
        deciding_run(slot_runs)
        for slot_runs in runs_of_slots
        if any(has_given_up(run) or run.state not in FINAL for run in slot_runs)
    ]
    if not runs:
        return []
    needs_by_run = await read_needs(store, [(dependent, run.key) for run in runs])
    return [
        run
        for run, needs in zip(runs, needs_by_run, strict=True)
        if any((need.job_id, need.slot_us) == (job.id, slot_us) for need in needs)
    ]


async def _catch_up_start_us(store: Store, job: Job, slot_us: int) -> int:
    """Return the earliest slot that ``slot_us`` may have caught up for, or else ``slot_us``.

    After an outage or a hold, a job may run only its latest slot in place of all missed ones.
    """
    where = RunFilter(job_id=job.id, to_us=slot_us, triggers=tuple(sorted(PLANNED)))
    for run in await store.list_runs(where, CAUGHT_UP_MAX):
        if (await replaced_until_us(store, job, run) or 0) >= slot_us:
            slot_us = run.key.slot_us
    return slot_us
