"""Keeps the claims of this node in sync with the database.

A *claim* is a run that the database has assigned to this node. To *return* a claim puts the run
back into the database's queue. To *drop* a claim only removes it from this node's memory. A claim
is *lost* if the database has stored it, but this node doesn't know of it. A *token* tells the
claims of one run apart: a takeover gets a larger token.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from everbell.domain.errors import (
    NotFoundError,
    StoreUnavailable,
    StoreUnknownOutcome,
)
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.domain.ledger.why import is_put_off
from everbell.domain.remembered import Topic
from everbell.domain.run import ACTIVE, UNFINISHED, Run, RunKey, Settlement
from everbell.domain.runs.run_rules import cancel_reason, kill_scope, may_start
from everbell.domain.runs.waiting import Wait
from everbell.engine.catalog import Catalog
from everbell.engine.dependencies import RunEvents
from everbell.engine.finisher import Finisher
from everbell.engine.inflight import Attempt, InFlight
from everbell.engine.lanes import LocalRun
from everbell.ports.clock import Clock
from everbell.ports.store import Finish, Finished, RunFilter, Store

log = logging.getLogger(__name__)

LISTED_MAX = 10_000
"""How many runs one page has when the node reads its claims from the database."""
RETRIES_KEPT = 1000
"""If more retries wait than this, those whose claim protects nothing wait in the database."""
SEARCH_PAUSES_S = (0.25, 0.5, 1, 2, 4, 8, 16, 32, 32, 32)
"""A claim may be committed after its connection broke, so one search for it isn't enough. Together,
these pauses between searches are longer than a database works on a statement."""


class Claims:
    """Drops, returns, cancels and recovers claims of this node.

    ``on_returned`` is called when other nodes can claim some of them.
    """

    def __init__(
        self,
        clock: Clock,
        store: Store,
        inflight: InFlight,
        finisher: Finisher,
        *,
        events: RunEvents,
        catalog: Catalog,
        on_returned: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._store = store
        self._inflight = inflight
        self._finisher = finisher
        self._events = events
        self._catalog = catalog
        self._on_returned = on_returned
        self._search_at_s = math.inf
        self._search_pauses_s: Iterator[float] = iter(())
        self.planned_us = 0
        """When this node last planned slots."""
        self._unsure_us = 0  # the latest such time of decisions that may still be committed
        self.claiming = asyncio.Lock()
        """Held while the reply to a claim is pending: a claim that isn't known yet isn't lost."""

    # What others changed or cancelled ---------------------------------------------------------

    async def verify(self) -> None:
        """Drop claims that are gone, return claims of stopped jobs, and cancel runs."""
        store = self._store
        inflight = self._inflight
        await self.return_given_up()
        waiting = self._unstarted()
        if waiting:
            valid_keys = set(await store.still_claimed([(run.key, run.token) for run in waiting]))
            self._drop([run for run in waiting if run.key not in valid_keys])
        now_us = self._clock.now_us()
        late = [run for run in inflight.select("waiting") if run.due_us <= now_us]
        due = [*inflight.preparing(), *inflight.select("ready"), *late]
        if due:
            holds = await store.list_holds()
            job_ids = sorted({run.key.job_id for run in due})
            jobs = {job.id: job for job in await store.get_jobs(job_ids)}
            self._drop([run for run in due if run.key.job_id not in jobs])
            with_job = [run for run in due if run.key.job_id in jobs]
            stopped = [
                run.key for run in with_job if not may_start(run, jobs[run.key.job_id], holds)
            ]
            inflight.drop(stopped, "returning")
            await self.return_given_up()
        if inflight.running or waiting:
            cancelled = await store.cancel_flags(self._events.node_id)
            self.cancel(cancelled)
            await self._kill(cancelled)

    def _unstarted(self) -> list[Run]:
        return [*self._inflight.select("waiting", "ready"), *self._inflight.preparing()]

    def _drop(self, claims: Sequence[Run]) -> None:
        """Drop claims, unless this node has claimed the runs again since."""
        pairs = ((run, self._inflight.get(run.key)) for run in claims)
        self._inflight.drop(
            [run.key for run, local in pairs if local and local.run.token <= run.token]
        )

    def cancel(self, keys: Collection[RunKey], reason: str = "cancelled") -> None:
        """Stop running attempts. Runs that haven't started end without an attempt.

        If the end of an attempt is being stored, the next attempt ends instead of starting.
        """
        local_runs = [local for key in keys if (local := self._inflight.get(key)) is not None]
        for local in local_runs:
            if local.phase == "ending":
                local.run = replace(local.run, cancel_requested=True)
        unstarted = [local for local in local_runs if local.phase in {"waiting", "ready"}]
        self._inflight.drop([local.run.key for local in unstarted], "ending")
        for local in unstarted:
            finish = Finish(
                run=local.run,
                state="cancelled",
                started_us=None,
                finished_us=self._clock.now_us(),
                reason=cancel_reason(local.run) if reason == "cancelled" else reason,
            )
            self._finisher.finish(finish, partial(self._on_stored, local))
        for key in keys:
            attempt = self._inflight.running.get(key)
            if attempt is not None and not attempt.cancel.is_set():
                attempt.stop_reason = reason
                attempt.cancel.set()

    async def _kill(self, cancelled: Collection[RunKey]) -> None:
        """Kill the running attempts that get no time to clean up."""
        running = {
            kill_scope(key): attempt
            for key in cancelled
            if (attempt := self._inflight.running.get(key)) and not attempt.kill.is_set()
        }
        for scope, _, _ in await self._store.recall(running) if running else ():
            running[Topic(scope)].kill.set()

    def _on_stored(self, local: LocalRun, _: Finished) -> None:
        self._inflight.move(local, "gone")

    async def cancel_older_runs(self, job_id: int, limit: int) -> None:
        """Cancel all active runs of a job except the newest.

        Runs that were requested for a specific time aren't cancelled. They take turns instead.
        """
        # At the time 0, every run that was requested for a time is a future run.
        where = RunFilter(job_id=job_id, states=UNFINISHED, future=False, now_us=0)
        for run in (await self._store.list_runs(where, limit))[1:]:
            try:
                await self._store.request_cancel(run.key, self._clock.now_us())
            except NotFoundError:
                continue  # deleted since the runs were listed
            except StoreUnavailable as error:
                # Another process has locked the run: the next pass retries.
                log.info("an older run of job %s can't be cancelled yet: %s", job_id, error)
                return
            except StoreUnknownOutcome:
                self.expect_lost()
            self.cancel([run.key], "replaced")

    # Returned by this node ----------------------------------------------------------------------

    def wait_again(self, attempt: Attempt) -> None:
        """Let a run wait again, with the same attempt, because its next step didn't begin."""
        local = attempt.local
        if attempt.is_dropped:
            return
        self._inflight.wait_for_admission(local, local.steps)
        if attempt.cancel.is_set() and attempt.stop_reason != "node_stopped":
            self.cancel([local.run.key], attempt.stop_reason)

    def with_cause_of_delay(self, retry: Run, settlement: Settlement) -> Run:
        """Return the next attempt of a run, and record whether ``Retry-After`` has put it off."""
        if settlement.is_put_off == is_put_off(retry):
            return retry
        retry = replace(retry, waited_for=Wait.RETRY_AFTER.code if settlement.is_put_off else None)
        self._finisher.waited(retry)
        return retry

    def wait_for_retry(self, retry: Run, before: Run, *, lingers: bool) -> None:
        """Let the next attempt of a run wait for its time. ``lingers``: the last one still runs.

        The claim keeps the run's place under ``max_running`` and shared limits. Lingering work has
        that place itself, so then the retry has to wait for one in the queue.
        """
        inflight = self._inflight
        entry = self._catalog.latest(retry.key.job_id)
        is_cancelled = retry.cancel_requested or before.cancel_requested
        is_crowded = inflight.waiting_retries >= RETRIES_KEPT
        returns = lingers or (is_crowded and entry is not None and not entry.needs_claim(retry))
        inflight.add([retry], starts=not returns)
        if is_cancelled:
            self.cancel([retry.key])
        elif returns:
            inflight.drop([retry.key], "returning")

    async def return_given_up(self) -> None:
        """Return the runs in the phase ``returning`` to the database's queue.

        A run that another process has locked stays in that phase, and the next call tries again.
        """
        runs = self._inflight.select("returning")
        if not runs:
            return
        await self._catalog.store_lanes(runs)
        locked = set(await self._store.hand_back(runs, self._clock.now_us()))
        for run in runs:
            local = self._inflight.get(run.key)
            if run.key not in locked and local is not None and local.run is run:
                self._inflight.move(local, "gone")
        self._on_returned()

    def give_up_unstarted(self) -> None:
        """Don't start any of the runs that this node has now; they are returned later."""
        self._inflight.drop([run.key for run in self._unstarted()], "returning")

    async def return_all(self) -> None:
        """Return all runs that haven't started. Raises StoreError."""
        self.give_up_unstarted()
        await self.return_given_up()

    async def return_late(self) -> None:
        """Return runs that wait too long for a limit: another node may have room for them."""
        if not self._inflight.count("ready") or not self._events.may_start():
            return
        ready = self._inflight.ready
        late = ready.late(self._clock.now_us())
        if not late:
            return
        for local in late:
            wait = ready.why_crowded(local.lane) or Wait.NODE
            reason = local.run.reason or wait.reason
            local.run = replace(local.run, reason=reason, waited_for=wait.code)
        returning = self._inflight.drop([local.run.key for local in late], "returning")
        await self._store.set_waited_for(returning)
        await self.return_given_up()

    async def return_early(self, now_us: int) -> None:
        """Return claims for times in the future, made while the clock was ahead.

        Retries are kept, and wait here for as long as intended.
        """
        inflight = self._inflight
        latest_us = now_us + AHEAD_US
        early = [run for run in self._unstarted() if run.due_us > latest_us]
        inflight.drop([run.key for run in early if run.attempt == 1], "returning")
        early = [run for run in inflight.select("waiting") if run.due_us > latest_us]
        retries = inflight.drop([run.key for run in early if (run.claimed_us or 0) > now_us])
        inflight.add(
            replace(run, claimed_us=now_us, due_us=now_us + run.due_us - (run.claimed_us or 0))
            for run in retries
        )
        await self.return_given_up()

    def has_unreturned(self) -> bool:
        """Return whether claims are still to be returned because their jobs were locked."""
        return self._inflight.count("returning") > 0

    # Unknown to this node -----------------------------------------------------------------------

    def expect_lost(self) -> None:
        """Note that a reply of the database was lost: it may have given this node claims."""
        self._search_at_s = -math.inf
        self._search_pauses_s = iter(SEARCH_PAUSES_S)
        self._unsure_us = max(self._unsure_us, self.planned_us)

    def is_settled(self) -> bool:
        """Return whether this node has no claim, and no lost reply may have given it one."""
        return self._inflight.is_empty() and self._search_at_s == math.inf

    def is_search_due(self) -> bool:
        """Return whether it is time for ``find_lost``."""
        return self._search_at_s <= self._clock.monotonic()

    async def find_lost(self, *, is_routine: bool = False) -> None:
        """Recover runs that the database shows as active here, but that this node doesn't have.

        ``is_routine``: the search isn't one of those that follow a lost reply.

        The list is outdated when it arrives: runs known before the query may have started and ended
        meanwhile. So only claims that are unknown both before and after the query are lost. A run
        known with another token is checked again later. No offers are claimed meanwhile: a claim
        with a pending reply is not lost, and would start twice.
        """
        async with self.claiming:
            node_id = self._events.node_id
            tokens_before = self._inflight.tokens()
            runs = await self._stored_claims(node_id)
            tokens_after = self._inflight.tokens()
            if node_id != self._events.node_id:
                return
            lost: list[Run] = []
            is_certain = True
            for run in runs:
                if run.key not in tokens_before and run.key not in tokens_after:
                    lost.append(run)
                elif run.token not in {tokens_before.get(run.key), tokens_after.get(run.key)}:
                    is_certain = False
            if is_routine and self._search_at_s == math.inf:
                # No reply was lost, so these runs may have started, and need a new attempt.
                if lost:
                    log.warning("recovering %d runs whose end the database has lost", len(lost))
                    self._events.on_forgotten(lost)
                return
            if is_certain and not is_routine:
                self._search_at_s = self._clock.monotonic() + next(self._search_pauses_s, math.inf)
            # Decisions by a clock that was ahead may have been committed after its correction.
            self._events.on_stored_time(self._unsure_us)
            if self._search_at_s == math.inf:
                self._unsure_us = 0
            # A run that is marked as running may have started, so it must not simply start again.
            self._events.on_forgotten([run for run in lost if run.state == "running"])
            if lost := [run for run in lost if run.state != "running"]:
                log.warning("recovered %d claims whose acknowledgement was lost", len(lost))
                self._inflight.add(lost)
                # The clock may have been corrected since, without knowing of these claims.
                self._events.on_stored_time(max(run.claimed_us or 0 for run in lost))

    async def _stored_claims(self, node_id: str) -> list[Run]:
        where = RunFilter(states=ACTIVE, nodes=(node_id,))
        runs = page = await self._store.list_runs(where, LISTED_MAX)
        while len(page) == LISTED_MAX:
            page = await self._store.list_runs(where, LISTED_MAX, page[-1].key)
            runs = [*runs, *page]
        return runs
