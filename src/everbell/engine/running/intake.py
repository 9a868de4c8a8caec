"""Claims runs that other nodes offer.

The *ready queue* carries messages between nodes, outside the database. An *offer* is such a message
that names queued runs. It is only a hint: the node that takes an offer still has to claim the runs
in the database.
"""

from collections.abc import Awaitable, Callable, Sequence

from everbell.domain.run import RunKey
from everbell.engine.base.service import Service
from everbell.ports.clock import Clock
from everbell.ports.queue import ReadyQueue

TAKE_S = 1.0
"""How long to wait for an offer."""
FULL_S = 0.05
"""Pause while this node has no free capacity; a run that ends cuts it short."""
UNAVAILABLE_S = 0.5
"""Pause while the ready queue is unavailable."""


class Intake(Service):
    """Takes offers while there is capacity, claims their runs, and then confirms the offers."""

    name = "intake"

    def __init__(
        self,
        clock: Clock,
        queue: ReadyQueue,
        *,
        offers_wanted: Callable[[], int],
        claim_offered: Callable[[Sequence[RunKey]], Awaitable[None]],
    ) -> None:
        super().__init__(clock)
        self._queue = queue
        self._offers_wanted = offers_wanted
        self._claim_offered = claim_offered

    async def step(self) -> float:
        """Take one batch of offers."""
        offers_wanted = self._offers_wanted()
        if offers_wanted <= 0:
            return FULL_S
        offers = await self._queue.take(offers_wanted, TAKE_S)
        if offers:
            keys = [key for offer in offers for key in offer.keys]
            if self._offers_wanted() > 0:
                # Confirm only after the claim: what a dying node took is offered to another one.
                await self._claim_offered(keys)
            else:
                # The capacity was used up while this waited: another node may have some.
                await self._queue.offer(keys)
            await self._queue.done(offers)
        return 0.0 if self._queue.healthy else UNAVAILABLE_S
