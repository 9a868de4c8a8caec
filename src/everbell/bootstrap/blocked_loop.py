"""Keeps a node's runs while Python code blocks its event loop.

Suppose that an ``async def`` job calls ``time.sleep(60)``. The node sends no heartbeats meanwhile,
so after a few seconds other nodes would take it for dead, and repeat its runs. To prevent that, a
thread extends the lease on its own connection, and returns the unstarted runs to the queue.
The thread only reads the node's state, and leaves every change of it to the loop.
"""

import asyncio
import contextlib
import inspect
import logging
import sys
import traceback
from collections.abc import Iterator

from everbell.bootstrap.loops import run_in_new_loop, unpatched
from everbell.bootstrap.storage import open_store
from everbell.config.loader import Loaded
from everbell.domain.errors import EverbellError
from everbell.domain.times import US
from everbell.engine.node import NodeEngine
from everbell.ports.cluster import ClusterStore
from everbell.ports.store import RunStore

log = logging.getLogger(__name__)

REASON = "its event loop is blocked"


@contextlib.contextmanager
def lease_kept(engine: NodeEngine, loaded: Loaded) -> Iterator[None]:
    """Watch the running loop until the block ends."""
    keeper = _Keeper(engine, loaded)
    # Start a real thread. In an application that uses gevent, `threading` would start a greenlet,
    # which would be blocked together with the loop.
    unpatched("_thread", "start_new_thread")(keeper.watch, ())
    try:
        yield
    finally:
        keeper.close()


class _Keeper:
    """Pings the event loop from a thread, and renews the lease while there is no answer."""

    def __init__(self, engine: NodeEngine, loaded: Loaded) -> None:
        self._engine = engine
        self._loaded = loaded
        self._settings = loaded.settings.node
        self._clock = engine.dependencies.clock
        self._loop = asyncio.get_running_loop()
        self._loop_thread = unpatched("_thread", "get_ident")()
        self._step_s = self._settings.lease / 12
        """How long the loop has to answer, and the pause between two extensions of the lease."""
        self._is_silent = False
        """Whether a ping was sent to the loop, and hasn't been answered yet."""
        self._is_closed = False
        # A lock that is held from the start. `_sleep` waits for it with a timeout, and `close`
        # releases it to wake the thread. gevent may have patched `threading.Event`.
        self._alarm = unpatched("_thread", "allocate_lock")()
        self._alarm.acquire()

    def close(self) -> None:
        self._is_closed = True
        self._alarm.release()

    def _sleep(self, seconds: float) -> None:
        if not self._is_closed:
            self._alarm.acquire(timeout=seconds)

    def _is_blocked(self) -> bool:
        return self._is_silent and not self._is_closed and not self._loop.is_closed()

    def _answer(self) -> None:
        self._is_silent = False

    def watch(self) -> None:
        """Ping the loop whenever a heartbeat is late, and step in if it doesn't answer."""
        # Late means clearly more than the usual interval, and a good part of the lease.
        late_s = max(1.25 * self._settings.heartbeat, 0.4 * self._settings.lease)
        while not self._is_closed and not self._loop.is_closed():
            early_s = late_s - self._engine.heartbeat.lease.age_s()
            if early_s > 0:
                self._sleep(early_s)
                continue

            # `_keep` has given up on this block, and its ping is still open. Don't start over.
            if self._is_silent:
                self._sleep(self._step_s)
                continue

            # The heartbeat may only be waiting for the database. In that case, the loop answers.
            self._is_silent = True
            with contextlib.suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(self._answer)
            self._sleep(self._step_s)
            if self._is_blocked():
                run_in_new_loop(self._keep())

    async def _keep(self) -> None:
        """Extend the lease until the loop answers, or ``python.max_blocked`` has passed."""
        settings = self._loaded.settings
        culprit = self._culprit()
        end_s = self._clock.monotonic() + settings.python.max_blocked
        hint = 'declare a function that blocks with `def`, or use mode="subprocess"'
        if asyncio.current_task(self._loop) is None:  # under gevent, any code can block it
            hint = 'move long computations to a job with mode="subprocess"'
        log.warning("%s blocks the event loop; %s", culprit, hint)

        store = None
        has_returned_runs = False
        logged_problem = ""
        async with contextlib.AsyncExitStack() as opened:
            # A database in memory can't be opened a second time, and has no other nodes.
            while self._is_blocked() and settings.database.url != "memory:":
                if self._clock.monotonic() >= end_s:
                    text = "%s still blocks the event loop after %g s (python.max_blocked); %s"
                    consequence = "other nodes take over the runs of this node"
                    log.error(text, culprit, settings.python.max_blocked, consequence)
                    return
                try:
                    if store is None:
                        store = await open_store(settings, self._loaded.directory)
                        opened.push_async_callback(store.close)
                    await self._extend(store)
                    if not has_returned_runs:
                        has_returned_runs = await self._return_unstarted(store)
                # RuntimeError: the loop has continued, and changed a dict that was being read.
                except (EverbellError, RuntimeError, KeyError) as error:
                    if self._is_blocked() and str(error) != logged_problem:
                        logged_problem = str(error)
                        log.warning(
                            "can't extend the lease of the blocked node: %s", logged_problem
                        )
                await self._clock.sleep(self._step_s)

    async def _extend(self, store: ClusterStore) -> None:
        heartbeat = self._engine.heartbeat
        if (sent := heartbeat.last_sent) is not None:
            # Repeat the last heartbeat, with both of its times advanced by the time since then.
            passed_us = round(heartbeat.lease.since_request_s() * US)
            heartbeat_us = sent.heartbeat_us + passed_us
            lease_until_us = sent.lease_until_us + passed_us
            await store.extend_lease(sent.id, heartbeat_us, lease_until_us, REASON)

    async def _return_unstarted(self, store: RunStore) -> bool:
        """Give other nodes the runs that haven't started; return whether that is done."""
        heartbeat = self._engine.heartbeat
        inflight = self._engine.parts.inflight

        # While the last heartbeat still gives a usable lease, the loop could wake up and start
        # these runs at any moment. Later, it first needs the reply to a new heartbeat.
        if not heartbeat.lease.is_request_too_old():
            return False
        sent = heartbeat.last_sent
        if sent is None:
            return False

        # Queue a callback that makes the loop drop the runs as soon as it continues.
        runs = [*inflight.select("waiting", "ready"), *inflight.preparing()]
        self._loop.call_soon_threadsafe(inflight.give_up, runs)

        # The loop may have continued since the first check, so check again. If it still hasn't sent
        # a heartbeat, the callback comes before the reply, and none of the runs can start here.
        if not (self._is_blocked() and heartbeat.lease.is_request_too_old()):
            return False

        # `hand_back` returns the runs that were locked. If there are any, the caller tries again.
        now_us = sent.heartbeat_us + round(heartbeat.lease.since_request_s() * US)
        return not runs or not await store.hand_back(runs, now_us)

    def _culprit(self) -> str:
        """Return the job that is running on the loop, and the line of its last async function."""
        culprit = "code outside of async jobs"
        task = asyncio.current_task(self._loop)
        for key, attempt in self._engine.parts.inflight.running.copy().items():
            entry = self._engine.catalog.latest(key.job_id)
            if task is not None and attempt.task is task:
                culprit = f"job {entry.job.name if entry else key.job_id}"
        place = self._blocking_line()
        return f"{culprit} ({place})" if place else culprit

    def _blocking_line(self) -> str:
        """Return ``FILE:LINE`` of the innermost code outside of Everbell; "" = there is none.

        An async function is preferred to the plain functions that it has called.
        """
        innermost_frame = sys._current_frames().get(self._loop_thread)  # noqa: SLF001
        if innermost_frame is None:
            return ""
        innermost_place = ""
        for frame, line in traceback.walk_stack(innermost_frame):
            if str(frame.f_globals.get("__name__")).startswith("everbell."):
                continue
            place = f"{frame.f_code.co_filename}:{line}"
            if frame.f_code.co_flags & inspect.CO_COROUTINE:
                return place
            innermost_place = innermost_place or place
        return innermost_place
