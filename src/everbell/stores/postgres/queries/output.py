"""Stores and reads the output of runs.

Output is stored in chunks, one in each row. The column ``start`` is the offset of a chunk's first
byte in the output of its attempt.

Deleting a job deletes its output, so no chunk may be stored during or after that. Normally, a lock
on the job's row ensures this. If that row is locked already, the job may be being deleted, or its
lock may have another reason, for which output must not wait. So a deletion also takes an advisory
lock. If that one is free, the chunks are stored without the row's lock.
"""

from collections.abc import Sequence
from typing import Any

from msgspec.structs import astuple

from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.stores import rows
from everbell.stores.postgres.queries import arrays, lookups
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql

_DELETION_LOCK = "1163281972, ({job} % 2147483648)::int"
"""The key of that advisory lock: an arbitrary number, and the job's id. Both must fit 32 bits."""
# `a` is a given chunk. GIVEN_JOB joins its job as `j`, which drops the chunks of deleted jobs.
_INSERT = f"""
    INSERT INTO output (slot_us, job_id, trigger_id, attempt, start, stream, at_us, data)
    SELECT a.* FROM unnest(
        $1::bigint[], $2::bigint[], $3::text[], $4::bigint[],
        $5::bigint[], $6::text[], $7::bigint[], $8::bytea[]
    ) AS a (slot, job, trigger, attempt, start, stream, at_us, data)
    {lookups.GIVEN_JOB}
"""
_INSERT_UNLESS_LOCKED = f"""
    WITH inserted AS (
        {_INSERT} FOR KEY SHARE OF j SKIP LOCKED ON CONFLICT DO NOTHING RETURNING 1
    )
    SELECT count(*) FROM inserted
"""
_NOT_BEING_DELETED = f"""
    SELECT job FROM unnest($1::bigint[]) AS job
    WHERE pg_try_advisory_xact_lock_shared({_DELETION_LOCK.format(job="job")})
"""

_OF_ATTEMPT = f"{rows.HAS_KEY} AND attempt = $4"
_END = f"""
    SELECT start + octet_length(data) FROM output WHERE {_OF_ATTEMPT} ORDER BY start DESC LIMIT 1
"""
_FIRST_CHUNK_MAX = 1024 * 1024
"""More than the size of any chunk; executors write at most 64 KiB at once."""
# $5 is the offset, and $6 the limit in bytes. The first chunk may begin before the offset, so the
# query allows _FIRST_CHUNK_MAX extra bytes. `rows.window` then cuts the result to size.
_READ = f"""
    SELECT start, stream, at_us, data FROM (
        SELECT start, stream, at_us, data,
            sum(octet_length(data)) OVER (ORDER BY start) - octet_length(data) AS earlier_bytes
        FROM output WHERE {_OF_ATTEMPT}
        -- From the chunk that contains the offset.
        AND start >= coalesce(
            (SELECT max(start) FROM output WHERE {_OF_ATTEMPT} AND start <= $5), $5
        )
    ) AS chunks
    -- The part of the first chunk that is in front of the offset doesn't count for the limit.
    WHERE earlier_bytes <= $6 + {_FIRST_CHUNK_MAX}
    ORDER BY start
"""


async def append_output(session: Session, chunks: Sequence[OutputChunk]) -> None:
    """See OutputStore.append_output."""
    [inserted] = await session.fetch_one(_INSERT_UNLESS_LOCKED, *_columns(chunks))
    if inserted < len(chunks):  # some were stored before, or their job is gone or locked
        await session.write(lambda sql: _append_to_locked_jobs(sql, chunks))


async def _append_to_locked_jobs(sql: PostgresSql, chunks: Sequence[OutputChunk]) -> None:
    """Store the chunks of jobs that aren't being deleted. A deletion waits for the commit."""
    job_ids = sorted({chunk.key.job_id for chunk in chunks})
    staying_ids = {row["job"] for row in await sql.rows(_NOT_BEING_DELETED, job_ids)}
    staying = [chunk for chunk in chunks if chunk.key.job_id in staying_ids]
    # A second statement, so that it sees a deletion that ended while the locks were taken.
    await sql.change(f"{_INSERT} ON CONFLICT DO NOTHING", *_columns(staying))


async def stop_appending(sql: PostgresSql, job_id: int) -> None:
    """Let no more output be stored for a job that this transaction deletes."""
    key = _DELETION_LOCK.format(job="$1::bigint")
    await sql.lock(f"SELECT pg_advisory_xact_lock({key})", job_id)


def _columns(chunks: Sequence[OutputChunk]) -> list[Sequence[Any]]:
    values = (
        (*astuple(chunk.key), chunk.attempt, chunk.offset, chunk.stream, chunk.at_us, chunk.data)
        for chunk in chunks
    )
    return arrays.columns(values, 8)


async def read_output(
    sql: PostgresSql, key: RunKey, attempt: int, offset: int, limit_bytes: int
) -> list[OutputChunk]:
    """See OutputStore.read_output."""
    if offset < 0:  # counted from the end
        end = await sql.value(_END, *astuple(key), attempt)
        offset = max((end or 0) + offset, 0)
    chunk_rows = await sql.rows(_READ, *astuple(key), attempt, offset, limit_bytes)
    chunks = (
        OutputChunk(key=key, attempt=attempt, offset=start, stream=stream, at_us=at_us, data=data)
        for start, stream, at_us, data in chunk_rows
    )
    return rows.window(chunks, offset, limit_bytes)
