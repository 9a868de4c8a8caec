"""The old slots whose runs outlast the history, on all databases; see ``usecases.work.keeping``."""

from collections.abc import Collection
from string.templatelib import Template

from everbell.domain import meta_keys
from everbell.domain.work.slots import KeptSlot
from everbell.stores.locks import lock_definitions
from everbell.stores.meta import read_meta
from everbell.stores.sql import Sql
from everbell.stores.statements import limited_to

_COLUMNS = "job_id, slot_us, is_undone"


async def list_kept_slots(sql: Sql, job_ids: Collection[int] | None) -> list[KeptSlot]:
    """See WorkStore."""
    query = t"SELECT {_COLUMNS:sql} FROM kept_slots WHERE {limited_to('job_id', job_ids)}"
    return [KeptSlot(row[0], row[1], is_undone=bool(row[2])) for row in await sql.rows(query)]


async def change_kept_slots(
    sql: Sql, new: Collection[KeptSlot], unwanted: Collection[KeptSlot], deleted_until_us: int
) -> None:
    """See WorkStore."""
    await lock_definitions(sql)  # so that no job is deleted between the check and the insert
    if int(await read_meta(sql, meta_keys.HISTORY_DELETED_UNTIL) or 0) != deleted_until_us:
        return

    def given(slots: Collection[KeptSlot]) -> Template:
        values = ((slot.job_id, slot.slot_us, int(slot.is_undone)) for slot in slots)
        table = sql.dialect.given("job slot undone", values)
        return t"SELECT g.job, g.slot, g.undone = 1 FROM {table}"

    delete = t"DELETE FROM kept_slots WHERE ({_COLUMNS:sql}) IN ({given(unwanted)})"
    insert = t"""
        INSERT INTO kept_slots ({_COLUMNS:sql}) {given(new)}
        WHERE (SELECT 1 FROM jobs WHERE id = g.job) IS NOT NULL
        ON CONFLICT DO NOTHING
    """
    await sql.execute_together((delete, insert))
