"""Notes which limits keep this node from starting runs, so that any process can name them.

A *lane* has the runs of one project that call the same destination or function. A lane is *blocked*
while a limit has no capacity for its next run. A ``Wait`` names that limit, such as the number of
workers or the node's maximum memory.

A lane's ``number`` is a hash of what its runs call, or ``ALERTS`` for messages to people. Two
wildcards let one ``Lane`` stand for many: the number ``ANY_LANE`` and the project ``ANY_PROJECT``.
``with_wider_lanes`` returns a lane, followed by the wildcard lanes that include it.

The node checks its limits periodically. It remembers each blockage briefly, to say why a run
started late (``wait_of``). It stores the blockages that last, for ``why`` in other processes.
"""

from collections.abc import Callable
from typing import NamedTuple

from everbell.domain.runs.lanes import ALERTS, ANY_LANE, ANY_PROJECT, Lane
from everbell.domain.runs.waiting import BlockedLane, Wait
from everbell.engine.running.inflight import InFlight
from everbell.ports.clock import Clock
from everbell.ports.waiting import WaitingStore

CHECK_S = 0.5
"""Time between checks. A run counts as late after a second, so a check has seen its limit then."""
REMEMBER_S = 2.0
"""A limit counts for this long after a check has seen it. While a backlog is worked off, the limit
has capacity for a moment again and again, and it is still what the runs wait for."""
STORED_MAX = 200
"""The most blocked lanes that a node stores, because each change writes all its rows again."""
_WIDEST_LANES = (
    Lane(ANY_PROJECT, needs_worker=True, number=ANY_LANE),
    Lane(ANY_PROJECT, needs_worker=False, number=ANY_LANE),
    Lane(ANY_PROJECT, needs_worker=False, number=ALERTS),
)
"""All runs that need a worker, all that need a connection, and all messages to people."""


class _Blockage(NamedTuple):
    """A full limit, and the first and the last check (monotonic) that saw its lane blocked."""

    wait: Wait
    first_seen_s: float
    last_seen_s: float


class BlockedLanes:
    """The blocked lanes of one node.

    ``overload`` returns the limit on memory or CPU that the node exceeds, or None.
    """

    def __init__(
        self,
        clock: Clock,
        store: WaitingStore,
        inflight: InFlight,
        overload: Callable[[], Wait | None],
    ) -> None:
        self._clock = clock
        self._store = store
        self._inflight = inflight
        self._overload = overload
        self._next_check_s = 0.0
        self._blockages: dict[Lane, _Blockage] = {}
        self._stored: set[BlockedLane] = set()

    def has_any(self) -> bool:
        """Return whether a lane is blocked, or the database still says so."""
        return bool(self._blockages or self._stored)

    def wait_of(self, lane: Lane) -> Wait | None:
        """Return the limit that has blocked a lane until just now; None = there was none."""
        # The last check may be old: the database was unavailable, or the process was suspended.
        since_s = self._clock.monotonic() - REMEMBER_S
        for covering_lane in lane.with_wider_lanes():
            blockage = self._blockages.get(covering_lane)
            if blockage is not None and blockage.last_seen_s > since_s:
                return blockage.wait
        return None

    async def update(self, node_id: str) -> None:
        """Check the limits if it is time, and store what has changed. Raises StoreError."""
        now_s = self._clock.monotonic()
        if now_s < self._next_check_s:
            return
        self._next_check_s = now_s + CHECK_S
        self._check_limits(now_s)
        rows = self._rows_to_store(node_id)
        if rows != self._stored:
            await self._store.set_blocked_lanes(node_id, list(rows))
            self._stored = rows

    def _check_limits(self, now_s: float) -> None:
        """Forget old blockages, and add or extend the current ones."""
        self._blockages = {
            lane: blockage
            for lane, blockage in self._blockages.items()
            if now_s - blockage.last_seen_s < REMEMBER_S
        }
        for lane, wait in self._blocked_now().items():
            earlier = self._blockages.get(lane)
            first_seen_s = now_s if earlier is None else earlier.first_seen_s
            self._blockages[lane] = _Blockage(wait, first_seen_s, last_seen_s=now_s)

    def _rows_to_store(self, node_id: str) -> set[BlockedLane]:
        """Return the blockages that two checks have seen, so that a short burst costs no write."""
        rows = [
            BlockedLane(node_id, lane, blockage.wait)
            for lane, blockage in self._blockages.items()
            if blockage.last_seen_s > blockage.first_seen_s
        ]
        # Wildcard lanes come first, because they explain the most runs.
        rows.sort(key=lambda row: row.lane.number != ANY_LANE)
        return set(rows[:STORED_MAX])

    def _blocked_now(self) -> dict[Lane, Wait]:
        """Return the lanes that are blocked now, each with the limit that blocks it."""
        ready = self._inflight.ready
        capacity = ready.admission.capacity
        # ``ready.blocked`` only knows lanes whose runs this node has claimed. The node claims no
        # runs of a full lane from the database's queue, so ``full_lanes`` adds those lanes.
        blocked = capacity.full_lanes() | ready.blocked()
        busy_projects = {attempt.run.project_id for attempt in self._inflight.running.values()}
        for widest_lane in _WIDEST_LANES:
            # An overloaded node still sends alerts.
            overload = None if widest_lane.number == ALERTS else self._overload()
            if wait := overload or capacity.waits_for(widest_lane):
                blocked[widest_lane] = wait
                continue
            # The node has capacity, but a project may have used up its own share.
            for project_id in busy_projects:
                project_lane = widest_lane._replace(project_id=project_id)
                if wait := capacity.waits_for(project_lane):
                    blocked[project_lane] = wait
        return blocked
