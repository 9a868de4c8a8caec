"""The shared operations (``stores.sql``) on small named values.

A *remembered* value has a scope (``domain.remembered``) and a key, and is deleted with the history.
A value in ``meta`` has only a key, and stays.
"""

from __future__ import annotations

from collections.abc import Collection

from everbell.stores.sql import Parameters, Sql


async def remember(sql: Sql, scope: str, key: str, value: bytes, now_us: int) -> bytes | None:
    """See DefinitionStore.remember."""
    read = "SELECT value FROM remembered WHERE scope = $1 AND key = $2"
    insert = "INSERT INTO remembered VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING"
    earlier: bytes | None = None
    if sql.dialect.is_sqlite:
        # No other writer can get between the two. On rqlite, this order saves a round trip.
        earlier = await sql.value(read, scope, key)
        if earlier is None:
            await sql.execute(insert, scope, key, value, now_us)
    elif not await sql.change(insert, scope, key, value, now_us):
        earlier = await sql.value(read, scope, key)
    return earlier


async def recall(
    sql: Sql, scopes: Collection[str], since_us: int = 0, *, key: str | None = None
) -> list[tuple[str, str, bytes]]:
    """See DefinitionStore.recall."""
    dialect = sql.dialect
    parameters = Parameters(dialect)
    conditions = [
        f"scope {parameters.one_of(scopes, 'text')}",
        # The index of times would read the values of all scopes.
        f"{dialect.unindexed('at_us')} >= {parameters.add(since_us)}",
    ]
    if key is not None:
        conditions.append(f"key = {parameters.add(key)}")
    query = (
        f"SELECT scope, key, value FROM remembered WHERE {' AND '.join(conditions)}"
        f" ORDER BY scope{dialect.by_code_point}, key{dialect.by_code_point}"
    )
    return [(row[0], row[1], row[2]) for row in await sql.rows(query, *parameters.values)]


async def revise(
    sql: Sql, scope: str, key: str, now_us: int, *, old: bytes, new: bytes | None
) -> bool:
    """See HealthStore.revise."""
    is_unchanged = "scope = $1 AND key = $2 AND value = $3"
    if new is None:
        delete = f"DELETE FROM remembered WHERE {is_unchanged}"
        return await sql.change(delete, scope, key, old) > 0
    update = f"UPDATE remembered SET value = $4, at_us = $5 WHERE {is_unchanged}"
    return await sql.change(update, scope, key, old, new, now_us) > 0


async def meta(sql: Sql, key: str, value: str | None = None, *, overwrite: bool = False) -> str:
    """See DefinitionStore.meta."""
    if value is not None:
        on_conflict = "UPDATE SET value = excluded.value" if overwrite else "NOTHING"
        insert = f"INSERT INTO meta VALUES ($1, $2) ON CONFLICT (key) DO {on_conflict}"
        await sql.execute(insert, key, value)
    stored_value = await sql.value("SELECT value FROM meta WHERE key = $1", key)
    return "" if stored_value is None else str(stored_value)
