"""Deletes the history of a deleted job in small batches.

Runs are stored in the order of time, so a frequent job has rows on nearly every page of the file.
One transaction for all of them would block every other write for seconds. The table
``job_cleanups`` lists a deleted job until its last row is gone. No other job ever gets its id.
"""

import apsw

from everbell.stores import rows
from everbell.stores.expiry import RUN_TABLES

BATCH_ROWS = 250
"""The rows that a batch deletes from each table. With a page for each, that takes about 30 ms."""
BATCH_BYTES = 4_000_000
"""The output, and the input, at which a batch ends early: SQLite overwrites each deleted byte."""


def _delete_batch_of(table: str, *, key: str, order: str, size: str) -> str:
    """Return the statement that deletes a batch of the job ``?1`` from one table.

    ``order`` is that of the table's index of jobs. It has no ties, as rqlite requires.
    """
    return f"""
        DELETE FROM {table} WHERE ({key}) IN (
            SELECT {key} FROM (
                SELECT {key}, sum(size) OVER (ORDER BY {order}) - size AS bytes_before
                FROM (
                    SELECT {key}, {size} AS size FROM {table} INDEXED BY {table}_of_job
                    WHERE job_id = ?1 ORDER BY {order} LIMIT {BATCH_ROWS}
                )
            )
            WHERE bytes_before < {BATCH_BYTES}
        )
    """


# The newest rows go first, because lists show those.
_NEWEST_RUN = "slot_us DESC, trigger_id DESC"
_DELETE_BATCH = (
    _delete_batch_of("output", key="rowid", order="rowid DESC", size="length(data)"),
    _delete_batch_of(
        "attempts", key=f"{rows.KEY}, attempt", order=f"{_NEWEST_RUN}, attempt DESC", size="0"
    ),
    _delete_batch_of(
        "runs", key=rows.KEY, order=_NEWEST_RUN, size="coalesce(octet_length(input), 0)"
    ),
)
_DELETE_UNFINISHED_RUNS = (
    f"DELETE FROM runs INDEXED BY runs_active WHERE job_id = ?1 AND state IN {rows.ACTIVE_STATES}",
    "DELETE FROM runs INDEXED BY runs_waiting WHERE job_id = ?1 AND state = 'queued'",
)
_HAS_HISTORY = " OR ".join(
    f"EXISTS (SELECT 1 FROM {table} WHERE job_id = ?1)" for table in RUN_TABLES
)


def begin(sql: apsw.Cursor, job_id: int) -> bool:
    """Delete a job's unfinished runs and a first batch; return whether a clean-up must follow."""
    for delete in (*_DELETE_UNFINISHED_RUNS, *_DELETE_BATCH):
        sql.execute(delete, (job_id,))
    sql.execute(f"INSERT INTO job_cleanups (job_id) SELECT ?1 WHERE {_HAS_HISTORY}", (job_id,))
    return sql.connection.changes() > 0


def delete_batch(sql: apsw.Cursor, job_id: int) -> bool:
    """Delete the next batch of a job's history; return False if its clean-up had already ended."""
    # The read comes first: for a read after them, rqlite would run the deletions twice.
    if not sql.execute("SELECT 1 FROM job_cleanups WHERE job_id = ?", (job_id,)).get:
        return False
    for delete in _DELETE_BATCH:
        sql.execute(delete, (job_id,))
    sql.execute(f"DELETE FROM job_cleanups WHERE job_id = ?1 AND NOT ({_HAS_HISTORY})", (job_id,))
    return True


def first_job_id(sql: apsw.Cursor) -> int | None:
    """Return the lowest id of a deleted job whose history remains, or None."""
    job_id: int | None = sql.execute("SELECT min(job_id) FROM job_cleanups").get
    return job_id
