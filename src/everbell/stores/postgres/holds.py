"""Holds and their releases."""

from __future__ import annotations

import asyncpg

from everbell.domain.errors import already_held, no_such
from everbell.domain.records import Hold, ReleaseChoice
from everbell.stores import rows
from everbell.stores.dialect import POSTGRES
from everbell.stores.finished import held_one_time_slots
from everbell.stores.postgres import locks
from everbell.stores.postgres.session import Sql
from everbell.stores.postgres.work import add_failures

_SCOPE = {"all": "$1::bigint = 0", "project": "project_id = $1", "job": "(id = $1 OR copy_of = $1)"}


async def _count_holds(sql: Sql, hold: Hold) -> None:
    """Store the number of holds on each job in the scope of the hold.

    A hold of everything isn't counted, because that would rewrite all jobs. Earlier versions did.
    """
    scope = _SCOPE[hold.scope] + (" AND held > 0" if hold.scope == "all" else "")
    await sql.rows(f"SELECT FROM jobs WHERE {scope} ORDER BY id FOR NO KEY UPDATE", hold.target_id)
    await sql.change(
        f"UPDATE jobs SET held = {rows.HELD} WHERE {scope} AND held <> {rows.HELD}", hold.target_id
    )


async def add_hold(sql: Sql, hold: Hold) -> Hold:
    """See DefinitionStore.add_hold."""
    await locks.lock_definitions(sql)
    [new_id] = await locks.new_ids(sql, "holds")
    try:
        [row] = await sql.returning(
            f"INSERT INTO holds ({rows.HOLD}) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)"
            f" RETURNING {rows.HOLD}",
            new_id,
            hold.scope,
            hold.target_id,
            hold.reason,
            hold.who,
            hold.created_us,
            hold.until_us,
            hold.then,
            hold.pause_retries,
        )
    except asyncpg.UniqueViolationError as error:
        raise already_held(hold.scope, hold.target_id) from error
    if hold.scope == "all":
        await locks.stop_claims(sql)
    else:
        await _count_holds(sql, hold)
    sql.affects_claims = True
    return rows.hold(row)


async def list_holds(sql: Sql) -> list[Hold]:
    """See DefinitionStore.list_holds."""
    return [rows.hold(row) for row in await sql.rows(f"SELECT {rows.HOLD} FROM holds ORDER BY id")]


async def release(
    sql: Sql, hold_id: int, choice: ReleaseChoice, now_us: int, *, lists_slots: bool = False
) -> Hold:
    """See DefinitionStore.release."""
    await locks.lock_definitions(sql)
    deleted_rows = await sql.returning(
        f"DELETE FROM holds WHERE id = $1 RETURNING {rows.HOLD}", hold_id
    )
    if not deleted_rows:
        raise no_such("hold", hold_id)
    hold = rows.hold(deleted_rows[0])
    await _count_holds(sql, hold)
    await sql.change(
        "INSERT INTO releases (id, scope, target_id, from_us, until_us, choice)"
        " VALUES ($1, $2, $3, $4, $5, $6)",
        hold.id,
        hold.scope,
        hold.target_id,
        hold.created_us,
        now_us,
        choice,
    )
    if choice == "skip":
        values = (hold.id, hold.created_us, now_us)
        slots = await sql.rows(held_one_time_slots(POSTGRES), *values) if lists_slots else []
        await sql.change(rows.SKIP_HELD.format(hold="$1", since="$2", now="$3"), *values)
        if slots:
            await add_failures(sql, [(rows.key(slot), "yes") for slot in slots])
    sql.affects_claims = True
    return hold
