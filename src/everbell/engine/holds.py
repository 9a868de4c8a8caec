"""Releases holds when they expire. Every node tries; the database lets only one succeed.

A *hold* pauses the new runs of a job, a project or all jobs. Its ``then`` says what happens to the
slots that passed during it. The *change counter* is a number in the database that a new hold
changes. The change watcher polls it anyway, so this service needs few queries of its own.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from everbell.core.runs import may_list_slots
from everbell.domain.audit import AuditEntry, digest
from everbell.domain.errors import NotFoundError
from everbell.domain.job import US
from everbell.domain.records import Hold
from everbell.engine.node_clock import NodeClock
from everbell.engine.service import Service
from everbell.ports.store import Store

log = logging.getLogger(__name__)

UNCHANGED_S = 30.0
"""Holds are read this often even without a change: a failover may repeat a value of the counter."""


class HoldEnds(Service):
    """Releases holds at their ``until_us``, and calls ``on_released``.

    If the clock was just set forward, the earliest possible time counts, so no hold ends too early.
    ``changes`` returns the change counter of the last poll; None = unknown.
    """

    name = "holds"
    clock: NodeClock

    def __init__(
        self,
        clock: NodeClock,
        store: Store,
        on_released: Callable[[], None],
        changes: Callable[[], int | None],
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._on_released = on_released
        self._changes = changes
        # If the last read found no hold with an end: the change counter at that time. While the
        # counter stays the same, there is nothing to read until ``_read_again_s``.
        self._counter_without_ends: int | None = None
        self._read_again_s = 0.0

    async def step(self) -> float:
        """Release expired holds; return the seconds until the next one expires, or ``period_s``."""
        if not self.clock.agrees_with_database():
            return self.period_s
        counter = self._changes()
        now_s = self.clock.monotonic()
        is_unchanged = counter is not None and counter == self._counter_without_ends
        if is_unchanged and now_s < self._read_again_s:
            return self.period_s
        timed_holds = [hold for hold in await self._store.list_holds() if hold.until_us is not None]
        self._counter_without_ends = None if timed_holds else counter
        self._read_again_s = now_s + UNCHANGED_S

        # In the order of their ends, because the last release decides about the missed slots.
        timed_holds.sort(key=_end_us)
        now_us = self.clock.certain_us()
        expired = [hold for hold in timed_holds if _end_us(hold) <= now_us]
        for hold in expired:
            await self._release(hold, now_us)
        if expired:
            self._on_released()
        remaining = timed_holds[len(expired) :]
        if not remaining:
            return self.period_s
        return min(self.period_s, (_end_us(remaining[0]) - now_us) / US)

    async def _release(self, hold: Hold, now_us: int) -> None:
        entry = AuditEntry(
            at_us=now_us,
            who="everbell",
            what=f"hold.end.{hold.then}",
            kind="hold",
            before=digest(hold),
            project_id=await self._project_of(hold),
        )
        try:
            # Whether skipped slots of one-time jobs are listed as failed work.
            lists_slots = await may_list_slots(self._store, now_us)
            # The hold applies to slots up to its end; the misfire policy to later ones.
            await self._store.audited(entry).release(
                hold.id, hold.then, hold.until_us or now_us, lists_slots=lists_slots
            )
        except NotFoundError:
            # Another node or a user has released it.
            return
        log.info("released the hold on %s %d: it has expired", hold.scope, hold.target_id)

    async def _project_of(self, hold: Hold) -> int | None:
        if hold.scope == "project":
            return hold.target_id
        jobs = await self._store.get_jobs([hold.target_id]) if hold.scope == "job" else []
        return jobs[0].project_id if jobs else None


def _end_us(hold: Hold) -> int:
    assert hold.until_us is not None
    return hold.until_us
