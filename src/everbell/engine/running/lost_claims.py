"""Finds the runs that the database shows as active on this node, but that this node doesn't have.

A *claim* is a run that the database has assigned to this node. Its *token* tells the claims of one
run apart: a takeover gets a larger token. No other node takes over the claims of a live node, so a
claim that this node doesn't know would block its job. That can happen in two ways:

- The database has stored a claim, but its reply was lost. The run loop then calls ``expect``, and
  searches several times. A claim that is found this way hasn't started, and simply starts late.
- The database has lost the end of a run, as in a failover. No error shows that, so
  ``reconciler.py`` makes a *routine* search regularly. Such a run is *forgotten*: it may have
  started, so recovery treats it like the run of a dead node.

A lost reply also matters if the node's clock was ahead. When the clock is set back, the node undoes
its decisions about slots that are in the future again. A decision whose reply was lost may be
committed after that, and would stay. So each search after a lost reply reports the time of such
decisions, which starts another correction if that time is in the future.
"""

import asyncio
import logging
import math
from collections.abc import Iterator, Sequence

from everbell.domain.run import Run
from everbell.domain.runs.states import ACTIVE
from everbell.engine.base.dependencies import RunEvents
from everbell.engine.running.inflight import InFlight
from everbell.ports.clock import Clock
from everbell.ports.store import RunFilter, RunStore

log = logging.getLogger(__name__)

LISTED_MAX = 10_000
"""How many runs one page has when the node reads its claims from the database."""
SEARCH_PAUSES_S = (0.25, 0.5, 1, 2, 4, 8, 16, 32, 32, 32)
"""A claim may be committed after its connection broke, so one search for it isn't enough. Together,
these pauses between searches are longer than a database works on a statement."""


class LostClaims:
    """Searches for lost claims, and knows when to. A search holds the lock ``claiming``."""

    def __init__(
        self,
        clock: Clock,
        store: RunStore,
        inflight: InFlight,
        events: RunEvents,
        claiming: asyncio.Lock,
    ) -> None:
        self._clock = clock
        self._store = store
        self._inflight = inflight
        self._events = events
        self._claiming = claiming
        self._search_at_s = math.inf
        """When the next search after a lost reply is due; infinite if none is planned."""
        self._search_pauses_s: Iterator[float] = iter(())
        self._planned_us = 0
        """When this node last planned slots."""
        self._unconfirmed_plan_us = 0
        """The latest ``_planned_us`` of decisions whose reply was lost; 0 = there are none."""

    def on_planned(self, now_us: int) -> None:
        """Note the time with which this node plans the decisions that it stores next."""
        self._planned_us = now_us

    def expect(self) -> None:
        """Note that a reply of the database was lost: it may have given this node claims."""
        self._search_at_s = -math.inf
        self._search_pauses_s = iter(SEARCH_PAUSES_S)
        self._unconfirmed_plan_us = max(self._unconfirmed_plan_us, self._planned_us)

    def are_expected(self) -> bool:
        """Return whether a lost reply may still turn out to have given this node a claim."""
        return self._search_at_s != math.inf

    def is_search_due(self) -> bool:
        """Return whether it is time for ``find``."""
        return self._search_at_s <= self._clock.monotonic()

    async def find(self, *, is_routine: bool = False) -> None:
        """Search once, and recover the lost claims. Raises StoreError.

        The list is outdated when it arrives: runs known before the query may have started and ended
        meanwhile. So only claims that are unknown both before and after the query are lost. A run
        known with another token is checked again later.

        The lock keeps this node from claiming runs that other nodes offer it through Redis
        meanwhile. A claim with a pending reply would look lost, and would start twice.
        """
        async with self._claiming:
            node_id = self._events.node_id
            tokens_before = self._inflight.tokens()
            runs = await self._stored_claims(node_id)
            tokens_after = self._inflight.tokens()
            if node_id != self._events.node_id:
                return  # this node was declared dead, so other nodes take over these runs

            lost: list[Run] = []
            must_repeat_now = False
            for run in runs:
                if run.key not in tokens_before and run.key not in tokens_after:
                    lost.append(run)
                elif run.token not in {tokens_before.get(run.key), tokens_after.get(run.key)}:
                    must_repeat_now = True

            if is_routine and not self.are_expected():
                # No reply was lost, so these runs may have started, and need a new attempt.
                if lost:
                    log.warning("recovering %d runs whose end the database has lost", len(lost))
                    self._events.on_forgotten(lost)
                return

            # A reply was lost, which can explain these claims, even if a routine search found them.
            # Only the searches that `expect` has planned use up a pause. If a run's token didn't
            # match, the next one stays due at once.
            if not is_routine and not must_repeat_now:
                pause_s = next(self._search_pauses_s, math.inf)
                self._search_at_s = self._clock.monotonic() + pause_s
            self._recover_after_lost_reply(lost)

    def _recover_after_lost_reply(self, lost: Sequence[Run]) -> None:
        # If the decisions whose reply was lost were planned by a clock that was ahead, correct them
        # again. Keep their time until the last search, because they may still be committed.
        self._events.on_stored_time(self._unconfirmed_plan_us)
        if not self.are_expected():
            self._unconfirmed_plan_us = 0

        # A run that is marked as running may have started, so it must not simply start again.
        self._events.on_forgotten([run for run in lost if run.state == "running"])
        unstarted = [run for run in lost if run.state != "running"]
        if unstarted:
            log.warning("recovered %d claims whose acknowledgement was lost", len(unstarted))
            self._inflight.add(unstarted)
            # The clock may have been corrected since, without knowing of these claims.
            self._events.on_stored_time(max(run.claimed_us or 0 for run in unstarted))

    async def _stored_claims(self, node_id: str) -> list[Run]:
        where = RunFilter(states=ACTIVE, nodes=(node_id,))
        page = await self._store.list_runs(where, LISTED_MAX)
        runs = list(page)
        while len(page) == LISTED_MAX:
            page = await self._store.list_runs(where, LISTED_MAX, page[-1].key)
            runs += page
        return runs
