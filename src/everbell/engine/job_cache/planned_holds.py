"""What a node knows of planned holds, and how it starts them.

``everbell hold all --from "tomorrow 22:00" --until 2h`` stores a *plan*: a pause for later. It is a
``Hold`` record whose ``created_us`` is its start, and its *window* lasts from then to ``until_us``.
At the start, a node turns the plan into a real hold.

That can happen a moment late, and the database refuses claims only for real holds. So until then,
each node keeps runs out of the window itself:

- It leaves the slots from the start on undecided (``SlotPlanner``).
- It starts due plans before it claims runs, for itself or for an agent.
- It returns a claimed run instead of starting it in a window.
"""

import asyncio
import logging
import math
from collections.abc import Callable
from contextlib import suppress

from everbell.domain.audit import AuditEntry, digest
from everbell.domain.errors import NotFoundError
from everbell.domain.holds import Hold
from everbell.domain.job import Job
from everbell.domain.run import Run
from everbell.domain.runs.run_rules import holding
from everbell.ports.clock import Clock
from everbell.ports.store import DefinitionStore, Store

log = logging.getLogger(__name__)

CURRENT_S = 1.0
"""How long the plans count as current. The change watcher polls more often than that, so a claim
only reads them after an outage, after an idle node has paused its polls, or without a watcher."""


class PlannedHolds:
    """The plans in the database. ``on_changed`` is called when a read finds different ones."""

    def __init__(self, clock: Clock, store: Store, on_changed: Callable[[], None]) -> None:
        self._clock = clock
        self._store = store
        self._on_changed = on_changed
        self.plans: tuple[Hold, ...] = ()
        """The plans that haven't become holds, in the order of their starts."""
        self._windows: tuple[Hold, ...] = ()
        """Those plans, and the holds that they have become. This node may have claimed a run before
        the hold began, and not have checked that claim since, so the window must still stop it."""
        self._holds: list[Hold] = []
        """All active holds; only read while there are windows."""
        self._current_s = -math.inf
        """When (monotonic) ``plans`` was last known to match the database."""
        self._reading = asyncio.Lock()  # an older response must not replace a newer one
        self._starting = asyncio.Lock()

    async def read(self) -> None:
        """Read the plans. Raises StoreError."""
        async with self._reading:
            begun_s = self._clock.monotonic()
            plans = tuple(await self._store.list_planned_holds())
            self._holds = await self._store.list_holds() if plans or self._windows else []
            known_ids = {window.id for window in self._windows}
            self._windows = (*plans, *(hold for hold in self._holds if hold.id in known_ids))
            self.confirm(begun_s)
            if plans != self.plans:
                self.plans = plans
                self._on_changed()

    def confirm(self, at_s: float) -> None:
        """Note that the plans were still current at this monotonic time."""
        self._current_s = max(self._current_s, at_s)

    def holds_back(self, run: Run, job: Job) -> bool:
        """Return whether a claimed run would start in a window now."""
        if not self._windows:
            return False
        now_us = max(self._clock.now_us(), run.due_us)  # a timer may fire slightly early
        windows = holding(run, job, self._windows)
        return any(window.created_us <= now_us < end_us(window) for window in windows)

    def next_change_us(self) -> int | None:
        """Return when the next plan starts, or ends after waiting for another hold; or None."""
        times_us = (
            end_us(plan) if self._is_due(plan) and self._waits(plan) else plan.created_us
            for plan in self.plans
        )
        return min(times_us, default=None)

    async def start_due(self) -> None:
        """Turn the plans whose time has come into holds. Raises StoreError."""
        is_current = self._clock.monotonic() - self._current_s <= CURRENT_S
        if is_current and not (self.plans and self._is_due(self.plans[0])):
            return
        async with self._starting:
            await self.read()
            due = [plan for plan in self.plans if self._is_due(plan) and not self._waits(plan)]
            for plan in due:
                await self._start(plan)
            if due:
                await self.read()

    def _is_due(self, plan: Hold) -> bool:
        return plan.created_us <= self._clock.now_us()

    def _waits(self, plan: Hold) -> bool:
        """Return whether the plan's target already has a hold that stops all that the plan would.

        For example, a user has held the job by hand before the window. Starting the plan must not
        end that hold, so the plan only takes over if the hold is released within the window.
        """
        return any(
            hold.pause_retries or not plan.pause_retries
            for hold in self._holds
            if (hold.scope, hold.target_id) == (plan.scope, plan.target_id)
        )

    async def _start(self, plan: Hold) -> None:
        entry = await audit_entry(self._store, plan, "hold.start", self._clock.now_us())
        with suppress(NotFoundError):  # another node has started it, or a user has cancelled it
            await self._store.audited(entry).start_planned_hold(plan.id)
            log.info("started the planned hold on %s %d", plan.scope, plan.target_id)


async def audit_entry(store: DefinitionStore, hold: Hold, what: str, now_us: int) -> AuditEntry:
    """Return the audit entry for a node's start or end of a hold."""
    project_id = hold.target_id if hold.scope == "project" else None
    if hold.scope == "job":
        jobs = await store.get_jobs([hold.target_id])
        project_id = jobs[0].project_id if jobs else None
    return AuditEntry(
        at_us=now_us,
        who="everbell",
        what=what,
        kind="hold",
        before=digest(hold),
        project_id=project_id,
    )


def end_us(hold: Hold) -> int:
    """Return the end of a plan, or of another hold that has one."""
    assert hold.until_us is not None
    return hold.until_us
