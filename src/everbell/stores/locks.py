"""The locks that changes take on PostgreSQL, and their order. The other databases need none.

Operations on running jobs are one function call each (``functions.sql``). They never wait for a
job or run (``finish`` waits at most 20 ms), and skip those that another session has locked. So only
changes of definitions can wait for each other. They lock in a fixed order: definitions, jobs by id,
runs by key, then the change counter, which is updated by the commit itself.
"""

from collections.abc import Collection

from everbell.stores.sql import Sql

_CLAIMS = 1163281971
"""The key of the advisory lock that each claim shares (``may_claim`` in ``functions.sql``)."""


async def lock_definitions(sql: Sql) -> None:
    """Wait for all other changes of definitions."""
    await sql.lock("SELECT 1 FROM counters WHERE name = 'definitions' FOR UPDATE")


async def lock_jobs(sql: Sql, job_ids: Collection[int]) -> None:
    """Keep nodes from deciding slots of these jobs, and from claiming their runs."""
    if job_ids:
        await sql.lock(
            t"SELECT 1 FROM jobs WHERE id = ANY ({sorted(job_ids)}) ORDER BY id FOR NO KEY UPDATE"
        )


async def stop_claims(sql: Sql) -> None:
    """Wait for claims in progress, and block new claims until the end of the transaction."""
    await sql.lock(f"SELECT pg_advisory_xact_lock({_CLAIMS})")
