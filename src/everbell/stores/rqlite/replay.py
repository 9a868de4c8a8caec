"""Runs the operations of the SQLite store on rqlite, which has no interactive transactions.

An *operation* is a function that takes a cursor. It runs until it needs a result that isn't known
yet. Then it is stopped, the result is fetched, and the operation is *replayed*: it runs again from
its beginning with all known results. A read that follows a write gets its result from a transaction
that repeats the writes and is always rolled back.

At the end, one transaction (a *batch*) contains all writes and a *guard* for each read. A guard is
a statement that fails if the read would return something else by then. If a guard fails, nothing is
stored, and the operation starts again without any known results. A guard ignores the order of rows.

Each member of the cluster runs the batch on its own copy, with its own query plans. So a statement
with a LIMIT needs an ORDER BY without ties, unless it makes no difference which rows it finds.

``Client.query`` explains the read levels ``none``, ``weak`` and ``strong``.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Literal, cast

import apsw

from everbell.domain.errors import StoreConflict, StoreUnavailable, UserError
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.statements import Result, Statement, statement
from everbell.stores.sqlite.errors import translated
from everbell.stores.sqlite.queries.audit import TOTAL_CHANGES

TRIES = 100
"""How many times an operation is repeated because others changed what it had read."""
PAUSE_MAX_S = 0.02
"""The pause before each of these tries grows by a millisecond, up to this."""
GUARD = "INSERT INTO guard (ok) SELECT 0 WHERE "
"""Fails the transaction if the condition after it is true; see ``schema``."""
UNDO: Statement = [GUARD + "1"]
"""Always fails, so it rolls back the transaction that it ends."""
NEW_BATCH = "INSERT INTO batches (id) VALUES (?)"
SENT_BEFORE = "batches.id"
"""Part of the error if a batch was stored at an earlier attempt whose reply was lost."""
_COUNT_CHANGE = ["UPDATE changes SET number = number + 1"]


class _Pending(BaseException):
    """The operation needs the result of its last statement."""


class _Step:
    """One statement of an operation. Its ``guards`` fail if its result is no longer the same."""

    __slots__ = ("error", "guards", "is_write", "result", "sql", "statement")

    def __init__(self, sql: str, values: Iterable[Any]) -> None:
        self.sql = sql
        self.statement = statement(sql, values)
        self.is_write = not sql.lstrip().startswith(("SELECT", "WITH", "PRAGMA"))
        self.result: Result | None = None
        self.error = ""
        self.guards: list[Statement] = []


class Rows:
    """The rows of a statement, with the methods of ``apsw.Cursor``."""

    def __init__(self, rows: Iterable[tuple[Any, ...]]) -> None:
        self._rows = iter(rows)

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return self._rows

    def fetchone(self) -> tuple[Any, ...] | None:
        """Return the next row, or None."""
        return next(self._rows, None)

    def fetchall(self) -> list[tuple[Any, ...]]:
        """Return the remaining rows."""
        return list(self._rows)

    @property
    def get(self) -> Any:
        """The next row, or its value if it has only one; None = no row."""
        row = self.fetchone()
        return row[0] if row is not None and len(row) == 1 else row


class Recording:
    """The statements of one operation with their results; the operation uses it as its cursor."""

    def __init__(self) -> None:
        self.steps: list[_Step] = []
        self._position = 0

    @property
    def connection(self) -> Recording:
        """What operations use as their connection."""
        return self

    def cursor(self) -> Recording:
        """Return this recording as another cursor; each result has its own ``Rows`` anyway."""
        return self

    def rewind(self) -> None:
        """Start again, with the known results."""
        self._position = 0

    def has_writes(self) -> bool:
        """Return whether the operation has written so far."""
        return any(step.is_write for step in self.steps)

    def parts(self, last: _Step | None = None) -> list[tuple[Statement, _Step | None]]:
        """Return the statements of a transaction in order: the writes, the guards and ``last``.

        Each statement comes with its step. A guard comes with None.
        """
        parts: list[tuple[Statement, _Step | None]] = []
        for step in self.steps:
            if step.is_write or step is last:
                parts.append((step.statement, step))
            parts += [(guard, None) for guard in step.guards]
        return parts

    def fail(self, step: _Step | None, error: str) -> None:
        """Prepare the next replay after a statement has failed.

        If a guard failed (``step`` is None), forget all steps. If a write violated a constraint,
        forget the later steps; the replay raises ConstraintError at that write. Raises SQLError for
        other errors.
        """
        if step is None:
            self.steps.clear()
        elif step.is_write and "constraint failed" in error:
            step.error = error
            del self.steps[self.steps.index(step) + 1 :]
        else:
            raise apsw.SQLError(error)

    def execute(self, sql: str, values: Iterable[Any] = ()) -> Rows:
        """Return the rows of a statement. Raises apsw.ConstraintError."""
        if sql == TOTAL_CHANGES:
            return Rows([(self.total_changes(),)])
        if self._position == len(self.steps):
            self.steps.append(_Step(sql, values))
        step = self.steps[self._position]
        assert step.sql == sql, "the operation depends on more than its arguments and reads"
        self._position += 1
        if step.error:
            raise apsw.ConstraintError(step.error)
        if step.is_write and " RETURNING " not in sql:
            # The operation needs no result, so the write waits for the next transaction.
            return Rows(())
        result = self._result(step)
        if not step.guards:
            guard = _guard_of_write(step, result) if step.is_write else _guard_of_read(step, result)
            step.guards = [guard]
        return Rows(result.rows())

    def executemany(self, sql: str, value_rows: Iterable[Iterable[Any]]) -> Rows:
        """Run a statement for each of the values."""
        return Rows([row for values in value_rows for row in self.execute(sql, values)])

    def changes(self) -> int:
        """Return how many rows the last write changed."""
        *_, last_write = self._writes()
        return self._changes(last_write)

    def total_changes(self) -> int:
        """Return how many rows the operation has changed. rqlite's own total includes others'."""
        return sum(map(self._changes, self._writes()))

    def _writes(self) -> Iterator[_Step]:
        return (step for step in self.steps[: self._position] if step.is_write)

    def _changes(self, step: _Step) -> int:
        result = self._result(step)
        count = len(result.values or ()) or result.rows_affected
        if not step.guards:
            step.guards = [[f"{GUARD}changes() <> {count}"]]
        return count

    def _result(self, step: _Step) -> Result:
        if step.result is None:
            raise _Pending
        return step.result


def _guard_of_write(step: _Step, result: Result) -> Statement:
    """Return a guard that fails if a write with RETURNING has another count of rows, or new id."""
    # The other returned columns need no guard. By the rules in `everbell.stores.sql`, they only
    # have values that the operation was given, or has read before.
    rows = result.values or []
    condition = f"changes() <> {len(rows)}"
    if rows and step.sql.lstrip().startswith("INSERT") and result.columns[0] == "id":
        new_id = rows[0][0]
        condition += f" OR last_insert_rowid() <> {new_id}"
    return [GUARD + condition]


def _guard_of_read(step: _Step, result: Result) -> Statement:
    """Return a guard that fails if a query would return other rows."""
    # The guard runs the query again, turns all its rows into one text, and compares that text.
    # Each member of the cluster evaluates the guard, and its statistics may give the rows another
    # order. So both sides sort them: Python by code points, SQLite by UTF-8, which is the same.
    names = [f"c{position}" for position in range(len(result.columns))]
    text = " || ',' || ".join(f"quote({name})" for name in names)
    sql, *values = step.statement
    parameter_numbers = [int(position) for position in re.findall(r"\?(\d+)", sql)]
    row_texts = [",".join(map(_quoted, row)) for row in result.rows()]
    expected = ";".join(sorted(row_texts))
    # An ORDER BY inside group_concat needs SQLite 3.44. It keeps the order of a subquery too.
    sorted_rows = f"SELECT {text} AS row_text FROM current_rows ORDER BY row_text"
    condition = (
        f"(WITH current_rows ({', '.join(names)}) AS ({sql})"
        f" SELECT coalesce(group_concat(row_text, ';'), '') FROM ({sorted_rows})) <> ?"
    )
    if parameter_numbers:  # the query numbers its parameters, so the last `?` gets the next number
        condition += str(max(parameter_numbers) + 1)
    return statement(GUARD + condition, [*values, expected])


def _quoted(value: Any) -> str:
    """Return a value as SQLite's ``quote`` does, which ends texts at a NUL."""
    if value is None:
        return "NULL"
    if isinstance(value, str):
        before_nul, _, _ = value.partition("\0")
        return "'" + before_nul.replace("'", "''") + "'"
    if isinstance(value, bytes):
        return f"X'{value.hex().upper()}'"
    return str(int(value))


class Replay:
    """Runs operations like ``stores.sqlite.worker.Worker``, but on a cluster.

    ``counts``: whether changes increase the number that ``change_counter`` returns.
    """

    def __init__(
        self,
        client: Client,
        *,
        level: Literal["none", "weak", "strong"] = "weak",
        counts: bool = False,
    ) -> None:
        self._client = client
        self._level = level
        self._counts = counts
        # Operations set this so that a `Worker` empties its write-ahead log. Here it has no
        # effect, because the files belong to rqlite.
        self.has_traces = False

    async def call[T](
        self,
        operation: Callable[[apsw.Cursor], T],
        *,
        plain: bool = False,  # noqa: ARG002 - reads open no transaction here anyway
    ) -> T:
        """Run an operation; its writes are stored completely and once, or not at all."""
        try:
            return await self._run(operation, self._level)
        except UserError, StoreConflict:
            if self._level == "strong":
                raise
        # A weak read may have missed a change, so that something seemed not to exist.
        return await self._run(operation, "strong")

    async def close(self) -> None:
        """Close the connections."""
        await self._client.close()

    async def _run[T](self, operation: Callable[[apsw.Cursor], T], level: str) -> T:
        recording = Recording()
        with translated(self._client.where):
            for tried in range(TRIES):
                await self._client.clock.sleep(min(tried / 1000, PAUSE_MAX_S))
                answer = await self._replay(operation, recording, level)
                if self._counts and level != "strong" and not recording.has_writes():
                    # With `_counts`, this is the store's writer, so the operation was meant to
                    # change something. An outdated read may have made that seem unnecessary, and
                    # without a write, no guard is sent that would notice.
                    return await self._run(operation, "strong")
                if await self._commit(recording):
                    return answer
        message = f"others kept changing what this operation needs ({self._client.where})"
        raise StoreUnavailable(message, hint="try again")

    async def _replay[T](
        self, operation: Callable[[apsw.Cursor], T], recording: Recording, level: str
    ) -> T:
        while True:
            recording.rewind()
            try:
                return operation(cast("apsw.Cursor", recording))
            except _Pending:
                await self._fetch(recording, level)

    async def _fetch(self, recording: Recording, level: str) -> None:
        """Fetch the result of the last step, and those of all writes."""
        *_, last = recording.steps
        if not recording.has_writes():
            [last.result] = await self._client.query([last.statement], level=level)
            if last.result.error:
                raise apsw.SQLError(last.result.error)
            return
        parts = recording.parts(last)
        statements = [*(part for part, _ in parts), UNDO]
        results = await self._client.transact(statements, stores=False)
        for (_, step), result in zip(parts, results, strict=False):
            if result.error:
                recording.fail(step, result.error)
                return
            if step is None:  # a guard
                continue
            if " RETURNING " in step.sql and not result.columns:
                raise apsw.SQLError(f"rqlite returns no rows for this statement: {step.sql}")
            step.result = result

    async def _commit(self, recording: Recording) -> bool:
        """Store all writes, if the reads are still true; return whether that worked."""
        if not recording.has_writes():
            return True
        parts = recording.parts()
        batch = [[NEW_BATCH, self._client.new_id()], *(part for part, _ in parts)]
        if self._counts:
            batch.append(_COUNT_CHANGE)
        results = await self._client.execute(batch)
        error = results[-1].error
        if not error or SENT_BEFORE in error:
            return True
        # The results end with the statement that failed. The first is that of NEW_BATCH, so the
        # second belongs to `parts[0]`.
        if len(results) == 1:
            raise apsw.SQLError(error)
        _, failed_step = parts[len(results) - 2]
        recording.fail(failed_step, error)
        return False
