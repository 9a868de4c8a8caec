"""Deletes the history of a deleted job. The table ``job_cleanups`` lists the job until then."""

from everbell.stores.postgres.transaction import PostgresSql


async def delete_history(sql: PostgresSql, job_id: int) -> None:
    """See DefinitionStore.delete_history."""
    # This row comes first: its lock makes a second caller wait until the history is gone.
    if await sql.change(t"DELETE FROM job_cleanups WHERE job_id = {job_id}"):
        tables = ("ended_runs", "output", "attempts")
        deletes = [t"DELETE FROM {table:sql} WHERE job_id = {job_id}" for table in tables]
        await sql.execute_together(deletes)


async def delete_next_history(sql: PostgresSql) -> bool:
    """Delete a history that no other process is deleting; return whether there was one."""
    job_id = await sql.value("SELECT job_id FROM job_cleanups LIMIT 1 FOR UPDATE SKIP LOCKED")
    if job_id is None:
        return False
    await delete_history(sql, job_id)
    return True
