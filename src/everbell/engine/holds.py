"""Releases holds when they expire. Every node tries; the database lets only one succeed."""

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
        # The change counter at which no hold had an end: a new hold moves it.
        self._idle_at: int | None = None
        self._read_at_s = 0.0

    async def step(self) -> float:
        """Release expired holds; return the seconds until the next one expires, or ``period_s``."""
        if not self.clock.agrees_with_database():
            return self.period_s
        counter = self._changes()
        now_s = self.clock.monotonic()
        if counter is not None and counter == self._idle_at and now_s < self._read_at_s:
            return self.period_s
        timed_holds = [hold for hold in await self._store.list_holds() if hold.until_us is not None]
        self._idle_at = None if timed_holds else counter
        self._read_at_s = now_s + UNCHANGED_S
        now_us = self.clock.certain_us()
        expired = [
            hold for hold in timed_holds if hold.until_us is not None and hold.until_us <= now_us
        ]
        for hold in sorted(
            expired, key=lambda hold: hold.until_us or 0
        ):  # the last release decides
            await self._end(hold, now_us)
        if expired:
            self._on_released()
        waits_us = [(hold.until_us or 0) - now_us for hold in timed_holds if hold not in expired]
        return min([self.period_s, *(wait_us / US for wait_us in waits_us)])

    async def _end(self, hold: Hold, now_us: int) -> None:
        entry = AuditEntry(
            at_us=now_us,
            who="everbell",
            what=f"hold.end.{hold.then}",
            kind="hold",
            before=digest(hold),
            project_id=hold.target_id if hold.scope == "project" else await self._project_of(hold),
        )
        try:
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
        jobs = await self._store.get_jobs([hold.target_id]) if hold.scope == "job" else []
        return jobs[0].project_id if jobs else None
