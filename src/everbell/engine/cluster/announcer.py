"""Wakes the nodes and agents that can take the runs which this node has put into the queue.

The queue is in the database, and workers would find these runs at their next poll anyway. An
announcement only saves that delay. An *offer* passes the keys of runs to one of the workers through
Redis. A *notification* makes every other node poll now.
"""

from collections.abc import Callable, Sequence

from everbell.domain.run import NewRun, RunKey
from everbell.engine.base.dependencies import RunEvents
from everbell.engine.cluster.peer_notifier import PeerNotifier
from everbell.engine.job_cache.catalog import Catalog
from everbell.engine.job_cache.decided_jobs import DecidedJobs
from everbell.engine.running.inflight import InFlight


class Announcer:
    """Announces queued slots and followers.

    ``poll_now`` makes this node search the queue, and ``offers_wanted`` returns how many more runs
    it would take.
    """

    def __init__(
        self,
        notifier: PeerNotifier,
        events: RunEvents,
        *,
        catalog: Catalog,
        decided_jobs: DecidedJobs,
        inflight: InFlight,
        is_worker: bool,
        poll_now: Callable[[], None],
        offers_wanted: Callable[[], int],
    ) -> None:
        self._catalog = catalog
        self._decided_jobs = decided_jobs
        self._inflight = inflight
        self._notifier = notifier
        self._events = events
        self._is_worker = is_worker
        self._poll_now = poll_now
        self._offers_wanted = offers_wanted
        self._last_followers: list[RunKey] = []

    def announce_slots(self, keys: list[RunKey]) -> None:
        """Announce slots that this node has queued instead of claiming them."""
        self._events.on_queued()  # for agents
        if self._is_worker:
            self._poll_now()  # no other node will offer them to this one
        if not self._is_worker or self._inflight.ready.backlogged:
            self._notifier.offer(keys)
        if any(self._needs_certain_node(key.job_id) for key in keys):
            self._notifier.notify()  # an offer could reach a node that can't run them either

    def _needs_certain_node(self, job_id: int) -> bool:
        """Return whether a job needs a function or a label that only some workers may have."""
        if job_id in self._catalog.unsupported:
            return True
        entry = self._catalog.latest(job_id)
        run_on = "" if entry is None else entry.job.definition.run_on
        return bool(run_on) and self._decided_jobs.has_other_worker(run_on)

    def announce_followers(self, followers: Sequence[NewRun]) -> None:
        """Announce the runs that a stored result has queued: ``then`` jobs and alert messages."""
        # If thousands of runs fail together, they queue the same few messages. Once is enough.
        keys = [follower.key for follower in followers]
        if keys == self._last_followers:
            return
        self._last_followers = keys

        self._poll_now()
        if self._offers_wanted() <= 0:
            self._notifier.notify()
