"""Stores which lines this node can't serve, so that any process can say what a run waits for."""

from __future__ import annotations

from itertools import islice

from everbell.domain.projects.sharing import ALERTS
from everbell.domain.runs.waiting import BlockedLine
from everbell.engine.inflight import InFlight
from everbell.ports.store import Store

PERIOD_S = 1.0
"""A line is stored if it is blocked at two checks this far apart, so a burst costs no write."""
STORED_MAX = 200


class BlockedLines:
    """The blocked lines of one node."""

    def __init__(self, store: Store, inflight: InFlight) -> None:
        self._store = store
        self._inflight = inflight
        self._check_at_s = 0.0
        self._seen: set[BlockedLine] = set()
        self._stored: set[tuple[str, BlockedLine]] = set()

    async def update(self, node_id: str, now_s: float) -> bool:
        """Store what has changed; return whether a line is blocked. Raises StoreError."""
        if now_s >= self._check_at_s:
            self._check_at_s = now_s + PERIOD_S
            before, self._seen = self._seen, self._find()
            lasting = {(node_id, line) for line in islice(before & self._seen, STORED_MAX)}
            if lasting != self._stored:
                await self._store.set_blocked_lines(node_id, [line for _, line in lasting])
                self._stored = lasting
        return bool(self._seen or self._stored)

    def _find(self) -> set[BlockedLine]:
        ready = self._inflight.ready
        obstacles = {lane: gate.obstacle for lane, gate in ready.gates.items()}
        busy = {attempt.local.lane for attempt in self._inflight.running.values()}
        for lane in busy | ready.crowded:
            if not lane[1] and lane[2] != ALERTS and ready.capacity.refusal(lane) == "worker":
                obstacles.setdefault(lane, "connections")
        return {BlockedLine(lane[0], lane[2], obstacle) for lane, obstacle in obstacles.items()}
