"""Notes which limits keep this node from starting runs, so that any process can name them.

A *lane* has the runs of one project that call the same destination or function. A lane is *blocked*
while a limit has no room for its next run. A ``Wait`` names that limit, such as the number of
workers or the node's maximum memory.

A lane's ``number`` is a hash of what its runs call, or ``ALERTS`` for messages to people. Two
wildcards let one ``Lane`` stand for many: the number ``ANY_LANE`` and the project ``ANY_PROJECT``.
``with_wider_lanes`` returns a lane, followed by the wildcard lanes that include it.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from everbell.domain.runs.lanes import ALERTS, ANY_LANE, ANY_PROJECT, Lane
from everbell.domain.runs.waiting import BlockedLane, Wait
from everbell.engine.inflight import InFlight
from everbell.ports.clock import Clock
from everbell.ports.store import Store

CHECK_S = 0.5
"""Time between checks. A run counts as late after a second, so a check has seen its limit then."""
LASTS_S = 2.0
"""A limit counts for this long after a check has seen it. While a backlog is worked off, the limit
has room for a moment again and again, and it is still what the runs wait for."""
STORED_MAX = 200
"""The most blocked lanes that a node stores, because each change writes all its rows again."""
_WIDEST_LANES = (
    Lane(ANY_PROJECT, needs_worker=True, number=ANY_LANE),
    Lane(ANY_PROJECT, needs_worker=False, number=ANY_LANE),
    Lane(ANY_PROJECT, needs_worker=False, number=ALERTS),
)
"""All runs that need a worker, all that need a connection, and all messages to people."""


class _Seen(NamedTuple):
    """A full limit, and the first and the last check (monotonic) that saw its lane blocked."""

    wait: Wait
    first_s: float
    last_s: float


class BlockedLanes:
    """The blocked lanes of one node.

    ``overload`` returns the limit on memory or CPU that stops the node's claims; None = none does.
    """

    def __init__(
        self, clock: Clock, store: Store, inflight: InFlight, overload: Callable[[], Wait | None]
    ) -> None:
        self._clock = clock
        self._store = store
        self._inflight = inflight
        self._overload = overload
        self._check_at_s = 0.0
        self._seen: dict[Lane, _Seen] = {}
        self._stored: set[BlockedLane] = set()

    def has_any(self) -> bool:
        """Return whether a lane is blocked, or the database still says so."""
        return bool(self._seen or self._stored)

    def wait_of(self, lane: Lane) -> Wait | None:
        """Return the limit that has blocked a lane until just now; None = there was none."""
        # The last check may be old: the database was unavailable, or the process was suspended.
        since_s = self._clock.monotonic() - LASTS_S
        for blocked in lane.with_wider_lanes():
            if blocked in self._seen and self._seen[blocked].last_s > since_s:
                return self._seen[blocked].wait
        return None

    async def update(self, node_id: str) -> None:
        """Check the limits if it is time, and store what has changed. Raises StoreError."""
        now_s = self._clock.monotonic()
        if now_s < self._check_at_s:
            return
        self._check_at_s = now_s + CHECK_S
        recent = {lane: seen for lane, seen in self._seen.items() if now_s - seen.last_s < LASTS_S}
        for lane, wait in self._find().items():
            first_s = recent[lane].first_s if lane in recent else now_s
            recent[lane] = _Seen(wait, first_s, now_s)
        self._seen = recent
        # A burst that only one check has seen costs no write.
        lasting = [lane for lane, seen in recent.items() if seen.last_s > seen.first_s]
        lasting.sort(key=lambda lane: lane.number != ANY_LANE)  # these explain the most runs
        rows = {BlockedLane(node_id, lane, recent[lane].wait) for lane in lasting[:STORED_MAX]}
        if rows != self._stored:
            await self._store.set_blocked_lanes(node_id, list(rows))
            self._stored = rows

    def _find(self) -> dict[Lane, Wait]:
        """Return the lanes that are blocked now, each with the limit that blocks it."""
        ready = self._inflight.ready
        capacity = ready.admission.capacity
        # ``ready.blocked`` only knows lanes whose runs this node has claimed. The node claims no
        # runs of a full lane from the database's queue, so ``full_lanes`` adds those lanes.
        blocked = capacity.full_lanes() | ready.blocked()
        busy_projects = {attempt.run.project_id for attempt in self._inflight.running.values()}
        for widest_lane in _WIDEST_LANES:
            overload = None if widest_lane.number == ALERTS else self._overload()
            if wait := overload or capacity.waits_for(widest_lane):
                blocked[widest_lane] = wait
                continue
            for project_id in busy_projects:
                project_lane = widest_lane._replace(project_id=project_id)
                if wait := capacity.waits_for(project_lane):
                    blocked[project_lane] = wait
        return blocked
