"""Prepares a database that PostgreSQL's own tools have restored."""

from everbell.stores import locks, restoring
from everbell.stores.postgres.transaction import PostgresSql

_COMMAND = r"\bpg_(dump|dumpall|basebackup)\b"


async def location(sql: PostgresSql) -> str:
    """Return a text that is the same for all addresses of this database, and for no other.

    A point-in-time recovery keeps the server's identifier, but not the time of its start.
    """
    started = "extract(epoch FROM pg_postmaster_start_time())"
    return str(await sql.value(f"SELECT {started}::text || ' ' || current_database()"))


async def restarts(sql: PostgresSql, now_us: int) -> restoring.Restarts:
    """Return the jobs that a node would start."""
    late = await sql.rows(restoring.late_jobs(now_us))
    active = await sql.rows(restoring.ACTIVE_JOBS)
    # The dump of an early release has no copies.
    has_copies = await sql.value("SELECT to_regclass('everbell.jobs_copies') IS NOT NULL")
    copies = await sql.rows(restoring.COPIES) if has_copies else []
    return restoring.restarts(active, late, _COMMAND, copies=copies)


async def recover(sql: PostgresSql) -> None:
    """Continue tokens and ids after any that were used since the backup, and end its nodes."""
    await locks.lock_definitions(sql)
    await sql.value(t"SELECT setval('fence', nextval('fence') + {restoring.UNKNOWN_TOKENS})")
    for table in restoring.ID_TABLES:
        if table == "audit":  # the only one with a sequence instead of a row in `counters`
            query = (
                t"SELECT setval('audit_id_seq', nextval('audit_id_seq') + {restoring.UNKNOWN_IDS})"
            )
            await sql.value(query)
        else:
            await sql.new_ids(table, restoring.UNKNOWN_IDS)
    for statement in restoring.RECOVER:
        await sql.change(statement)
    sql.changed = True
