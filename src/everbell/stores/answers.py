"""The SQL for answers to requests. ``{0}`` is the sign that begins a numbered parameter."""

from __future__ import annotations

from everbell.ports.store import PAGE_BYTES

_KEY = "credential_id, route, key"
_COLUMNS = f"{_KEY}, at_us, key_id, sealed"


def _batch(columns: str, source: str) -> str:
    """Return a query for up to 200 rows. It ends early if their last column has many bytes."""
    size = f"length({columns.rpartition(' ')[2]})"
    return (
        f"SELECT {columns} FROM (SELECT *, sum({size}) OVER (ROWS UNBOUNDED PRECEDING) - {size}"
        f" AS earlier FROM (SELECT {columns} FROM {source} LIMIT 200) AS batch) AS sized"
        f" WHERE earlier < {PAGE_BYTES}"
    )


KEEP = (
    f"INSERT INTO request_answers AS kept ({_COLUMNS})"
    " VALUES ({0}1, {0}2, {0}3, {0}4, {0}5, {0}6)"
    f" ON CONFLICT ({_KEY}) DO UPDATE"
    " SET at_us = excluded.at_us, key_id = excluded.key_id, sealed = excluded.sealed"
    " WHERE kept.at_us < excluded.at_us OR kept.key_id <> excluded.key_id"
)
GET = f"SELECT {_COLUMNS} FROM request_answers WHERE ({_KEY}) = ({{0}}1, {{0}}2, {{0}}3)"
WITH_KEY = _batch(_COLUMNS, "request_answers WHERE key_id = {0}1")
REMEMBERED = _batch(
    "scope, key, at_us, value",
    "remembered WHERE scope LIKE '% answer' AND substr(scope, 1, 1) BETWEEN '0' AND '9'",
)
FORGET = "DELETE FROM remembered WHERE scope = {0}1 AND key = {0}2"
PURGE = (
    f"DELETE FROM request_answers WHERE ({_KEY}) IN"
    f" (SELECT {_KEY} FROM request_answers WHERE at_us < {{0}}1 ORDER BY at_us LIMIT {{0}}2)"
)
