"""Stores and reads the output of runs.

Output is stored in chunks, one in each row. The column ``start`` is the offset of a chunk's first
byte in the output of its attempt.
"""

from collections.abc import Sequence

import apsw
from msgspec.structs import astuple

from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.stores.rows import window
from everbell.stores.sqlite.connection import insert_rows
from everbell.stores.sqlite.queries.ledger import HAS_KEY

# `column2` is SQLite's name for the second of the values: the job, which may have been deleted.
_APPEND = """
    INSERT INTO output (slot_us, job_id, trigger_id, attempt, start, stream, at_us, data)
    SELECT * FROM (VALUES {})
    WHERE EXISTS (SELECT 1 FROM jobs WHERE id = column2)
    ON CONFLICT DO NOTHING
"""


def append_output(sql: apsw.Cursor, chunks: Sequence[OutputChunk]) -> None:
    """See OutputStore.append_output."""
    values = [
        (*astuple(chunk.key), chunk.attempt, chunk.offset, chunk.stream, chunk.at_us, chunk.data)
        for chunk in chunks
    ]
    insert_rows(sql, _APPEND, "(?, ?, ?, ?, ?, ?, ?, ?)", values)


def read_output(
    sql: apsw.Cursor, key: RunKey, attempt: int, offset: int, limit_bytes: int
) -> list[OutputChunk]:
    """See OutputStore.read_output."""
    attempt_key = (key.slot_us, key.job_id, key.trigger_id, attempt)
    if offset < 0:  # counted from the end
        end = sql.execute(
            f"SELECT start + length(data) FROM output WHERE {HAS_KEY} AND attempt = ?"
            " ORDER BY start DESC LIMIT 1",
            attempt_key,
        ).get
        offset = max((end or 0) + offset, 0)
    # The offset may be within a chunk, so reading begins at the start of that chunk.
    first = sql.execute(
        f"SELECT max(start) FROM output WHERE {HAS_KEY} AND attempt = ? AND start <= ?",
        (*attempt_key, offset),
    ).get
    chunk_rows = sql.execute(
        f"SELECT start, stream, at_us, data FROM output WHERE {HAS_KEY} AND attempt = ?"
        " AND start >= ? ORDER BY start",
        (*attempt_key, offset if first is None else first),
    )
    chunks = (
        OutputChunk(
            key=key, attempt=attempt, offset=start, stream=stream, at_us=at_us, data=bytes(data)
        )
        for start, stream, at_us, data in chunk_rows
    )
    return window(chunks, offset, limit_bytes)
