"""Counts the workers and connections of a node, and shares them fairly. Pure.

One project must not take all workers, and one destination that hangs must not take all HTTP
connections. So the last free connections are a *reserve*, in which a destination gets room by
answering. Suppose that a node has 1,000 connections, 100 of them in the reserve, and that a server
stops answering. Its calls can fill 900 connections, but 100 stay for the other destinations.

Runs are counted by *lane*: the runs of one project that call the same thing.

``Admission``, which applies all limits when a node starts a run, uses these counts. So does the
*search of the queue*, in which the store claims queued runs for a node, as many as it has room for.
"""

from bisect import bisect_left
from collections import OrderedDict, deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from copy import copy
from dataclasses import dataclass

from everbell.domain.run import RunKey
from everbell.domain.runs.lanes import ALERTS, ANY_LANE, Lane
from everbell.domain.runs.waiting import Wait

SHARE = 9
"""A project may have up to this many times the capacity that it leaves for others."""
ALERT_PERMITS = 100
"""Messages to people that a node sends at once, besides all its other runs."""
RESERVED_PER_DESTINATION = 2
"""One connection for the destination's first call, which may hang, and one that stays free."""
CALLED_S = 600.0
"""A destination counts for the reserve for this long after a call, which spans usual schedules."""
ANSWERED_S = 5.0
"""An answer counts for this long. A destination that begins to hang soon loses what it earned."""
DESTINATIONS_MAX = 10_000
"""How many destinations a node remembers; it forgets the least recently called one first."""


class RecentCalls:
    """How destinations have behaved lately. Each project's destinations count separately.

    A destination is identified by its ``callback_lane``. Times are seconds of a monotonic clock.
    """

    def __init__(self) -> None:
        self._called_s: OrderedDict[Lane, float] = OrderedDict()
        self._answers: deque[tuple[float, Lane]] = deque()
        self.answer_counts: dict[Lane, int] = {}
        self.timed_out: set[Lane] = set()
        """The destinations that haven't answered since a call to them timed out."""

    def __len__(self) -> int:
        return len(self._called_s)

    def on_called(self, destination: Lane, now_s: float) -> None:
        """Note that a call begins."""
        self._called_s[destination] = now_s
        self._called_s.move_to_end(destination)
        if len(self._called_s) > DESTINATIONS_MAX:
            self._forget_oldest()

    def on_answered(self, destination: Lane, now_s: float) -> None:
        """Note a complete response, with any status."""
        self._answers.append((now_s, destination))
        _add(self.answer_counts, destination, 1)
        self.timed_out.discard(destination)

    def on_timed_out(self, destination: Lane, now_s: float) -> None:
        """Note that a call got no complete response in time."""
        self.on_called(destination, now_s)  # the call may have taken longer than ``CALLED_S``
        self.timed_out.add(destination)

    def expire(self, now_s: float) -> None:
        """Forget the answers and calls that no longer count."""
        while self._answers:
            answered_s, destination = self._answers[0]
            if answered_s > now_s - ANSWERED_S:
                break
            self._answers.popleft()
            _add(self.answer_counts, destination, -1)
        while self._called_s and next(iter(self._called_s.values())) <= now_s - CALLED_S:
            self._forget_oldest()

    def _forget_oldest(self) -> None:
        destination, _ = self._called_s.popitem(last=False)
        self.timed_out.discard(destination)


class Capacity:
    """The free workers and connections of a node, and who has the others.

    One project alone may use every worker. If the server has several projects (``is_contested``),
    each gets nine tenths at most, so a project without runs can always start some. The same rule
    divides the reserve of connections. Alerts and other messages to people have their own permits,
    so that they can report a problem that fills all workers or connections.
    ``project_most``: maximum runs of one project; 0 = no limit.

    The search of the queue gets a copy, and takes from it whatever it claims.
    """

    def __init__(
        self,
        workers: int,
        connections: int,
        project_most: int = 0,
        is_contested: Callable[[], bool] = lambda: False,
    ) -> None:
        self.workers = workers
        self.connections = connections
        self.free_workers = workers
        self.free_connections = connections
        self.recent = RecentCalls()
        self.without_jobs: frozenset[int] = frozenset()
        """For a search: the ids of the jobs that the node can't run at all."""
        self.without_attempts: frozenset[tuple[RunKey, int]] = frozenset()
        """For a search: the key and the attempt of each run that is left to other machines."""
        self._project_most = project_most
        self._is_contested = is_contested
        self._free_alert_permits = ALERT_PERMITS
        # What each project has, by its id.
        self._runs_of: dict[int, int] = {}
        self._workers_of: dict[int, int] = {}
        self._reserved_of: dict[int, int] = {}
        self._alerts_of: dict[int, int] = {}
        self._open_calls: dict[Lane, int] = {}
        self._rations: dict[Lane, int] = {}
        """For a search: how many more runs it may claim in a lane, as set by ``ration``."""

    # The rules. ``ahead``: as if that many runs of the same lane had started first. ---------------

    def waits_for_permit(self, lane: Lane, ahead: int = 0) -> Wait | None:
        """Return the limit that keeps a run from starting, apart from connections; None = none."""
        project_id = lane.project_id
        if lane.number == ALERTS:
            free = self._free_alert_permits - ahead
            used = self._alerts_of.get(project_id, 0) + ahead
            return Wait.ALERT_PLACES if free <= 0 or _exceeds_share(used, free) else None
        if self._project_most and self.taken(project_id) + ahead >= self._project_most:
            return Wait.PROJECT_RUNS
        if not lane.needs_worker:
            return None
        free = self.free_workers - ahead
        if free <= 0:
            return Wait.WORKERS
        used = self._workers_of.get(project_id, 0) + ahead
        if _exceeds_share(used, free) and self._is_contested():
            return Wait.WORKER_SHARE
        return None

    def waits_for_connection(self, destination: Lane, ahead: int = 0) -> Wait | None:
        """Return the limit that keeps a call from getting a connection; None = it gets one.

        Until its timeout, a call that hangs looks like a slow one. So any call may use the
        connections outside the reserve, and a destination earns those in it by answering.
        """
        free = self.free_connections - ahead
        if free > self.connections // 2:
            return None  # the usual case, for which the size of the reserve doesn't matter
        reserve = self.reserve()
        if free > reserve:
            return None
        if free <= 0:
            return Wait.CONNECTIONS

        # Only the reserve is left. First check the project's share of it. The calls `ahead` took
        # ordinary connections while there were any, so at most `reserve - free` used the reserve.
        reserved = self._reserved_of.get(destination.project_id, 0) + min(ahead, reserve - free)
        if _exceeds_share(reserved, free) and self._is_contested():
            return Wait.RESERVE
        # `ANY_LANE` means that the destination is unknown, so only the project's share applies.
        if destination.number == ANY_LANE:
            return None

        # `earned` is how many calls the destination may have open: normally one, and another for
        # each response in the last `ANSWERED_S`.
        if destination in self.recent.timed_out:
            # It needs a call to show that it is back, but such calls must not fill the reserve.
            earned = 1 if free > reserve // 2 else 0
        else:
            earned = 1 + self.recent.answer_counts.get(destination, 0)
        open_calls = self._open_calls.get(destination, 0) + ahead
        # With more calls than there are free connections, a busy destination would take them all.
        return None if open_calls < min(earned, free) else Wait.RESERVE

    def reserve(self) -> int:
        """Return the size of the reserve: at least a tenth of the connections, at most half."""
        wanted = max(RESERVED_PER_DESTINATION * len(self.recent), self.connections // 10)
        return min(wanted, self.connections // 2)

    # Taking and giving back. A negative ``count`` gives back. -------------------------------------

    def take_permit(self, lane: Lane, count: int = 1) -> None:
        """Count runs that start, and their workers."""
        if lane.number == ALERTS:
            self._free_alert_permits -= count
            _add(self._alerts_of, lane.project_id, count)
            return
        _add(self._runs_of, lane.project_id, count)
        if lane.needs_worker:
            self.free_workers -= count
            _add(self._workers_of, lane.project_id, count)

    def take_connections(self, destination: Lane, count: int = 1) -> int:
        """Count calls that start; return how many of them use the reserve."""
        self.free_connections -= count
        _add(self._open_calls, destination, count)
        missing = self.reserve() - self.free_connections
        if missing <= 0:
            return 0
        reserved = min(count, missing)
        _add(self._reserved_of, destination.project_id, reserved)
        return reserved

    def give_back_connection(self, destination: Lane, *, is_reserved: bool) -> None:
        """Free the connection of a call that has ended."""
        self.free_connections += 1
        _add(self._open_calls, destination, -1)
        if is_reserved:
            _add(self._reserved_of, destination.project_id, -1)

    def taken(self, project_id: int) -> int:
        """Return how many active runs a project has, without its messages to people."""
        return self._runs_of.get(project_id, 0)

    # For the search of the queue, which only knows the lane of each run. --------------------------

    def waits_for(self, lane: Lane, ahead: int = 0) -> Wait | None:
        """Return the limit that keeps a run of the lane from starting; None = it can start."""
        if lane in self._rations and ahead >= self._rations[lane]:
            # A ration doesn't record which of the node's limits it stands for.
            return Wait.NODE
        wait = self.waits_for_permit(lane, ahead)
        if wait is None and lane.needs_connection:
            return self.waits_for_connection(lane, ahead)
        return wait

    def take(self, lane: Lane, count: int = 1) -> None:
        """Count runs of a lane that will start."""
        self.take_permit(lane, count)
        if lane.needs_connection:
            self.take_connections(lane, count)
        if lane in self._rations:
            self._rations[lane] -= count

    def fitting(self, lane: Lane, count: int) -> int:
        """Return how many of ``count`` runs of a lane can start."""
        # A binary search for the first run that would wait: all runs after it would wait too.
        return bisect_left(range(count), True, key=lambda ahead: bool(self.waits_for(lane, ahead)))

    def is_full(self, project_id: int) -> bool:
        """Return whether no run of a project can start, except messages to people."""
        lanes = (Lane(project_id, needs_worker, ANY_LANE) for needs_worker in (False, True))
        return all(self.waits_for(lane) for lane in lanes)

    def full_lanes(self, project_id: int | None = None) -> dict[Lane, Wait]:
        """Return the lanes that are known to be full, each with its limit; None = of all."""
        # A search may run in another thread than the node's, which changes ``recent``. So copy it.
        lanes = (*self._open_calls, *self._rations, *self.recent.timed_out.copy())
        lanes_of_project = (lane for lane in lanes if project_id in {None, lane.project_id})
        return {lane: wait for lane in lanes_of_project if (wait := self.waits_for(lane))}

    def ration(self, lane: Lane, count: int) -> None:
        """Let a search claim at most ``count`` more runs of a lane.

        The node sets this for limits that this class doesn't know, such as a destination's rate.
        It also sets 0 for a lane that has filled whole batches, to give other lanes a turn.
        """
        self._rations[lane] = min(count, self._rations.get(lane, count))

    def copy(self) -> Capacity:
        """Return a copy, from which runs can be taken without changing this one."""
        copied = copy(self)
        for name, counts in vars(self).items():
            if isinstance(counts, dict):
                setattr(copied, name, dict(counts))
        return copied


def _exceeds_share(used: int, free: int) -> bool:
    """Return whether one more run would leave the other projects less than a tenth."""
    return used > 0 and used >= SHARE * (free - 1)


def _add[Key: Hashable](counts: dict[Key, int], key: Key, count: int) -> None:
    """Change a count. Keys whose count is 0 are removed, or the dictionary would only grow."""
    total = counts.pop(key, 0) + count
    if total:
        counts[key] = total


@dataclass(frozen=True)
class ProjectQueue[T]:
    """The queued runs of a project that can start, and when the first of its runs was due."""

    project_id: int
    first_due_us: int
    runs: Iterator[T]


def round_robin[T](queues: Iterable[ProjectQueue[T]], capacity: Capacity) -> Iterator[T]:
    """Return one run of each project in turn, until all queues have ended.

    The projects with the fewest active runs start, and among these the one that has waited longest.
    """

    def priority(queue: ProjectQueue[T]) -> tuple[int, int, int]:
        return capacity.taken(queue.project_id), queue.first_due_us, queue.project_id

    waiting = deque(sorted(queues, key=priority))
    while waiting:
        queue = waiting.popleft()
        run = next(queue.runs, None)
        if run is not None:
            yield run
            waiting.append(queue)
