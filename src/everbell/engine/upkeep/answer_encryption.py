"""Encrypts the answers to requests that releases before 1.3 stored as plain text.

An *answer* is the stored response to a request with an idempotency key. A client that repeats the
request receives it again. Every node runs this service.
"""

from __future__ import annotations

from everbell.core.secrets.answers import reseal_batch
from everbell.domain.secrets.answers import PLAIN
from everbell.engine.base.dependencies import NodeDependencies
from everbell.engine.base.service import Service
from everbell.ports.clock import Clock

BATCH_PAUSE_S = 0.1
AGAIN_S = 86_400.0
"""The pause after all answers are encrypted. The search repeats because an old backup may be
restored into a cluster whose nodes keep running."""


class AnswerEncryption(Service):
    """Encrypts the plain answers in batches, in the background."""

    name = "answers"

    def __init__(self, clock: Clock, dependencies: NodeDependencies) -> None:
        super().__init__(clock)
        self._store = dependencies.store
        self._keys = (*dependencies.encryption_keys, dependencies.secret_key)
        self._entropy = dependencies.entropy

    async def step(self) -> float:
        """Encrypt one batch."""
        count = await reseal_batch(self._store, self._keys, self._entropy, PLAIN)
        return BATCH_PAUSE_S if count else AGAIN_S
