"""The shared operations (``stores.sql``) on answers.

An *answer* is the stored response to a request with an idempotency key. It is *sealed*, that is,
encrypted with the key ``key_id``. Releases up to 1.2 kept *plain* answers in the table
``remembered`` instead; ``reseal_answers`` moves them.
"""

from collections.abc import Sequence
from string.templatelib import Template

from msgspec.structs import astuple

from everbell.domain.errors import UserError
from everbell.domain.secrets.idempotent_responses import PLAIN, RequestAnswer, plain_answer
from everbell.ports.store import PAGE_BYTES
from everbell.stores.sql import Sql

_KEY = "credential_id, route, key"
_COLUMNS = f"{_KEY}, at_us, key_id, sealed"
_PAGE_ROWS = 200


def key_taken() -> UserError:
    """Return the error of a change whose receipt has a plan that is stored already."""
    # Neither a StoreError, which metrics count, nor a ConflictError, which means a taken name here.
    return UserError("another request has used this idempotency key", hint="try again")


async def keep_answer(sql: Sql, answer: RequestAnswer) -> None:
    """Store an answer. It replaces only an older one, or one that another key has encrypted.

    The second case lets ``reseal_answers`` store the same answer under a new encryption key.
    """
    values = astuple(answer)
    upsert = t"""
        INSERT INTO request_answers AS earlier ({_COLUMNS:sql}) VALUES ({values:each})
        ON CONFLICT ({_KEY:sql}) DO UPDATE
        SET at_us = excluded.at_us, key_id = excluded.key_id, sealed = excluded.sealed
        WHERE earlier.at_us < excluded.at_us OR earlier.key_id <> excluded.key_id
    """
    await sql.execute(upsert)


async def get_answer(sql: Sql, credential_id: int, route: str, key: str) -> RequestAnswer | None:
    """Return the encrypted answer for an idempotency key, or None."""
    query = t"""
        SELECT {_COLUMNS:sql} FROM request_answers
        WHERE ({_KEY:sql}) = ({credential_id}, {route}, {key})
    """
    row = await sql.row(query)
    return None if row is None else RequestAnswer(*row)


async def answers_with_key(sql: Sql, key_id: str) -> list[RequestAnswer]:
    """Return one page of the answers that this key encrypts, in any order; empty = none is left."""
    if key_id == PLAIN:
        # Only its scope shows that a value is an answer: it is "<credential id> <route> answer".
        plain = t"""
            remembered WHERE scope LIKE '% answer' AND substr(scope, 1, 1) BETWEEN '0' AND '9'
        """
        query = _first_page("scope, key, at_us, value", plain, large_column="value")
        return [plain_answer(*row) for row in await sql.rows(query)]
    query = _first_page(_COLUMNS, t"request_answers WHERE key_id = {key_id}", large_column="sealed")
    return [RequestAnswer(*row) for row in await sql.rows(query)]


def _first_page(columns: str, source: Template, *, large_column: str) -> Template:
    """Return a query for some rows of ``source``. It ends early if they have many bytes."""
    size = f"length({large_column})"
    return t"""
        SELECT {columns:sql} FROM (
            SELECT *, sum({size:sql}) OVER (ROWS UNBOUNDED PRECEDING) - {size:sql} AS earlier_bytes
            FROM (SELECT {columns:sql} FROM {source} LIMIT {_PAGE_ROWS:sql}) AS page
        ) AS sized
        WHERE earlier_bytes < {PAGE_BYTES:sql}
    """


async def reseal_answers(sql: Sql, answers: Sequence[RequestAnswer]) -> None:
    """Store newly encrypted answers, and erase any plain form, whose scope is ``answer.topic``."""
    # Sorted, so that nodes that do this at the same time can't deadlock.
    for answer in sorted(answers, key=astuple):
        await keep_answer(sql, answer)
        plain = t"remembered WHERE scope = {answer.topic} AND key = {answer.key}"
        await sql.execute(t"DELETE FROM {plain}")
