"""Makes sure that this node has every run that the database shows as active on it.

Every scheduler and worker runs this service. ``lost_claims.py`` does the comparison.
"""

import asyncio

from everbell.engine.base.service import Service
from everbell.engine.running.claims import Claims
from everbell.ports.clock import Clock


class Reconciler(Service):
    """Compares the node's runs with the database regularly, also while it takes no new work.

    A failover or a restore can bring back a run without its end, and no error shows that. No other
    node takes such a run over, and it would block its job for as long as this node lives.
    """

    name = "reconciler"
    period_s = 10.0

    def __init__(self, clock: Clock, *, claims: Claims, decision_lock: asyncio.Lock) -> None:
        super().__init__(clock)
        self._claims = claims
        self._decision_lock = decision_lock
        self._is_first = True

    async def step(self) -> float:
        """Compare once. A node that has just started has nothing to compare."""
        if not self._is_first:
            # Drops a waiting retry if the database has gone back to an earlier attempt.
            await self._claims.verify()
            async with self._decision_lock:  # a claim whose reply is pending isn't lost
                await self._claims.lost.find(is_routine=True)
        self._is_first = False
        return self.period_s
