"""Prepares a database that PostgreSQL's own tools have restored."""

from __future__ import annotations

from everbell.stores import restoring
from everbell.stores.postgres import locks
from everbell.stores.postgres.session import Sql

UNKNOWN_JOBS = 1_000_000
"""How many ids are left out, because jobs may have had them since the backup."""
_COMMAND = r"\bpg_(dump|dumpall|basebackup)\b"


async def restarts(sql: Sql, now_us: int) -> restoring.Restarts:
    """Return the jobs that a node would start."""
    late = await sql.rows(restoring.LATE_JOBS.format(now_us))
    return restoring.restarts(await sql.rows(restoring.ACTIVE_JOBS), late, _COMMAND)


async def settle(sql: Sql) -> None:
    """Continue tokens and ids after any that were used since the backup, and end its nodes."""
    await locks.lock_definitions(sql)
    await sql.value("SELECT setval('fence', nextval('fence') + $1)", restoring.UNKNOWN_TOKENS)
    await locks.new_ids(sql, "jobs", UNKNOWN_JOBS)
    for statement in restoring.SETTLE:
        await sql.change(statement)
    sql.changed = True
