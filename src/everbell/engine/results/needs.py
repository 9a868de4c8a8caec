"""Makes waiting runs due when the jobs that they need have succeeded or were skipped.

A *waiting run* is a queued run of a job with ``needs``: it waits for the runs of other jobs. It is
due at the end of its wait, so to *advance* it means to make it due now. A check either advances a
run, or finds the slot that *blocks* it. Any node may advance a run, twice or late, because the
run's attempt checks the needs again.

Runs that end on this node cause a check at once. For those that end elsewhere, the service polls
the waiting runs, one page at a time. A *round* is one pass through all pages.

A success on this node also resumes the runs that have given up waiting for it.
"""

import math
from collections.abc import Callable, Iterable

from msgspec.structs import replace

from everbell.core.pipelines.needed import read_needs
from everbell.core.pipelines.resuming import resume_steps
from everbell.core.work.runs import work_keys
from everbell.domain.job import Job
from everbell.domain.ledger.decision import Decision, DueJob
from everbell.domain.ledger.overlap import QUEUE_MAX
from everbell.domain.pipelines.needs import Need, is_waiting, must_wait, obstacle
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import origin_of, work_in_key
from everbell.domain.runs.run_rules import is_delayed_follower
from everbell.engine.base.service import Service
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.results.waits import follow_changes
from everbell.ports.clock import Clock
from everbell.ports.needs import WaitingRun
from everbell.ports.store import Finish, RunFilter, Store

PAGE = 500
"""Waiting runs that one poll reads and checks, so that its cost doesn't grow with their number."""
BATCH = 250
"""Runs that are checked at once; other services get their turn in between."""
POLL_GAP_S = 1.0
"""Minimum time between two polls."""
IDLE_PERIODS = 5
"""While no run waits and nothing happens on this node, it polls this many times less often."""

_Versions = dict[RunKey, int]
"""Waiting runs, each with the version of its job."""
_Blocker = tuple[int, int | None]
"""A job's id, and its slot; None = any of its slots."""


def _may_be_of_slot(run: Run) -> bool:
    return origin_of(run.key).kind in {"planned", "backfill", "retry", "replacement"}


class _BlockedRuns:
    """The waiting runs that were checked, by the job and the slot that block each of them.

    It keeps those of this round and the previous one, so runs that no longer wait are forgotten.
    """

    def __init__(self) -> None:
        self._this_round: dict[_Blocker, _Versions] = {}
        self._previous_round: dict[_Blocker, _Versions] = {}
        self.job_ids: set[int] = set()
        """The jobs that have blocked any run since this node started."""

    def begin_round(self) -> None:
        self._previous_round = self._this_round
        self._this_round = {}

    def add(self, need: Need, key: RunKey, version: int) -> None:
        # If the slot has no run yet, a later one may run in its place.
        slot_us = None if need.run is None else need.slot_us
        self._this_round.setdefault((need.job_id, slot_us), {})[key] = version
        self.job_ids.add(need.job_id)

    def take(self, ended: RunKey) -> _Versions:
        """Remove and return the runs that a slot may have blocked."""
        taken: _Versions = {}
        for by_blocker in (self._previous_round, self._this_round):
            for slot_us in (ended.slot_us, None):
                taken |= by_blocker.pop((ended.job_id, slot_us), {})
        return taken


class WaitingRuns(Service):
    """Checks waiting runs. ``on_advanced`` is called when some have become due.

    A run is checked when it is queued here, when a run that it waits for ends here, and when its
    page is polled.
    """

    name = "needs"

    def __init__(
        self, clock: Clock, store: Store, catalog: Catalog, on_advanced: Callable[[], None]
    ) -> None:
        super().__init__(clock)
        self._store = store
        self._catalog = catalog
        self._on_advanced = on_advanced
        self._unchecked: _Versions = {}
        self._blocked = _BlockedRuns()
        self._ended_slots: set[RunKey] = set()
        """The slots whose runs have ended here since the last step."""
        self._late_successes: list[Run] = []
        """The runs that have succeeded here, although a step may have given up on them."""
        self._has_retry_ended = False
        self._is_checking = False
        self._page_end: WaitingRun | None = None
        """The run after which the next page begins; None = the next poll begins a round."""
        self._polled_s = -math.inf
        self._poll_at_s = -math.inf
        """When the next poll is due. Each poll sets it far ahead; signs of work move it closer."""

    def poll_soon(self) -> None:
        """Poll as soon as allowed: runs may have been queued, or jobs changed."""
        earliest_s = self._polled_s + POLL_GAP_S
        if self._poll_at_s > earliest_s:
            self._poll_at_s = earliest_s
            self.wake()

    def on_decided(self, decisions: Iterable[Decision]) -> None:
        """Check the runs that stored decisions have queued."""
        for decision in decisions:
            for slot in decision.unclaimed_slots:
                if slot.reason == ReasonCode.NEEDS:
                    self._unchecked[RunKey(slot.slot_us, decision.job_id)] = decision.version
                    self.wake()

    def on_ended(self, finish: Finish) -> None:
        """Check the runs that may wait for this one, whose result is stored."""
        run = finish.run
        has_blocked = run.key.job_id in self._blocked.job_ids
        # A check in progress may have read the run before its end.
        if has_blocked or self._is_checking:
            slot = work_in_key(run.key) or run.key  # a retry counts for the slot that it repeats
            self._ended_slots.add(slot)
            self._has_retry_ended |= slot != run.key
            self.wake()
        # A run that began on time has been here all along, so we have seen what waited for it.
        began_late = run.attempt > 1 or run.trigger != "schedule"
        if finish.state == "succeeded" and (has_blocked or began_late) and _may_be_of_slot(run):
            self._late_successes.append(run)
            self.wake()
        self.poll_soon()

    async def discount_waiting(self, due: list[DueJob]) -> list[DueJob]:
        """Leave waiting runs out of each due job's ``queued`` count, in place; return ``due``.

        A run that waits for other jobs doesn't count as overlapping with a new slot.
        """
        index_by_job = {}
        for index, job in enumerate(due):
            entry = self._catalog.latest(job.id) if job.queued else None
            if entry is not None and entry.job.definition.needs is not None:
                index_by_job[job.id] = index
        if not index_by_job:
            return due
        now_us = self.clock.now_us()
        where = RunFilter(states=("queued",), future=False, now_us=now_us)
        queued = await self._store.runs_of_jobs(dict.fromkeys(index_by_job), where, QUEUE_MAX)
        for job_id, index in index_by_job.items():
            # A chained run whose ``then`` delay isn't over doesn't overlap with a new slot either.
            first_attempts = [run for run in queued[job_id] if run.attempt == 1]
            not_waiting = [
                run
                for run in first_attempts
                if not is_waiting(run, now_us) and not is_delayed_follower(run, now_us)
            ]
            due[index] = replace(due[index], queued=len(not_waiting))
        return due

    async def step(self) -> float:
        """Check one batch of runs; return the seconds until there is more to do."""
        for slot in self._ended_slots:
            self._unchecked |= self._blocked.take(slot)
        self._ended_slots = set()
        # A retry of a needed job may unblock today's slot, which we know about. But yesterday's
        # slot may have been queued together with that retry, and should run first. So poll to find
        # it.
        may_overtake = self._has_retry_ended and any(key.is_planned for key in self._unchecked)
        self._has_retry_ended = False
        if may_overtake or (not self._unchecked and self.clock.monotonic() >= self._poll_at_s):
            await self._poll()
        await self._resume()
        # The newest first: these are the ones that were just queued or unblocked.
        batch = dict(self._unchecked.popitem() for _ in range(min(BATCH, len(self._unchecked))))
        self._is_checking = True
        try:
            await self._check(batch)
        except BaseException:
            self._unchecked |= batch
            raise
        finally:
            self._is_checking = False
        if self._unchecked or self._ended_slots or self._late_successes:
            return 0.0
        return self._poll_at_s - self.clock.monotonic()

    async def _resume(self) -> None:
        """Resume the runs that gave up waiting for a batch of late successes."""
        store = self._store
        batch = self._late_successes[:BATCH]
        # After an outage, thousands of runs are late. Most of their projects have no pipeline.
        project_ids = {run.project_id for run in batch}
        with_steps = {owner for owner in project_ids if await store.needing_jobs(owner, None, 1)}
        runs = [run for run in batch if run.project_id in with_steps]
        slots = sorted(work for work in (await work_keys(store, runs)).values() if work.is_planned)
        for job in await store.get_jobs(list({slot.job_id for slot in slots})) if slots else ():
            for slot_us in (slot.slot_us for slot in slots if slot.job_id == job.id):
                if await resume_steps(store, job, slot_us, self.clock.now_us()):
                    self._on_advanced()
        del self._late_successes[: len(batch)]

    async def _poll(self) -> None:
        """Read the next page of waiting runs."""
        begins_round = self._page_end is None
        self._polled_s = self.clock.monotonic()
        # Set before the read, so that a call of ``poll_soon`` during the read isn't overwritten.
        self._poll_at_s = self._polled_s + IDLE_PERIODS * self.period_s
        try:
            page = await self._store.waiting_runs(self.clock.now_us(), PAGE, self._page_end)
            # If a job's ``wait`` was edited, move the deadlines of its runs. Some may be due then.
            if await follow_changes(self._store, page, self.clock.now_us()):
                self._on_advanced()
        except BaseException:
            self._poll_at_s = self._polled_s
            raise
        if begins_round:
            self._blocked.begin_round()
        has_waiting_runs = bool(page) or not begins_round
        if has_waiting_runs:
            self._poll_at_s = min(self._poll_at_s, self._polled_s + self.period_s)
        self._page_end = page[-1] if len(page) == PAGE else None
        self._unchecked |= {run.key: run.version for run in page}

    async def _check(self, batch: _Versions) -> None:
        """Advance the runs that can start or be skipped, and note what the others wait for."""
        await self._catalog.load([(key.job_id, version) for key, version in batch.items()])
        runs: list[tuple[Job, RunKey]] = []
        for key in batch:
            entry = self._catalog.latest(key.job_id)
            if entry is not None and not entry.job.quarantined:
                runs.append((entry.job, key))
        needs_of_runs = await read_needs(self._store, runs)
        ready: list[RunKey] = []
        for (job, key), needs in zip(runs, needs_of_runs, strict=True):
            if not must_wait(needs):
                ready.append(key)
                continue
            blocking_need = obstacle(needs)
            if blocking_need is not None:
                self._blocked.add(blocking_need, key, job.version)
                self._poll_at_s = min(self._poll_at_s, self.clock.monotonic() + self.period_s)
        if ready and await self._store.advance(ready, self.clock.now_us()):
            self._on_advanced()
