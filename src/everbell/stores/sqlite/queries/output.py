"""Stores and reads the output of runs.

Output is stored in chunks, one in each row. The column ``start`` is the offset of a chunk's first
byte in the output of its attempt.
"""

from collections.abc import Sequence

import apsw
from msgspec.structs import astuple

from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.stores.rows import has_key, window
from everbell.stores.sqlite.connection import insert_rows
from everbell.stores.sqlite.queries.shared import execute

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
    of_attempt = t"FROM output WHERE {has_key(key)} AND attempt = {attempt}"
    if offset < 0:  # counted from the end
        last_end = t"SELECT start + length(data) {of_attempt} ORDER BY start DESC LIMIT 1"
        offset = max((execute(sql, last_end).get or 0) + offset, 0)
    # The offset may be within a chunk, so reading begins at the start of that chunk.
    query = t"""
        SELECT start, stream, at_us, data {of_attempt}
        AND start >= coalesce((SELECT max(start) {of_attempt} AND start <= {offset}), {offset})
        ORDER BY start
    """
    chunk_rows = execute(sql, query)
    chunks = (
        OutputChunk(
            key=key, attempt=attempt, offset=start, stream=stream, at_us=at_us, data=bytes(data)
        )
        for start, stream, at_us, data in chunk_rows
    )
    return window(chunks, offset, limit_bytes)
