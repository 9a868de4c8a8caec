"""Runs operations in transactions, in the thread of the connection or in the caller's.

A *batch* is the calls that the thread takes from its queue at once. The *log* is SQLite's
write-ahead log. A worker *has traces* while the log may still contain deleted data, such as a
password.
"""

import asyncio
import contextlib
import queue
import threading
from collections.abc import Callable
from queue import Empty
from typing import Any, NamedTuple

import apsw

from everbell.domain.errors import (
    EverbellError,
    StoreCorrupt,
    StoreError,
    StoreUnavailable,
    StoreUnknownOutcome,
)
from everbell.stores.sqlite.errors import translated
from everbell.stores.sqlite.file_locks import DISTURBED_READ, Connection
from everbell.stores.sqlite.reserve import has_reserve_at_risk, keeping_reserve
from everbell.stores.sqlite.waiting import BusyHandler

type Operation[T] = Callable[[apsw.Cursor], T]

LOG_WAIT_MS = 5
"""How long emptying the log normally waits for readers. It is short, because calls wait too."""
LAST_WAIT_MS = 500
"""How long it waits at the last chance: when the store closes, or its file was replaced."""
IDLE_S = 0.05
"""Deleted data is removed from the log after this long without a call."""
BATCHES_MAX = 500
"""A worker that is never idle removes it after this many batches."""
NORMAL = 1
"""``PRAGMA synchronous``: flush the log only before a checkpoint."""
GROUP_MAX = 64
"""How many waiting calls can share one transaction, and so one flush."""


class Transaction:
    """Runs operations on one connection, each in its own transaction.

    ``db.in_use`` is a mutex that makes a fork wait, up to a second, for the current transaction.
    The *write lock* is Everbell's own lock on the log, which a writer takes in addition to
    SQLite's.

    While another process blocks the file, ``waiting`` pauses between tries, until the timeout. At
    the start of a write, it is called through ``_wait_idly``, with no lock held. At other times,
    a writer's SQLite calls it through ``_on_busy``.
    """

    def __init__(self, db: Connection, path: str, *, write: bool) -> None:
        self.db = db
        self.path = path
        self._writes = write
        self._is_beginning = False
        self._has_lost_file = False
        with db.in_use:
            self.waiting = BusyHandler(path, db.pragma("busy_timeout"))
            if write:
                db.set_busy_handler(self._on_busy)

    def _on_busy(self, tries: int) -> bool:
        # At the start of a write, `take_write_lock` waits instead.
        return not self._is_beginning and self.waiting(tries)

    def run[T](self, operation: Operation[T]) -> T:
        """Run one operation in a transaction."""
        with self.db.in_use, translated(self.path) as watch:
            if not self._writes:
                # A process loses SQLite's read lock if any of its code closes the same file.
                # Another process's checkpoint can then make a sound database look damaged. So
                # repeat such a read under the write lock, which keeps checkpoints out.
                with contextlib.suppress(*DISTURBED_READ):
                    return self._run(operation, watch)
                with self.db.write_lock(self.waiting):
                    return self._run(operation, watch)
            try:
                answer = self._run(operation, watch)
            finally:
                self.db.release_write_lock()
        if self._has_lost_file:  # the node is stopping, and stores the results of its last runs
            self.empty_log()
        return answer

    def _run[T](self, operation: Operation[T], watch: translated) -> T:
        cursor = self.db.cursor()
        try:
            self._begin(cursor)
            self.waiting.end()
            answer = operation(cursor)
            watch.committing = True
            # The same cursor, because an unfinished statement would block the commit.
            cursor.execute("COMMIT")
        except BaseException:
            if self.db.in_transaction:
                cursor.execute("ROLLBACK")
            raise
        finally:
            # Not left to the garbage collector, because a stored exception would keep it open.
            cursor.close(force=True)
        return answer

    def _begin(self, cursor: apsw.Cursor) -> None:
        if not self._writes:
            cursor.execute("BEGIN")
            return
        self._is_beginning = True
        try:
            self.db.take_write_lock(self._wait_idly, lambda: cursor.execute("BEGIN IMMEDIATE"))
        finally:
            self._is_beginning = False

    def _wait_idly(self, tries: int) -> bool:
        """Wait for another writer. No transaction has begun, so the process may fork meanwhile."""
        self.db.in_use.release()
        try:
            return self.waiting(tries)
        finally:
            self.db.in_use.acquire()

    def run_unflushed[T](self, operation: Operation[T]) -> T:
        """Like ``run``, but a power loss may undo it until a later transaction is flushed."""
        with self.db.in_use, translated(self.path):
            usual = self.db.pragma("synchronous")
            self.db.pragma("synchronous", min(usual, NORMAL))
        try:
            return self.run(operation)
        finally:
            with self.db.in_use:
                self.db.pragma("synchronous", usual)

    def run_plain[T](self, operation: Operation[T]) -> T:
        """Run a reading operation without a transaction.

        Raises StoreCorrupt if the file or its log was moved or replaced. Other processes, which
        open them by their names, would not see later changes. That is checked here because a node's
        regular poll for changes comes this way, and a check at each commit would slow down its
        flush.
        """
        if name := self.db.replaced_file():
            self._has_lost_file = True
            self.empty_log(LAST_WAIT_MS)
            message = f"{name} was moved, removed or replaced while it was in use"
            hint = "stop every node before a backup is put in place, then start them again"
            if name != self.path:
                hint = "start the node again, and exclude that file from deployments and clean-ups"
            raise StoreCorrupt(message, hint=hint)
        with self.db.in_use, translated(self.path):
            return operation(self.db.cursor())

    def run_group(self, operations: list[Operation[Any]]) -> list[Any]:
        """Run several operations in one transaction. If one raises an error, only that is undone.

        Returns a value or an error for each. Raises StoreError if nothing was stored.
        """

        def together(cursor: apsw.Cursor) -> list[Any]:
            return [self._nested(cursor, operation) for operation in operations]

        return self.run(together)

    def _nested(self, cursor: apsw.Cursor, operation: Operation[Any]) -> Any:
        cursor.execute("SAVEPOINT operation")
        try:
            with translated(self.path):
                answer = operation(cursor)
        except EverbellError as error:
            if isinstance(error, StoreError) and isinstance(error.__cause__, apsw.Error):
                raise  # the connection failed, so none of the group is stored
            cursor.execute("ROLLBACK TO operation")
            cursor.execute("RELEASE operation")
            return error
        cursor.execute("RELEASE operation")
        return answer

    def empty_log(self, wait_ms: int = LOG_WAIT_MS) -> bool:
        """Move the write-ahead log into the file and empty it; return whether that was possible.

        Until then, deleted and replaced data can be read in the log. This doesn't wait long for
        readers in other processes that need the log. On a nearly full disk, the log stays as it is,
        unless a file was replaced: emptying it is then the only way to save its content.
        """
        with self.db.in_use:
            if has_reserve_at_risk(self.db) and not self.db.replaced_file():
                return False
            self.db.set_busy_timeout(wait_ms)
            try:
                with self.db.write_lock(BusyHandler(self.path, wait_ms)), keeping_reserve(self.db):
                    is_blocked, _, _ = self.db.execute("PRAGMA wal_checkpoint(TRUNCATE)").get
            except apsw.Error:
                return False
            finally:
                self.db.set_busy_handler(self._on_busy)
        return not is_blocked

    def close(self) -> None:
        """Close the connection. First save the content of a log that no process can open again."""
        with contextlib.suppress(OSError):  # its directory has become unreadable
            if self._writes and self.db.replaced_file():
                self.empty_log(LAST_WAIT_MS)
        self.db.close()


class _Call(NamedTuple):
    operation: Operation[Any]
    loop: asyncio.AbstractEventLoop
    future: asyncio.Future[Any]
    plain: bool
    flush: bool


class Worker:
    """A thread that runs operations in the order of their calls."""

    def __init__(self, transaction: Transaction, name: str, *, group: bool) -> None:
        self._transaction = transaction
        self._group = GROUP_MAX if group else 1
        # Whether the write-ahead log may still contain deleted data.
        self.has_traces = False
        self._batches = 0
        # Looked up now: gevent may have replaced the class since this module was imported.
        self._calls: queue.SimpleQueue[_Call | None] = queue.SimpleQueue()
        self._closed = False
        self._thread = threading.Thread(target=self._serve, name=name, daemon=False)
        self._thread.start()

    async def call[T](
        self, operation: Operation[T], *, plain: bool = False, flush: bool = True
    ) -> T:
        """Run an operation in the thread, in a transaction unless ``plain``.

        Raises StoreUnavailable after ``close``; if ``plain``, also while another process blocks
        the file.
        """
        if self._closed:
            message = f"the database is closed: {self._transaction.path}"
            raise StoreUnavailable(message, hint="the node is stopping; start it again")
        if plain:
            # If another process blocks the file, the thread is stuck in a write, and this call
            # would wait behind it. Fail at once instead.
            self._transaction.waiting.check()
        loop = asyncio.get_running_loop()
        future: asyncio.Future[T] = loop.create_future()
        self._calls.put(_Call(operation, loop, future, plain, flush))
        return await future

    async def close(self) -> None:
        """Finish pending calls, then close the connection."""
        if not self._closed:
            self._closed = True
            self._calls.put(None)
        if self._thread.is_alive():
            try:
                await asyncio.get_running_loop().run_in_executor(None, self._thread.join)
            except RuntimeError:
                # The interpreter is shutting down and can't start threads, so wait here.
                self._thread.join()

    def _serve(self) -> None:
        is_open = True
        while is_open:
            batch, is_open = self._take()
            if batch:
                self._answer(batch)
        if self.has_traces:
            self._transaction.empty_log(LAST_WAIT_MS)
        self._transaction.close()

    def _next(self) -> _Call | None:
        """Wait for the next call. If there is none, remove deleted data from the log."""
        if self.has_traces:
            self._batches += 1
            try:
                if self._batches < BATCHES_MAX:
                    return self._calls.get(timeout=IDLE_S)
            except Empty:
                pass
            self._batches = 0
            self.has_traces = not self._transaction.empty_log()
        return self._calls.get()

    def _take(self) -> tuple[list[_Call], bool]:
        """Wait for a batch; return it, and False if ``close`` was called after its calls."""
        batch: list[_Call] = []
        call = self._next()
        while call is not None:
            batch.append(call)
            if len(batch) == self._group:
                return batch, True
            try:
                call = self._calls.get_nowait()
            except Empty:
                return batch, True
        return batch, False

    def _answer(self, batch: list[_Call]) -> None:
        answers: list[Any] | None = None
        if len(batch) > 1 and not any(call.plain for call in batch):
            try:
                answers = self._transaction.run_group([call.operation for call in batch])
            except StoreUnknownOutcome as error:
                answers = [error] * len(batch)
            except BaseException:  # noqa: BLE001
                # This undid the transaction: run each operation alone to find the one that failed.
                answers = None
        if answers is None:
            answers = [self._single(call) for call in batch]
        _deliver(batch, answers)

    def _single(self, call: _Call) -> Any:
        writes = self._transaction.run if call.flush else self._transaction.run_unflushed
        run = self._transaction.run_plain if call.plain else writes
        try:
            return run(call.operation)
        except BaseException as error:  # noqa: BLE001  (the caller raises it)
            return error


def _deliver(batch: list[_Call], answers: list[Any]) -> None:
    by_loop: dict[asyncio.AbstractEventLoop, list[tuple[asyncio.Future[Any], Any]]] = {}
    for call, answer in zip(batch, answers, strict=True):
        by_loop.setdefault(call.loop, []).append((call.future, answer))
    for loop, done in by_loop.items():
        try:
            loop.call_soon_threadsafe(_resolve, done)
        except RuntimeError:
            # The event loop of the caller has ended.
            continue


def _resolve(done: list[tuple[asyncio.Future[Any], Any]]) -> None:
    for future, answer in done:
        if future.done():
            continue
        if isinstance(answer, BaseException):
            future.set_exception(answer)
        else:
            future.set_result(answer)


class Inline:
    """Runs operations in the caller's thread, for deterministic simulations."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction
        self._closed = False
        self.has_traces = False

    async def call[T](self, operation: Operation[T], *, plain: bool = False) -> T:
        """Run an operation now. Raises StoreUnavailable after ``close``."""
        if self._closed:
            message = f"the database is closed: {self._transaction.path}"
            raise StoreUnavailable(message, hint="open it again")
        return self._transaction.run_plain(operation) if plain else self._transaction.run(operation)

    async def close(self) -> None:
        """Close the connection."""
        self._closed = True
        self._transaction.close()
