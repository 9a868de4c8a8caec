"""Deletes the history of a deleted job in small batches.

Runs are stored in the order of time, so a frequent job has rows on nearly every page of the file.
One transaction for all of them would block every other write for seconds. The table
``job_cleanups`` lists a deleted job until its last row is gone. No other job ever gets its id.
"""

from string.templatelib import Template

import apsw

from everbell.stores import rows
from everbell.stores.expiry import RUN_TABLES
from everbell.stores.sqlite.queries.shared import execute
from everbell.stores.statements import joined

BATCH_ROWS = 250
"""The rows that a batch deletes from each table. With a page for each, that takes about 30 ms."""
BATCH_BYTES = 4_000_000
"""The output, and the input, at which a batch ends early: SQLite overwrites each deleted byte."""
_NEWEST_RUN = "slot_us DESC, trigger_id DESC"
"""The newest rows go first, because lists show those."""


def begin(sql: apsw.Cursor, job_id: int) -> bool:
    """Delete a job's unfinished runs and a first batch; return whether a clean-up must follow."""
    for index, states in (
        ("runs_active", f"state IN {rows.ACTIVE_STATES}"),
        ("runs_waiting", "state = 'queued'"),
    ):
        delete = t"DELETE FROM runs INDEXED BY {index:sql} WHERE job_id = {job_id} AND {states:sql}"
        execute(sql, delete)
    _delete_history(sql, job_id)
    execute(sql, t"INSERT INTO job_cleanups (job_id) SELECT {job_id} WHERE {_has_history(job_id)}")
    return sql.connection.changes() > 0


def delete_batch(sql: apsw.Cursor, job_id: int) -> bool:
    """Delete the next batch of a job's history; return False if its clean-up had already ended."""
    # The read comes first: for a read after them, rqlite would run the deletions twice.
    if not execute(sql, t"SELECT 1 FROM job_cleanups WHERE job_id = {job_id}").get:
        return False
    _delete_history(sql, job_id)
    is_done = t"NOT ({_has_history(job_id)})"
    execute(sql, t"DELETE FROM job_cleanups WHERE job_id = {job_id} AND {is_done}")
    return True


def _delete_history(sql: apsw.Cursor, job_id: int) -> None:
    """Delete a batch of a job's rows from each table."""
    # Each order is that of the table's index of jobs. It has no ties, as rqlite requires.
    for table, key, order, size in (
        ("output", "rowid", "rowid DESC", "length(data)"),
        ("attempts", f"{rows.KEY}, attempt", f"{_NEWEST_RUN}, attempt DESC", "0"),
        ("runs", rows.KEY, _NEWEST_RUN, "coalesce(octet_length(input), 0)"),
    ):
        delete = t"""
            DELETE FROM {table:sql} WHERE ({key:sql}) IN (
                SELECT {key:sql} FROM (
                    SELECT {key:sql}, sum(size) OVER (ORDER BY {order:sql}) - size AS bytes_before
                    FROM (
                        SELECT {key:sql}, {size:sql} AS size
                        FROM {table:sql} INDEXED BY {table:sql}_of_job
                        WHERE job_id = {job_id} ORDER BY {order:sql} LIMIT {BATCH_ROWS:sql}
                    )
                )
                WHERE bytes_before < {BATCH_BYTES:sql}
            )
        """
        execute(sql, delete)


def _has_history(job_id: int) -> Template:
    tests = (t"EXISTS (SELECT 1 FROM {table:sql} WHERE job_id = {job_id})" for table in RUN_TABLES)
    return joined(" OR ", tests)


def first_job_id(sql: apsw.Cursor) -> int | None:
    """Return the lowest id of a deleted job whose history remains, or None."""
    job_id: int | None = sql.execute("SELECT min(job_id) FROM job_cleanups").get
    return job_id
