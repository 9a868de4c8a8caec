"""Stores and reads the output of runs.

Output is stored in chunks, one in each row. The column ``start`` is the offset of a chunk's first
byte in the output of its attempt.

Deleting a job deletes its output, so no chunk may be stored during or after that. Normally, a lock
on the job's row ensures this. If that row is locked already, the job may be being deleted, or its
lock may have another reason, for which output must not wait. So a deletion also takes an advisory
lock. If that one is free, the chunks are stored without the row's lock.
"""

from collections.abc import Sequence
from string.templatelib import Template

from msgspec.structs import astuple

from everbell.domain.run import RunKey
from everbell.ports.output import OutputChunk
from everbell.stores import rows
from everbell.stores.postgres.queries import arrays, lookups
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql

_DELETION_LOCK = "1163281972, (job % 2147483648)::int"
"""The key of that advisory lock: an arbitrary number, and the id ``job``. Both must fit 32 bits."""
_FIRST_CHUNK_MAX = 1024 * 1024
"""More than the size of any chunk; executors write at most 64 KiB at once."""


async def append_output(session: Session, chunks: Sequence[OutputChunk]) -> None:
    """See OutputStore.append_output."""
    insert_unless_locked = t"""
        WITH inserted AS (
            {_insert(chunks)} FOR KEY SHARE OF j SKIP LOCKED ON CONFLICT DO NOTHING RETURNING 1
        )
        SELECT count(*) FROM inserted
    """
    [inserted] = await session.fetch_one(insert_unless_locked)
    if inserted < len(chunks):  # some were stored before, or their job is gone or locked
        await session.write(lambda sql: _append_to_locked_jobs(sql, chunks))


async def _append_to_locked_jobs(sql: PostgresSql, chunks: Sequence[OutputChunk]) -> None:
    """Store the chunks of jobs that aren't being deleted. A deletion waits for the commit."""
    job_ids = sorted({chunk.key.job_id for chunk in chunks})
    not_being_deleted = t"""
        SELECT job FROM unnest({job_ids}::bigint[]) AS job
        WHERE pg_try_advisory_xact_lock_shared({_DELETION_LOCK:sql})
    """
    staying_ids = {row["job"] for row in await sql.rows(not_being_deleted)}
    staying = [chunk for chunk in chunks if chunk.key.job_id in staying_ids]
    # A second statement, so that it sees a deletion that ended while the locks were taken.
    await sql.change(t"{_insert(staying)} ON CONFLICT DO NOTHING")


async def stop_appending(sql: PostgresSql, job_id: int) -> None:
    """Let no more output be stored for a job that this transaction deletes."""
    job = t"(SELECT {job_id}::bigint AS job) given"
    await sql.lock(t"SELECT pg_advisory_xact_lock({_DELETION_LOCK:sql}) FROM {job}")


def _insert(chunks: Sequence[OutputChunk]) -> Template:
    values = (
        (*astuple(chunk.key), chunk.attempt, chunk.offset, chunk.stream, chunk.at_us, chunk.data)
        for chunk in chunks
    )
    # `a` is a given chunk. GIVEN_JOB joins its job as `j`, which drops the chunks of deleted jobs.
    return t"""
        INSERT INTO output (slot_us, job_id, trigger_id, attempt, start, stream, at_us, data)
        SELECT a.*
        FROM {arrays.unnest("bigint bigint text bigint bigint text bigint bytea", values)}
            AS a (slot, job, trigger, attempt, start, stream, at_us, data)
        {lookups.GIVEN_JOB:sql}
    """


async def read_output(
    sql: PostgresSql, key: RunKey, attempt: int, offset: int, limit_bytes: int
) -> list[OutputChunk]:
    """See OutputStore.read_output."""
    of_attempt = t"FROM output WHERE {rows.has_key(key)} AND attempt = {attempt}"
    if offset < 0:  # counted from the end
        last_end = t"SELECT start + octet_length(data) {of_attempt} ORDER BY start DESC LIMIT 1"
        offset = max((await sql.value(last_end) or 0) + offset, 0)
    query = t"""
        SELECT start, stream, at_us, data FROM (
            SELECT start, stream, at_us, data,
                sum(octet_length(data)) OVER (ORDER BY start) - octet_length(data) AS earlier_bytes
            {of_attempt}
            -- From the chunk that contains the offset.
            AND start >= coalesce((SELECT max(start) {of_attempt} AND start <= {offset}), {offset})
        ) AS chunks
        -- The first chunk may begin before the offset. `rows.window` cuts the result to size.
        WHERE earlier_bytes <= {limit_bytes} + {_FIRST_CHUNK_MAX:sql}
        ORDER BY start
    """
    chunk_rows = await sql.rows(query)
    chunks = (
        OutputChunk(key=key, attempt=attempt, offset=start, stream=stream, at_us=at_us, data=data)
        for start, stream, at_us, data in chunk_rows
    )
    return rows.window(chunks, offset, limit_bytes)
