"""Stores and reads the output of runs, and reads their input.

Output is stored in chunks, one in each row. The column ``start`` is the offset of a chunk's first
byte in the output of its attempt.
"""

from __future__ import annotations

from collections.abc import Sequence

from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.stores import rows
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import Session, Sql
from everbell.stores.rows import window

_KEY = f"({rows.KEY}) = ($1, $2, $3)"
_APPEND = (
    "WITH given AS (INSERT INTO output (slot_us, job_id, trigger_id, attempt, start, stream, at_us,"
    " data) SELECT a.* FROM unnest($1::bigint[], $2::bigint[], $3::text[], $4::bigint[],"
    " $5::bigint[], $6::text[], $7::bigint[], $8::bytea[])"
    " AS a (slot, job, trigger, attempt, start, stream, at_us, data)"
    " JOIN jobs j ON j.id = a.job {} ON CONFLICT DO NOTHING RETURNING 1)"
    " SELECT count(*) FROM given"
)
# Locks the row of each job, so a deletion of the job waits, and then deletes this output too.
# Chunks are left out if another transaction has locked their job, as a deletion does.
_APPEND_SHARED = _APPEND.format("FOR KEY SHARE OF j SKIP LOCKED")
# Takes no lock, so it also stores the chunks of jobs that are locked.
_APPEND_ANYWAY = _APPEND.format("")
_END = (
    f"SELECT start + octet_length(data) FROM output WHERE {_KEY} AND attempt = $4"
    " ORDER BY start DESC LIMIT 1"
)
DELETED_S = 0.2
"""How long to wait for the deletion of a locked job to finish.

If the job's row is still locked after this time, the job isn't being deleted, so its output is
stored.
"""
# Reads from the chunk that contains the offset ($5). `ahead` is the size of the selected chunks in
# front of a row. It includes the bytes of the first chunk that are in front of the offset, which
# don't count for the limit ($6). The extra 1048576 bytes (1 MiB) make up for them, as executors
# write chunks of at most 64 KiB. `window` then removes the chunks beyond the limit.
_READ = (
    "SELECT start, stream, at_us, data FROM (SELECT start, stream, at_us, data,"
    " sum(octet_length(data)) OVER (ORDER BY start) - octet_length(data) AS ahead FROM output"
    f" WHERE {_KEY} AND attempt = $4 AND start >= coalesce((SELECT max(start) FROM output"
    f" WHERE {_KEY} AND attempt = $4 AND start <= $5), $5)) o"
    " WHERE ahead <= $6 + 1048576 ORDER BY start"
)


async def append_output(session: Session, chunks: Sequence[OutputChunk]) -> None:
    """See OutputStore.append_output."""
    values = (
        (
            *_key_columns(chunk.key),
            chunk.attempt,
            chunk.offset,
            chunk.stream,
            chunk.at_us,
            chunk.data,
        )
        for chunk in chunks
    )
    columns = arrays.columns(values, 8)
    if (await session.fetch_one(_APPEND_SHARED, *columns))[0] < len(chunks):
        # Some chunks were stored before, or their job is gone or locked. If a locked job is being
        # deleted, it is gone after the pause, and the second insert leaves out its chunks.
        await session.fetch_one("SELECT pg_sleep($1)", DELETED_S)
        await session.fetch_one(_APPEND_ANYWAY, *columns)


async def read_input(sql: Sql, key: RunKey) -> str:
    """See OutputStore.read_input."""
    return await sql.value(f"SELECT input FROM ledger WHERE {_KEY}", *_key_columns(key)) or ""


def _key_columns(key: RunKey) -> tuple[int, int, str]:
    return (key.slot_us, key.job_id, key.trigger_id)


async def read_output(
    sql: Sql, key: RunKey, attempt: int, offset: int, limit_bytes: int
) -> list[OutputChunk]:
    """See OutputStore.read_output."""
    if offset < 0:
        end = await sql.value(_END, *_key_columns(key), attempt)
        offset = max((end or 0) + offset, 0)
    chunk_rows = await sql.rows(_READ, *_key_columns(key), attempt, offset, limit_bytes)
    chunks = (
        OutputChunk(key=key, attempt=attempt, offset=start, stream=stream, at_us=at_us, data=data)
        for start, stream, at_us, data in chunk_rows
    )
    return window(chunks, offset, limit_bytes)
