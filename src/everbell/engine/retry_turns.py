"""Gives the retry of a refused callback its turn; ``domain.runs.turns`` has the rule."""

from __future__ import annotations

import math

from msgspec.structs import replace

from everbell.domain.attempts.settle import Defaults, retry_delay_s
from everbell.domain.job import US, HttpAction, Job
from everbell.domain.run import Outcome, Run, Settlement
from everbell.domain.runs.turns import TOO_MANY_REQUESTS, Turns
from everbell.engine.catalog import Catalog
from everbell.ports.clock import Clock

CALL_S = 1.0
"""The time that a turn leaves for its call before the job's next slot."""


class RetryTurns:
    """Learns from the callbacks of jobs with retries. Batches aren't paced."""

    def __init__(self, clock: Clock, catalog: Catalog, defaults: Defaults) -> None:
        self._clock = clock
        self._catalog = catalog
        self._default_retry = defaults.retry
        self._turns = Turns()

    def paced(self, run: Run, job: Job, outcome: Outcome, settlement: Settlement) -> Settlement:
        """Return a settlement whose retry waits for its turn, if its call was refused."""
        action = job.definition.action
        retry = job.definition.retry or self._default_retry
        if not retry.max or not isinstance(action, HttpAction) or action.batch:
            return settlement
        now_s = self._clock.monotonic()
        if outcome.state == "succeeded":
            self._turns.on_accepted(run, action.url, now_s)
        due_us = settlement.next_due_us
        if due_us is None or outcome.code != TOO_MANY_REQUESTS:
            return settlement
        # The retries that are left need time too, at least as much as this one.
        delay_s = max(retry_delay_s(retry, run), outcome.retry_after_s or 0.0)
        later_retries = retry.max - run.used_retries - 1
        room_s = self._room_s(job, due_us) - later_retries * delay_s
        wait_s = self._turns.take(run, action.url, outcome.retry_after_s or 0.0, room_s, now_s)
        return replace(settlement, next_due_us=due_us + int(wait_s * US))

    def _room_s(self, job: Job, due_us: int) -> float:
        """Return how long a retry can be put off without getting in the way of the next slot."""
        entry = self._catalog.latest(job.id)
        if entry is None or entry.schedule is None or job.definition.active_limit is None:
            return math.inf
        slot_us = entry.schedule.next_us(self._clock.now_us())
        return math.inf if slot_us is None else (slot_us - due_us) / US - CALL_S
