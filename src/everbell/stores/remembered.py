"""Reads and writes ``remembered``, a key-value table for small facts, on all databases.

A value has a scope (``domain.remembered`` lists them) and a key. For example, one scope records
which addresses have received an alert's message, so that a retry skips them. A value is deleted
with the history, when its time ``at_us`` has become too old.

A batch is passed as one JSON list. ``dialect.given`` reads it as the table ``g``, whose columns are
integers unless marked ``:text``. ``dialect.lookup`` joins each row with its stored row ``r``, by an
index. JSON has no type for bytes, so values travel as hex strings wherever it is used.
"""

from collections.abc import Collection, Iterable, Sequence
from string.templatelib import Template

from everbell.ports.bulk import Recall, Remembered, Revision
from everbell.stores.sql import Sql

_ENTRY_COLUMNS = "scope:text key:text hex:text at_us"
_IS_GIVEN = "r.scope = g.scope AND r.key = g.key"


async def remember_many(sql: Sql, entries: Sequence[Remembered]) -> list[bytes | None]:
    """Store each entry unless its key has a value; return that earlier value, or None if stored.

    The first write wins, which lets nodes agree. Reading and then writing is only safe with a
    single writer, so PostgreSQL has its own version.
    """
    stored = await stored_values(sql, entries)
    await store(sql, [entry for entry in entries if (entry.scope, entry.key) not in stored])
    return [stored.get((entry.scope, entry.key)) for entry in entries]


async def revise_many(sql: Sql, revisions: Sequence[Revision]) -> list[bool]:
    """Store each new value if the present one is still ``old``; return for each whether it was."""
    entries = [revision.new for revision in revisions]
    # Sorted, so that two nodes lock the same rows in the same order.
    await sql.lock(t"{_values_query(sql, sorted(entries))} FOR UPDATE OF r")
    values = await stored_values(sql, entries)

    # Apply the revisions in order, so that a later one for the same key sees the earlier one.
    revised: dict[tuple[str, str], Remembered] = {}
    answers = []
    for new, old in revisions:
        is_unchanged = values.get((new.scope, new.key)) == old
        if is_unchanged:
            values[new.scope, new.key] = new.value
            revised[new.scope, new.key] = new
        answers.append(is_unchanged)
    await store(sql, revised.values())
    return answers


def _values_query(sql: Sql, entries: Iterable[Remembered]) -> Template:
    """Return the query for the stored values with the keys of these entries."""
    keys = ((entry.scope, entry.key) for entry in entries)
    return t"""
        SELECT r.scope, r.key, {sql.dialect.to_hex("r.value"):sql}
        FROM {sql.dialect.given("scope:text key:text", keys)}
        {sql.dialect.lookup("remembered", "r", _IS_GIVEN):sql}
    """


async def stored_values(sql: Sql, entries: Iterable[Remembered]) -> dict[tuple[str, str], bytes]:
    """Return the values that the keys of these entries have, by scope and key."""
    value_rows = await sql.many_rows(_values_query(sql, entries), width=3)
    return {(scope, key): bytes.fromhex(value) for scope, key, value in value_rows}


async def store(sql: Sql, entries: Collection[Remembered]) -> None:
    """Insert or replace values."""
    if not entries:
        return
    given = ((entry.scope, entry.key, entry.value.hex(), entry.at_us) for entry in entries)
    # Without a WHERE, SQLite would take ON CONFLICT for a part of a join.
    upsert = t"""
        INSERT INTO remembered (scope, key, value, at_us)
        SELECT g.scope, g.key, {sql.dialect.from_hex("g.hex"):sql}, g.at_us
        FROM {sql.dialect.given(_ENTRY_COLUMNS, given)} WHERE true
        ON CONFLICT (scope, key) DO UPDATE SET value = excluded.value, at_us = excluded.at_us
    """
    await sql.execute(upsert)


async def recall_many(sql: Sql, recalls: Sequence[Recall]) -> list[list[Remembered]]:
    """Return the values that each item asks for, in no particular order."""
    dialect = sql.dialect
    numbered = ((item, *wanted) for item, wanted in enumerate(recalls))
    given = dialect.given("item scope:text key:text since", numbered)
    select = t"SELECT g.item, r.scope, r.key, r.value, r.at_us FROM {given}"
    is_recent = "+r.at_us >= g.since"  # the index of times would read the values of all scopes

    # The first half serves the items that ask for a whole scope, and the second those with a key.
    # `g.item` is the position in `recalls`.
    query = t"""
        {select} {dialect.lookup("remembered", "r", "r.scope = g.scope"):sql}
        WHERE g.key IS NULL AND {is_recent:sql}
        UNION ALL
        {select} {dialect.lookup("remembered", "r", _IS_GIVEN):sql}
        WHERE {is_recent:sql}
    """
    answers: list[list[Remembered]] = [[] for _ in recalls]
    for item, *entry in await sql.rows(query):
        answers[item].append(Remembered(*entry))
    return answers


async def recall(
    sql: Sql, scopes: Collection[str], since_us: int = 0, *, key: str | None = None
) -> list[tuple[str, str, bytes]]:
    """Return the sorted (scope, key, value) in these scopes, written at ``since_us`` or later.

    ``key`` None = with any key.
    """
    query = t"""
        SELECT scope, key, {sql.dialect.to_hex("value"):sql} FROM remembered
        -- Without the `+`, the index of times would read the values of all scopes.
        WHERE scope {scopes:in text} AND +at_us >= {since_us}
    """
    if key is not None:
        query += t" AND key = {key}"

    # During an overload, one scope can have hundreds of thousands of an alert's events. `many_rows`
    # reads that many faster, and has to be told the number of columns.
    entries = await sql.many_rows(query, width=3)
    return sorted((row[0], row[1], bytes.fromhex(row[2])) for row in entries)


async def revise(
    sql: Sql, scope: str, key: str, now_us: int, *, old: bytes, new: bytes | None
) -> bool:
    """Replace a value if it is still ``old``, and return whether it was; ``new`` None = delete."""
    is_unchanged = t"scope = {scope} AND key = {key} AND value = {old}"
    if new is None:
        return await sql.change(t"DELETE FROM remembered WHERE {is_unchanged}") > 0
    update = t"UPDATE remembered SET value = {new}, at_us = {now_us} WHERE {is_unchanged}"
    return await sql.change(update) > 0
