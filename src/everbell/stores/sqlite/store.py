"""The store on one SQLite file: one writer thread, one reader thread, many processes."""

import asyncio
import contextlib
import copy
from collections.abc import Callable, Collection, Hashable, Sequence
from functools import partial
from pathlib import Path
from typing import Literal, cast

import apsw

from everbell.domain.cluster.node import Node
from everbell.domain.database.upgrade import Announce, unannounced
from everbell.domain.errors import DatabaseOutdated
from everbell.domain.projects.sharing import Capacity
from everbell.domain.run import Run, RunKey
from everbell.ports.cluster import NO_END_US, HeartbeatReply
from everbell.ports.output import OutputChunk
from everbell.stores.sqlite.connection import (
    open_memory,
    open_read_only_file,
    open_reader,
    open_writer,
)
from everbell.stores.sqlite.file_locks import Connection
from everbell.stores.sqlite.operations import reads, writes
from everbell.stores.sqlite.presence import Presence
from everbell.stores.sqlite.queries import (
    active_runs,
    claims,
    cluster,
    history,
    ledger,
    output,
    queue,
)
from everbell.stores.sqlite.reserve import Reserve, has_reserve_at_risk
from everbell.stores.sqlite.sql_store import SqlStore
from everbell.stores.sqlite.worker import Inline, Transaction, Worker
lazy from everbell.stores.sqlite.older_copy import OlderCopy
lazy from everbell.stores.sqlite.write_watch import WriteWatch

Synchronous = Literal["off", "normal", "full", "extra"]


class SqliteStore(SqlStore):
    """Implements ``everbell.ports.store.Store``.

    All writes use one thread, and writes that wait together share one flush. Most reads outside of
    a write use a second connection. Other processes may use the file at the same time.

    ``Presence`` detects a dead node before its lease expires. Each node locks a file next to the
    database (``hold``), and the kernel releases that lock when the process ends. ``as_seen``
    returns nodes with the lease cut short if their lock is free. ``forget`` removes the lock files
    of nodes that left or were declared dead.
    """

    unseen_s = 0.0
    """For how many seconds other nodes may have wrongly considered this process dead.

    Always 0, because a process keeps its file lock while it lives: it has no connection to lose.
    """

    def __init__(
        self,
        writer: Worker | Inline | OlderCopy,
        reader: Worker | Inline | OlderCopy,
        new_reader: Callable[[], Worker] | None = None,
        presence: Presence | None = None,
        reserve: Reserve | None = None,
    ) -> None:
        super().__init__(writer, reader)
        self._readers = [reader]
        self._new_reader = new_reader
        # Where `take_queued` continues in queues that are too long to read in one call.
        self._full_scan = queue.FullScan(positions={})
        self._presence = presence
        self._reserve = reserve
        self._watch: WriteWatch | None = None
        # The rows that this node's heartbeats have changed. `watch_writes` ignores them.
        self._heartbeat_changes = 0

    @property
    def sees_deaths(self) -> bool:
        """See ClusterStore. False for a store without threads, which is for simulations."""
        return self._presence is not None

    @classmethod
    async def open(
        cls,
        path: str | Path,
        *,
        synchronous: Synchronous = "full",
        busy_timeout_s: float = 5.0,
        inline: bool = False,
        create: bool = True,
        upgrade: Announce | None = unannounced,
        trusts_clean_close: bool = False,
    ) -> SqliteStore:
        """Open, check and migrate a database file; with ``create``, create it if it is missing.

        With ``synchronous`` "normal", a power loss may lose the last commits (a crash of the
        process never does). ``inline`` uses no threads. Without ``upgrade``, the file of an older
        version stays as it is: the store reads a copy, and its writes raise DatabaseOutdated.
        ``open_writer`` explains ``trusts_clean_close``.

        Raises DatabaseMissing, StoreUnavailable (no such directory, no right, locked, disk full)
        and StoreCorrupt (damaged, another program's, or a newer version's).
        """
        name = str(path)
        opener = partial(
            open_writer,
            name,
            synchronous=synchronous,
            busy_timeout_s=busy_timeout_s,
            create=create,
            upgrade=upgrade,
            trusts_clean_close=trusts_clean_close,
        )
        in_thread = partial(asyncio.get_running_loop().run_in_executor, None)
        try:
            db = opener() if inline else await in_thread(opener)
        except DatabaseOutdated as outdated:
            older = OlderCopy(lambda: in_thread(open_read_only_file, name), name, outdated)
            return cls(older, older)
        if inline:
            worker = Inline(Transaction(db, name, write=True))
            return cls(writer=worker, reader=worker)

        def new_reader() -> Worker:
            connection = open_reader(name, busy_timeout_s=busy_timeout_s)
            transaction = Transaction(connection, name, write=False)
            return Worker(transaction, "everbell-sqlite-reader", group=False)

        try:
            reader = await in_thread(new_reader)
        except BaseException:
            db.close()
            raise
        writer = Worker(Transaction(db, name, write=True), "everbell-sqlite-writer", group=True)
        return cls(writer, reader, new_reader, Presence(name), Reserve(db))

    @classmethod
    def in_memory(cls) -> SqliteStore:
        """Return an empty store that only exists in this process."""
        worker = Inline(Transaction(open_memory(), ":memory:", write=True))
        return cls(writer=worker, reader=worker)

    @classmethod
    async def open_read_only_file(
        cls, path: str | Path, *, checks_pages: bool = True
    ) -> SqliteStore:
        """Open a backup or another file read-only. Raises the same errors as ``open``."""
        name = str(path)
        db = await asyncio.to_thread(open_read_only_file, name, checks_pages=checks_pages)
        worker = Inline(Transaction(db, name, write=False))
        return cls(writer=worker, reader=worker)

    last_seen_us = reads(history.last_seen_us)

    async def close(self) -> None:
        """Finish pending calls, then close the file. May be called twice."""
        for reader in self._readers:
            await reader.close()
        await self._writer.close()
        if self._watch is not None:
            self._watch.close()
        if self._presence is not None:
            self._presence.close()

    def for_requests(self) -> SqliteStore:
        """See SharedStore. Requests read through their own connection and thread."""
        if self._new_reader is None:
            return self
        same = copy.copy(self)
        reader = self._new_reader()
        self._readers.append(reader)
        same._reader = reader  # noqa: SLF001  (a copy of this store)
        return same

    def watch_writes(self) -> WriteWatch | None:
        """See ReportsWrites. Only Linux reports them."""
        if self._presence is None or self._watch is not None:
            return None
        database = str(self._presence.database)

        def fingerprint(sql: apsw.Cursor) -> Hashable:
            """Return a value that changes with each write, except this node's heartbeats."""
            own_changes = sql.connection.total_changes() - self._heartbeat_changes
            # A file that was moved or replaced counts as a change, so that an idle node notices it.
            replaced_file = cast("Connection", sql.connection).replaced_file()
            return cluster.change_counter(sql), own_changes, replaced_file

        with contextlib.suppress(ImportError, OSError):
            self._watch = WriteWatch(database, lambda: self._writer.call(fingerprint))
        return self._watch

    async def keep_reserve(self) -> None:
        """Allocate space for writes on a full disk. A node repeats this. Raises StoreError."""
        reserve = self._reserve
        if reserve is None:
            return

        def take(sql: apsw.Cursor) -> bool:
            if has_reserve_at_risk(cast("Connection", sql.connection)):
                # Commands can't empty the log now, so do it for them when there is space again.
                self._writer.has_traces = True
            return reserve.take()

        if await self._writer.call(take, plain=True):
            await self._writer.call(reserve.make_free_pages)

    # --- runs ---

    decide = writes(claims.decide)
    mark_running = writes(ledger.mark_running)
    finish = writes(ledger.finish)
    still_claimed = reads(active_runs.still_claimed)
    list_runs = reads(history.list_runs)
    report_loads = writes(cluster.report_loads)

    async def append_output(self, chunks: Sequence[OutputChunk]) -> None:
        """See OutputStore. On a full disk, output is dropped before it uses up the reserve."""
        reserve = self._reserve

        def append(sql: apsw.Cursor) -> None:
            fitting = chunks if reserve is None else reserve.fitting_output(sql, chunks)
            output.append_output(sql, fitting)

        await self._write(append, affects_claims=False, erases=False)

    async def take_queued(
        self,
        node: str,
        now_us: int,
        limit: int,
        keys: Sequence[RunKey] | None = None,
        *,
        capacity: Capacity | None = None,
        labels: Collection[str] | None = None,
    ) -> list[Run]:
        """See RunStore."""

        def take(sql: apsw.Cursor) -> list[Run]:
            selector = queue.RunSelector(sql, now_us, capacity, self._full_scan, labels)
            chosen = selector.startable(limit, keys)
            self._full_scan = selector.full_scan
            return claims.take_queued(sql, node, now_us, chosen)

        return await self._writer.call(take)

    @property
    def is_queue_searched(self) -> bool:
        """Whether ``take_queued`` has read all queues to their end; if not, call it again."""
        return not self._full_scan.unfinished

    # --- cluster ---

    async def heartbeat(self, node: Node) -> HeartbeatReply:
        """Store the state and the lease of this node, or of an agent on its behalf.

        An agent is another process, usually on another machine. So it gets no lock file, and its
        heartbeat is flushed and reported like any other write.
        """
        if self._presence is not None and not node.is_agent:
            self._presence.hold(node.id)

        def beat(sql: apsw.Cursor) -> HeartbeatReply:
            before = sql.connection.total_changes()
            reply = cluster.heartbeat(sql, node)
            if not node.is_agent:
                self._heartbeat_changes += sql.connection.total_changes() - before
            return reply

        if isinstance(self._writer, Worker) and not node.is_agent:
            # Don't flush to disk. It is acceptable that a power loss undoes the last heartbeats,
            # because it also ends all nodes that use the file.
            reply = await self._writer.call(beat, flush=False)
        else:
            reply = await self._writer.call(beat)
        if self._presence is not None and not reply.accepted:
            self._presence.forget([node.id])
        return reply

    async def list_nodes(self) -> list[Node]:
        """See ClusterStore."""
        return self._as_seen(await super().list_nodes())

    async def current_nodes(self, started_us: int = NO_END_US) -> list[Node]:
        """See ClusterStore."""
        return self._as_seen(await super().current_nodes(started_us))

    def _as_seen(self, nodes: list[Node]) -> list[Node]:
        return nodes if self._presence is None else self._presence.as_seen(nodes)

    async def leave(self, node_id: str, now_us: int) -> None:
        """See ClusterStore."""
        await self._writer.call(lambda sql: cluster.leave(sql, node_id, now_us))
        if self._presence is not None:
            self._presence.forget([node_id])

    async def declare_dead(self, now_us: int) -> list[str]:
        """See ClusterStore."""
        presence = self._presence
        if presence is None:
            return await self._writer.call(lambda sql: cluster.declare_dead(sql, now_us, ()))
        # Read first, so that the usual check, which finds no dead node, needs no write.
        liveness = await self._reader.call(
            lambda sql: cluster.check_liveness(sql, now_us, presence)
        )
        if not liveness.has_expired_lease and not liveness.ended:
            return []
        dead = await self._writer.call(
            lambda sql: cluster.declare_dead(sql, now_us, liveness.ended)
        )
        presence.forget(dead)
        return dead

    async def change_counter(self) -> int:
        """Return a number that changes whenever this node must check its claims again.

        ``PRAGMA data_version`` only shows the writes of other connections. So this adds the number
        of our own writes that affect claims.
        """
        # Read both in the writing thread: a change that isn't committed yet must not count.
        # `plain=True` reads without a transaction.
        return await self._writer.call(
            lambda sql: cluster.change_counter(sql) + self._own_changes[0], plain=True
        )
