"""The session that shows other nodes that a process is alive, and that receives notifications.

The process of a node holds a session lock for the node's id, and its heartbeats store the key of
the lock in the node's row (``presence``). The server releases the lock as soon as the process ends,
long before the lease expires. But it also releases the lock if only the session is lost, and then
no node may be declared dead:

- A process that loses this session clears ``presence`` in its row at once, and takes the lock
  again. Until the row proves that the node still counts as alive, ``unseen_s`` returns for how long
  other nodes may have considered it dead.
- A process that lost its own session doesn't judge other nodes for ``GRACE_S``. When the server
  restarts or fails over, all processes lose their sessions, and have reconnected by then.
- A lock must be free in all checks during ``CONFIRM_S``, and again when the death is stored.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from hashlib import blake2b
from typing import Any, NamedTuple

from everbell.domain.errors import EverbellError
from everbell.stores import conditions
from everbell.stores.postgres.session import FAILURES, NeedsFullPath, Session

GRACE_S = 2.0
CONFIRM_S = 0.4
GAP_S = 2.0
"""Checks with a longer gap don't count as consecutive."""
LIVENESS_TIMEOUT_S = 2.0
FORGET_S = 1.0
HOLD_WAIT_S = 0.5
"""How long a node's first heartbeat waits for the lock. After that, a later one stores the key."""
PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 0.5
CHECK_S = 0.1
"""Interval for checking the session, because the driver doesn't report every lost one."""
CHANNEL = "everbell_rings"
_NAME = (
    "SELECT set_config('application_name',"
    " left(current_setting('application_name'), 50) || ' (presence)', false)"
)
_HOLD = "SELECT pg_advisory_lock($1)"
_FREE = "SELECT pg_advisory_unlock($1)"
# A returned row proves that the node was not declared dead. If another session has locked the row,
# the next heartbeat repeats this.
_SET_PRESENCE = (
    "UPDATE nodes SET presence = $2 WHERE id = (SELECT id FROM nodes WHERE id = $1"
    " AND state NOT IN ('dead', 'left') FOR NO KEY UPDATE SKIP LOCKED) RETURNING 1"
)
# This runs often, so it leaves out spare leases. They are read before a node is declared dead.
_LIVENESS = (
    "SELECT id, lease_until_us < $1, coalesce(pg_try_advisory_xact_lock_shared(presence), false),"
    " clock_timestamp() - pg_postmaster_start_time() > make_interval(secs => $2)"
    f" FROM nodes WHERE {conditions.IS_LIVING}"
)


class LivenessCheck(NamedTuple):
    """The result of a check: whether a lease may have expired, and nodes without a session."""

    over: bool
    vanished: tuple[str, ...] = ()


def key_of(node_id: str) -> int:
    """Return the key of the lock that a node holds."""
    digest = blake2b(f"everbell node {node_id}".encode(), digest_size=8).digest()
    return int.from_bytes(digest, "big", signed=True)


class Presence:
    """The session of one process. The first ``hold`` or ``listen`` opens it."""

    def __init__(self, connect: Callable[[], Awaitable[Any]], session: Session) -> None:
        self._connect = connect
        self._heartbeat_session = session
        self._con: Any = None
        self._wanted = ""
        self._held = ""
        self._lock_taken = asyncio.Event()
        self._own_ids: set[str] = set()
        self._on_notify: Callable[[], None] | None = None
        self._listening = False
        self._is_in_doubt = False
        self._lost = ""
        self._unverified_since: float | None = None
        self._losses = 0
        self._since = 0.0
        self._free: dict[str, float] = {}
        self._checked_at = 0.0
        self._session_lock = asyncio.Lock()
        self._wake = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._closed = False

    # --- called by the store ---

    async def hold(self, node_id: str) -> None:
        """Request the lock of this node, and release any other. Only the first call waits."""
        if node_id == self._wanted or self._closed:
            return
        self._wanted = node_id
        self._own_ids.add(node_id)
        self._lock_taken.clear()
        self._start_or_wake()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(HOLD_WAIT_S):
                await self._lock_taken.wait()

    def release(self, node_id: str) -> None:
        """Release the lock of this node."""
        if node_id == self._wanted:
            self._wanted = ""
            self._start_or_wake()

    def key(self, node_id: str) -> int | None:
        """Return the key of the node's lock if it is held now."""
        return key_of(node_id) if node_id == self._held else None

    def unseen_s(self) -> float:
        """Return for how long other nodes may have considered this process dead; 0.0 = not."""
        return (
            0.0
            if self._unverified_since is None
            else max(self._now() - self._unverified_since, 1e-9)
        )

    def confirm_alive(self, node_id: str, presence: int | None) -> None:
        """Note that the row with this key still counted as alive."""
        if self.key(node_id) == presence:
            self._unverified_since = None

    def check_soon(self) -> None:
        """Test the session, because heartbeats work again and may reach another server now.

        A standby that has taken over doesn't have the lock, and a frozen primary never says so.
        """
        self._is_in_doubt = True
        self._wake.set()

    def listen(self, on_notify: Callable[[], None] | None) -> None:
        """Call ``on_notify`` for notifications of other processes; None = stop."""
        self._on_notify = on_notify
        self._start_or_wake()

    @property
    def node_id(self) -> str:
        """The id of this process's node; "" if it isn't a node."""
        return self._wanted

    async def check_liveness(self, now_us: int) -> LivenessCheck | None:
        """Check which sessions ended; None = this process can't judge that now."""
        con = self._con
        if (
            con is None
            or con.is_closed()
            or self._session_lock.locked()
            or not self._is_past_grace()
        ):
            return None
        try:
            async with self._session_lock:
                node_rows = await con.fetch(_LIVENESS, now_us, GRACE_S, timeout=LIVENESS_TIMEOUT_S)
        except TimeoutError:
            # A dead connection: close it, because the server may have given it up already.
            con.terminate()
            return None
        except FAILURES:
            return None
        # Meanwhile, the session may have been lost and replaced.
        if con is not self._con or con.is_closed():
            return None
        return self._evaluate(node_rows)

    def _evaluate(self, found: list[Any]) -> LivenessCheck:
        now = self._now()
        if now - self._checked_at > GAP_S or not all(row[3] for row in found):
            self._free.clear()
        self._checked_at = now
        free = {row[0] for row in found if row[2]} - self._own_ids
        self._free = {node_id: self._free.get(node_id, now) for node_id in free}
        vanished = (node_id for node_id, since in self._free.items() if now - since >= CONFIRM_S)
        return LivenessCheck(over=any(row[1] for row in found), vanished=tuple(sorted(vanished)))

    def _is_past_grace(self) -> bool:
        return self._now() - self._since >= GRACE_S

    async def close(self) -> None:
        """End the session. May be called twice."""
        self._closed = True
        self._on_notify = None
        if self._task is not None:
            self._task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._task
            self._task = None
        self._held = ""
        self._unverified_since = None
        con = self._con
        self._con = None
        if con is not None:
            con.remove_termination_listener(self._ended)
            try:
                await con.close(timeout=2)
            except FAILURES:
                con.terminate()

    # --- keeps the session open ---

    def _now(self) -> float:
        return asyncio.get_running_loop().time()

    def _start_or_wake(self) -> None:
        if self._closed:
            return
        if self._task is None:
            self._task = asyncio.create_task(self._keep_connected(), name="everbell-presence")
        self._wake.set()

    async def _keep_connected(self) -> None:
        pause_s = 0.0
        while True:
            self._wake.clear()
            if await self._ensure_session():
                pause_s = 0.0
                await self._event()
                continue
            pause_s = min(max(pause_s * 2, PAUSE_MIN_S), PAUSE_MAX_S)
            with contextlib.suppress(TimeoutError):
                # A lost session or a new request doesn't shorten this pause.
                await asyncio.wait_for(asyncio.Event().wait(), pause_s)

    async def _event(self) -> None:
        """Wait until there is something to do, or the session was lost without a report."""
        self._checks = asyncio.get_running_loop().call_later(CHECK_S, self._check)
        try:
            await self._wake.wait()
        finally:
            self._checks.cancel()

    def _check(self) -> None:
        if self._con is not None and self._con.is_closed():
            self._ended(self._con)
        self._checks = asyncio.get_running_loop().call_later(CHECK_S, self._check)

    async def _ensure_session(self) -> bool:
        """Open the session, take the lock, and clear ``presence`` while the session is lost."""
        if not self._lost:
            return await self._update_session()
        losses = self._losses
        cleared, up = await asyncio.gather(self._forget(self._lost), self._update_session())
        if losses != self._losses:
            return False
        if up:
            self._lost = ""
        if cleared:
            self._unverified_since = None
        return up

    async def _update_session(self) -> bool:
        try:
            async with self._session_lock:
                await self._join()
                if self._is_in_doubt:
                    self._is_in_doubt = False
                    await self._con.execute("SELECT", timeout=LIVENESS_TIMEOUT_S)
                await self._lock()
                await self._update_listener()
        except FAILURES:
            # Close a session that is only partly set up.
            if self._con is not None:
                self._con.terminate()
            return False
        return True

    async def _join(self) -> None:
        if self._con is not None and not self._con.is_closed():
            return
        con = await self._connect()
        con.add_termination_listener(self._ended)
        again = self._con is not None
        self._con = con
        self._held = ""
        self._listening = False
        self._since = self._now()
        self._free.clear()
        await con.execute(_NAME)
        if again and self._on_notify is not None:
            await self._update_listener()
            self._on_notify()  # notifications may have been lost

    async def _lock(self) -> None:
        while self._held != self._wanted:
            wanted = self._wanted
            held = self._held
            if wanted:
                await self._con.fetchval(_HOLD, key_of(wanted))
            self._held = wanted
            if held:
                await self._con.fetchval(_FREE, key_of(held))
            # Only after a loss: a heartbeat at the same moment would find its row locked.
            if (
                wanted
                and self._lost
                and await self._con.fetchval(_SET_PRESENCE, wanted, key_of(wanted)) is not None
            ):
                self.confirm_alive(wanted, key_of(wanted))
        self._lock_taken.set()

    async def _update_listener(self) -> None:
        if self._on_notify is not None and not self._listening:
            await self._con.add_listener(CHANNEL, self._notified)
            self._listening = True

    def _ended(self, con: Any) -> None:
        if con is not self._con or self._closed:
            return
        held = self._held
        self._held = ""
        self._listening = False
        if held:
            self._lost = held
            self._losses += 1
            self._unverified_since = self._unverified_since or self._now()
        self._wake.set()

    def _notified(self, con: Any, pid: int, channel: str, payload: str) -> None:  # noqa: ARG002
        if self._on_notify is not None and payload not in self._own_ids:
            self._on_notify()

    async def _forget(self, node_id: str) -> bool:
        """Clear ``presence`` in the row of a node; return whether that was stored."""
        try:
            async with asyncio.timeout(FORGET_S):
                return (
                    await self._heartbeat_session.fetch_one(_SET_PRESENCE, node_id, None)
                    is not None
                )
        except (EverbellError, NeedsFullPath, TimeoutError):
            return False
