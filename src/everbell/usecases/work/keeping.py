"""Keeps the undone slots that count on the list, with their output, when old history is deleted.

Before each new day of history is deleted, this stores which old slots are still undone. All runs
at those slots then stay. A slot that was done or dismissed meanwhile loses its entry, and expires.
"""

from collections.abc import Sequence
from itertools import batched

from everbell.core.ledger import current_deleted_until_us
from everbell.domain.run import RunKey
from everbell.domain.work.slots import KeptSlot, UndoneSlot
from everbell.domain.work.undone import KEPT_MAX
from everbell.ports.store import Store
from everbell.ports.work import WorkFilter
from everbell.usecases.context import Services
from everbell.usecases.work.search.counts import visit_undone_slots

_STORED_TOGETHER = 2000


async def keep_undone_slots(services: Services, before_us: int) -> None:
    """Keep the runs of the undone slots before a time. Raises StoreError."""
    store = services.store
    deleted_us = await current_deleted_until_us(store)
    if before_us <= deleted_us:
        return
    undone: list[UndoneSlot] = []
    await visit_undone_slots(services, None, undone.extend, to_us=before_us - 1)
    wanted = await _entries(store, await _within_limits(store, undone))

    stored = set(await store.list_kept_slots(None))
    for unwanted in batched(stored - wanted, _STORED_TOGETHER, strict=False):
        await store.change_kept_slots((), unwanted, deleted_us)
    for new in batched(wanted - stored, _STORED_TOGETHER, strict=False):
        await store.change_kept_slots(new, (), deleted_us)


async def _within_limits(store: Store, slots: Sequence[UndoneSlot]) -> list[UndoneSlot]:
    """Return the latest slots of each project, as many as its failed requests leave room for."""
    by_project: dict[int, list[UndoneSlot]] = {}
    for slot in sorted(slots, key=lambda slot: slot.key, reverse=True):
        by_project.setdefault(slot.job.project_id, []).append(slot)
    kept = []
    for project_id, newest_first in by_project.items():
        requests = await store.count_failed(WorkFilter(project_ids=(project_id,)))
        kept += newest_first[: max(KEPT_MAX - requests.failed - requests.retrying, 0)]
    return kept


async def _entries(store: Store, slots: Sequence[UndoneSlot]) -> set[KeptSlot]:
    """Return the entries of slots, and of the other rows that their retries need."""
    entries = {KeptSlot(slot.job.id, slot.key.slot_us, is_undone=True) for slot in slots}
    # A range of missed slots, and a moved run, are stored under another time.
    other_keys = {slot.run.key for slot in slots if slot.run.key.slot_us != slot.key.slot_us}
    # A follower receives its parent's output, and is only a slot's work if its chain shows that.
    chain = [slot.run for slot in slots]
    while parent_keys := {RunKey.parse(run.parent) for run in chain if run.parent}:
        other_keys |= parent_keys
        chain = list((await store.get_runs(parent_keys)).values())
    return entries | {KeptSlot(key.job_id, key.slot_us, is_undone=False) for key in other_keys}
