"""Counts the *earlier* slots that ``everbell failed retry`` doesn't run.

Most jobs do the same work every time, so a retry runs only their latest slot. If a nightly ``sync``
failed from Monday to Wednesday, it runs Wednesday. But we can't be sure that Monday and Tuesday
don't matter, so the command reports "2 earlier runs", and how to run them with
``--include earlier``.
"""

from collections.abc import Collection, Mapping, Sequence

from everbell.core.ledger import deleted_until_us
from everbell.core.work.slots import SlotRules
from everbell.domain.job import Job
from everbell.domain.run import RunKey
from everbell.domain.work.results import never_ran
from everbell.domain.work.slots import EarlierSlots
from everbell.ports.bulk import BulkStore
from everbell.ports.store import RunFilter, Store
from everbell.usecases.context import Services
from everbell.usecases.work.search.candidates import Candidate, first_candidates
from everbell.usecases.work.search.needs import NeedGraph
from everbell.usecases.work.search.scope import Scope
from everbell.usecases.work.search.states import open_slots, without_dismissed

COUNTED = 5000
"""The most slots that one call examines, divided among its jobs. An outage can leave millions."""
BATCH = 500
"""How many of them are read together, so that no query holds up the node."""


async def count_earlier(
    services: Services,
    jobs: Sequence[Job],
    scope: Scope,
    handled: Collection[RunKey],
    *,
    is_since_success: bool,
) -> list[EarlierSlots]:
    """Return the number of earlier slots for each job that has any, or may have.

    ``handled`` has the slots that the retry itself covers, which aren't counted. With
    ``is_since_success``, the count begins after each job's last successful slot.
    """
    if not jobs:
        return []
    store = services.store

    # Drop the jobs without scheduled work, and those for which a retry runs every slot anyway.
    slot_rules = await SlotRules.read(store, jobs)
    jobs = [
        job
        for job in jobs
        if slot_rules.has_slot_work(job) and not slot_rules.each_slot_counts(job)
    ]
    if not jobs:
        return []

    # Find the slots with an unsuccessful run, and then check which of them are still undone.
    from_us = max(scope.from_us, await deleted_until_us(store))
    starts_us = {job.id: from_us for job in jobs}
    if is_since_success:
        starts_us |= await _after_successes(store, starts_us, scope.to_us)
    searches = await first_candidates(services, jobs, starts_us, scope.to_us, COUNTED)
    candidates = [candidate for search in searches for candidate in search.slots]
    undone_by_job = await _undone(store, candidates, handled)

    counts = []
    for search in searches:
        last = search.slots[-1]
        undone = undone_by_job.get(last.job.id, {})
        # If the search stopped at its limit, report the job even with a count of 0: the slots that
        # we haven't examined may be undone.
        if undone or search.next is not None:
            slots = EarlierSlots(
                job=last.job,
                count=len(undone),
                is_whole=search.next is None,
                first_us=min(undone, default=last.key).slot_us,
                never_ran=any(undone.values()),
            )
            counts.append(slots)
    return counts


async def _after_successes(
    store: BulkStore, starts_us: Mapping[int, int], to_us: int
) -> dict[int, int]:
    """Return the time after the last successful slot of each job that has one."""
    where = RunFilter(
        states=("succeeded",), triggers=("schedule", "catch_up", "chain"), to_us=to_us, future=None
    )
    successes = await store.runs_of_jobs(starts_us, where, 1)
    return {job_id: runs[0].key.slot_us + 1 for job_id, runs in successes.items() if runs}


async def _undone(
    store: Store, candidates: Sequence[Candidate], handled: Collection[RunKey]
) -> dict[int, dict[RunKey, bool]]:
    """Return by job the slots that aren't done, being retried, handled or dismissed by a user.

    A slot's value says whether its retry needs ``--include never_ran``: either the slot never ran,
    or a slot of another job that it depends on (``needs``) didn't.
    """
    undone_by_job: dict[int, dict[RunKey, bool]] = {}
    for start in range(0, len(candidates), BATCH):
        slots = await open_slots(store, candidates[start : start + BATCH])
        slots = [slot for slot in slots if not slot.is_under_way and slot.key not in handled]
        slots = await without_dismissed(store, slots)
        graph = await NeedGraph.read(store, slots)
        for slot in slots:
            undone = undone_by_job.setdefault(slot.job.id, {})
            undone[slot.key] = any(never_ran(member.run) for member in graph.upstream(slot))
    return undone_by_job
