"""Works out what else has to run when a slot in a pipeline is retried.

Suppose that ``report`` has ``needs: orders``. On Monday, ``orders`` failed, and ``report`` gave up
waiting for it. Retrying ``report`` alone would only make it give up again, so
``everbell failed retry`` runs Monday's ``orders`` too. If that can't be
retried, say because a user has cancelled it, the command leaves ``report`` out and says why.

A slot is *open* if its work is undone or still under way. *Upstream* of a slot are the slots that
it needs, directly or through others.
"""

from collections import Counter
from collections.abc import Collection, Sequence

from everbell.core.pipelines.needed import read_needs
from everbell.domain.pipelines.needs import IN_PROGRESS, Need, must_wait
from everbell.domain.run import RunKey
from everbell.domain.runs.keys import is_replacement
from everbell.domain.work.results import does_work
from everbell.domain.work.slots import UndoneSlot, is_open
from everbell.domain.work.undone import Obstacle, obstacles
from everbell.ports.store import Store
from everbell.usecases.work.search.scope import Scope
from everbell.usecases.work.search.states import without_dismissed

_NEEDS_NO_RETRY = IN_PROGRESS | {"succeeded"}
"""The states of a needed slot that is done, or may still succeed without our help."""


def _key(need: Need) -> RunKey:
    return RunKey(need.slot_us or 0, need.job_id)


def is_first_try(slot: UndoneSlot) -> bool:
    """Return whether a slot's original or moved run is still unfinished.

    Such a slot hasn't failed, so it isn't listed. But it may be waiting for a slot that has.
    """
    return slot.is_under_way and (slot.run.key == slot.key or is_replacement(slot.run.key))


class NeedGraph:
    """Open slots, and all open slots that they need, directly or through others."""

    def __init__(self, slots: dict[RunKey, UndoneSlot], needs: dict[RunKey, list[Need]]) -> None:
        self._slots = slots
        self._needs = needs

    @classmethod
    async def read(cls, store: Store, first_slots: Sequence[UndoneSlot]) -> NeedGraph:
        """Read the needs of slots, one step upstream at a time."""
        slots: dict[RunKey, UndoneSlot] = {}
        needs_by_slot: dict[RunKey, list[Need]] = {}
        step = first_slots
        while step:
            slots.update((slot.key, slot) for slot in step)
            answers = await read_needs(store, [(slot.job, slot.key) for slot in step])
            needs_by_slot.update(zip((slot.key for slot in step), answers, strict=True))
            new_needs = {_key(need): need for needs in answers for need in needs}
            step = await _open_slots(store, [new_needs[key] for key in new_needs.keys() - slots])
        return cls(slots, needs_by_slot)

    def upstream(self, slot: UndoneSlot) -> list[UndoneSlot]:
        """Return a slot, followed by the open slots that it would wait for."""
        found: dict[RunKey, UndoneSlot] = {}
        unvisited = [slot.key]
        while unvisited:
            key = unvisited.pop()
            if key in self._slots and key not in found:
                found[key] = self._slots[key]
                unvisited += map(_key, self._awaited(key))
        return list(found.values())

    def obstacle(self, slot: UndoneSlot, include: Collection[str]) -> Obstacle | None:
        """Return why a retry must leave a slot out; None = it can run.

        An obstacle upstream counts too, because the slot's retry would only wait and give up.
        ``include`` has the user's ``--include`` values, which waive the obstacles of those names.
        """
        found: list[Obstacle] = []
        for member in self.upstream(slot):
            if not member.is_under_way:
                found += obstacles(member.run, member.job, has_old_input=False)
            for need in self._awaited(member.key):
                # This need won't be met by itself, and isn't a slot that we could retry.
                if need.state not in _NEEDS_NO_RETRY and _key(need) not in self._slots:
                    return "unmet_need"
        return next((obstacle for obstacle in found if obstacle not in include), None)

    def joint_obstacles(
        self, slots: Sequence[UndoneSlot], include: Collection[str]
    ) -> dict[RunKey, Obstacle | None]:
        """Return why each slot is left out if all are retried together.

        With overlap ``replace``, a job's next slot would cancel a backlog of retries. So several
        slots of such a job are left out, and so are the slots that need them.
        """
        found = {slot.key: self.obstacle(slot, include) for slot in slots}
        replaceable_by_slot = {
            slot.key: self._replaceable_upstream(slot) for slot in slots if found[slot.key] is None
        }
        replaceable = {key for keys in replaceable_by_slot.values() for key in keys}
        counts = Counter(key.job_id for key in replaceable)
        for slot_key, keys in replaceable_by_slot.items():
            if any(counts[key.job_id] > 1 for key in keys):
                found[slot_key] = "overlap_replace"
        return found

    def _replaceable_upstream(self, slot: UndoneSlot) -> list[RunKey]:
        """Return this slot and those upstream, if they are retries with overlap ``replace``."""
        return [
            member.key
            for member in self.upstream(slot)
            if member.job.definition.overlap == "replace" and not is_first_try(member)
        ]

    def follows(self, slot: UndoneSlot, scope: Scope) -> bool:
        """Return whether a slot hasn't started because it needs one that the user has selected.

        This is how a retry with ``--job orders`` also finds the ``report`` that gave up on it.
        """
        if slot.run.started_us is not None:
            return False
        for member in self.upstream(slot):
            for need in self._needs[member.key]:
                # An earlier page, or an interrupted command, may have retried the need already, so
                # that it is no longer open.
                was_retried = need.run is not None and not need.run.key.is_planned
                if scope.selects(_key(need)) and (was_retried or _key(need) in self._slots):
                    return True
        return False

    def _awaited(self, key: RunKey) -> list[Need]:
        """Return a slot's needs, or none if its run would start or be skipped without waiting."""
        needs = self._needs[key]
        return needs if must_wait(needs) else []


async def _open_slots(store: Store, needs: Sequence[Need]) -> list[UndoneSlot]:
    """Return the needed slots that are under way, or that a retry can do."""
    runs = {
        _key(need): need.run
        for need in needs
        if need.run is not None and not need.run.has_expired and is_open(need.run)
    }
    if not runs:
        return []
    stored_jobs = await store.get_jobs(list({key.job_id for key in runs}))
    jobs = {job.id: job for job in stored_jobs if does_work(job.definition)}
    slots = [
        UndoneSlot(job=jobs[key.job_id], key=key, run=run)
        for key, run in runs.items()
        if key.job_id in jobs
    ]
    return await without_dismissed(store, slots)
