"""Keeps a retry from failing for good, only because it has moved to another machine.

If a callback or an alert's message fails on machine A, its retry may move to machine B
(``other_machines.py``). If B's settings forbid the address, the run goes back to A. And if the
receiver of a message rejects B with a new error, that failure becomes retryable, so A tries again.
"""

from everbell.domain.job import Job
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Outcome
from everbell.engine.base.dependencies import RunEvents
from everbell.engine.running.inflight import Attempt, InFlight
from everbell.engine.running.other_machines import OtherMachines


class MovedRetries:
    """Reconsiders the final failures of a node that shares its work with other machines."""

    def __init__(
        self, other_machines: OtherMachines, inflight: InFlight, events: RunEvents
    ) -> None:
        self._other_machines = other_machines
        self._inflight = inflight
        self._events = events

    async def reconsider(self, attempt: Attempt, job: Job, outcome: Outcome) -> Outcome:
        """Return the outcome, which may have become retryable. May wait for the database.

        If this node's own settings have refused the run, this may instead return the run to the
        queue, without using an attempt. ``attempt.is_dropped`` is then true.
        """
        if outcome.reason == ReasonCode.REFUSED:
            await self._return_to_previous_machine(attempt, job)
            return outcome
        if outcome.retryable:
            return outcome
        return await self._other_machines.reconsider_rejection(attempt, job, outcome)

    async def _return_to_previous_machine(self, attempt: Attempt, job: Job) -> None:
        if not await self._other_machines.returns_refused(attempt.run, job):
            return
        # Once the database shows a run as started, or it is being stopped, it needs a result.
        if attempt.is_start_stored or attempt.cancel.is_set():
            return
        attempt.started_us = None  # nothing was sent
        self._inflight.give_up([attempt.run])
        self._events.on_unverified()  # the next poll for changes writes it back to the queue
