"""Reads and writes ``remembered``, a key-value table for small facts, on all databases.

A value has a scope (``domain.remembered`` lists them) and a key. For example, one scope records
which addresses have received an alert's message, so that a retry skips them. A value is deleted
with the history, when its time ``at_us`` has become too old.

A batch is passed as one JSON list. ``dialect.given`` reads it as the table ``g``, whose columns are
integers unless marked ``:text``. ``dialect.lookup`` joins each row with its stored row ``r``, by an
index. JSON has no type for bytes, so values travel as hex strings wherever it is used.
"""

from collections.abc import Collection, Iterable, Sequence

from everbell.ports.bulk import Recall, Remembered, Revision
from everbell.stores import rows
from everbell.stores.sql import Parameters, Sql

_ENTRY_COLUMNS = "scope:text key:text hex:text at_us"
_IS_GIVEN = "r.scope = g.scope AND r.key = g.key"


async def remember_many(sql: Sql, entries: Sequence[Remembered]) -> list[bytes | None]:
    """Store each entry unless its key has a value; return that earlier value, or None if stored.

    The first write wins, which lets nodes agree. Reading and then writing is only safe with a
    single writer, so PostgreSQL has its own version.
    """
    stored = await _stored_values(sql, entries)
    await _store(sql, [entry for entry in entries if (entry.scope, entry.key) not in stored])
    return [stored.get((entry.scope, entry.key)) for entry in entries]


async def revise_many(sql: Sql, revisions: Sequence[Revision]) -> list[bool]:
    """Store each new value if the present one is still ``old``; return for each whether it was."""
    entries = [revision.new for revision in revisions]
    # Sorted, so that two nodes lock the same rows in the same order.
    lock = f"{_values_query(sql)} FOR UPDATE OF r"
    await sql.lock(lock, _keys_json(sorted(entries)))
    values = await _stored_values(sql, entries)

    # Apply the revisions in order, so that a later one for the same key sees the earlier one.
    revised: dict[tuple[str, str], Remembered] = {}
    answers = []
    for new, old in revisions:
        is_unchanged = values.get((new.scope, new.key)) == old
        if is_unchanged:
            values[new.scope, new.key] = new.value
            revised[new.scope, new.key] = new
        answers.append(is_unchanged)
    await _store(sql, revised.values())
    return answers


def _values_query(sql: Sql) -> str:
    """Return the query for the stored values of the keys in ``_keys_json``."""
    given = sql.dialect.given_old("scope:text key:text")
    stored = sql.dialect.lookup("remembered", "r", _IS_GIVEN)
    return f"SELECT r.scope, r.key, {sql.dialect.to_hex('r.value')} FROM {given} {stored}"


def _keys_json(entries: Iterable[Remembered]) -> str:
    return rows.json_list((entry.scope, entry.key) for entry in entries)


async def _stored_values(sql: Sql, entries: Iterable[Remembered]) -> dict[tuple[str, str], bytes]:
    value_rows = await sql.many_rows(_values_query(sql), _keys_json(entries), width=3)
    return {(scope, key): bytes.fromhex(value) for scope, key, value in value_rows}


async def _store(sql: Sql, entries: Collection[Remembered]) -> None:
    """Insert or replace values."""
    if not entries:
        return
    # Without a WHERE, SQLite would take ON CONFLICT for a part of a join.
    upsert = f"""
        INSERT INTO remembered (scope, key, value, at_us)
        SELECT g.scope, g.key, {sql.dialect.from_hex("g.hex")}, g.at_us
        FROM {sql.dialect.given_old(_ENTRY_COLUMNS)} WHERE true
        ON CONFLICT (scope, key) DO UPDATE SET value = excluded.value, at_us = excluded.at_us
    """
    given = ((entry.scope, entry.key, entry.value.hex(), entry.at_us) for entry in entries)
    await sql.execute(upsert, rows.json_list(given))


async def recall_many(sql: Sql, recalls: Sequence[Recall]) -> list[list[Remembered]]:
    """Return the values that each item asks for, in no particular order."""
    dialect = sql.dialect
    given = dialect.given_old("item scope:text key:text since")
    select = f"SELECT g.item, r.scope, r.key, r.value, r.at_us FROM {given}"
    is_recent = "+r.at_us >= g.since"  # the index of times would read the values of all scopes

    # The first half serves the items that ask for a whole scope, and the second those with a key.
    # `g.item` is the position in `recalls`.
    query = f"""
        {select} {dialect.lookup("remembered", "r", "r.scope = g.scope")}
        WHERE g.key IS NULL AND {is_recent}
        UNION ALL
        {select} {dialect.lookup("remembered", "r", _IS_GIVEN)}
        WHERE {is_recent}
    """
    recalls_json = rows.json_list((item, *wanted) for item, wanted in enumerate(recalls))
    answers: list[list[Remembered]] = [[] for _ in recalls]
    for item, *entry in await sql.rows(query, recalls_json):
        answers[item].append(Remembered(*entry))
    return answers


async def recall(
    sql: Sql, scopes: Collection[str], since_us: int = 0, *, key: str | None = None
) -> list[tuple[str, str, bytes]]:
    """Return the sorted (scope, key, value) in these scopes, written at ``since_us`` or later.

    ``key`` None = with any key.
    """
    dialect = sql.dialect
    parameters = Parameters(dialect)
    conditions = [
        f"scope {parameters.one_of(scopes, 'text')}",
        # Without the `+`, the index of times would read the values of all scopes.
        f"+at_us >= {parameters.add(since_us)}",
    ]
    if key is not None:
        conditions.append(f"key = {parameters.add(key)}")
    value = dialect.to_hex("value")
    query = f"SELECT scope, key, {value} FROM remembered WHERE {' AND '.join(conditions)}"

    # During an overload, one scope can have hundreds of thousands of an alert's events. `many_rows`
    # reads that many faster, and has to be told the number of columns.
    entries = await sql.many_rows(query, *parameters.values, width=3)
    return sorted((row[0], row[1], bytes.fromhex(row[2])) for row in entries)


async def revise(
    sql: Sql, scope: str, key: str, now_us: int, *, old: bytes, new: bytes | None
) -> bool:
    """Replace a value if it is still ``old``, and return whether it was; ``new`` None = delete."""
    is_unchanged = "scope = $1 AND key = $2 AND value = $3"
    if new is None:
        delete = f"DELETE FROM remembered WHERE {is_unchanged}"
        return await sql.change(delete, scope, key, old) > 0
    update = f"UPDATE remembered SET value = $4, at_us = $5 WHERE {is_unchanged}"
    return await sql.change(update, scope, key, old, new, now_us) > 0
