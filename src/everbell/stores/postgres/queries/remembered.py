"""Remembers values in one round trip. ``stores.remembered`` has the other operations on them."""

from collections.abc import Sequence
from string.templatelib import Template

from everbell.ports.bulk import Remembered
from everbell.stores.postgres.queries import arrays
from everbell.stores.postgres.session import Session


async def remember_many(session: Session, entries: Sequence[Remembered]) -> list[bytes | None]:
    """See BulkStore.remember_many."""
    answers: dict[tuple[str, str], bytes | None] = {}
    # A statement can't read a value that another node stores meanwhile, but the next one can.
    while unanswered := [entry for entry in entries if (entry.scope, entry.key) not in answers]:
        for scope, key, earlier in await session.fetch_all(_insert_or_read(unanswered)):
            answers[scope, key] = earlier
    return [answers[entry.scope, entry.key] for entry in entries]


def insert_new(entries: Sequence[Remembered]) -> Template:
    """Return the statement that stores the entries whose keys have no value."""
    return t"""
        INSERT INTO remembered (scope, key, value, at_us)
        SELECT * FROM {arrays.unnest("text text bytea bigint", entries)}
        AS g (scope, key, value, at_us)
        -- Sorted, so that two nodes lock the same rows in the same order.
        ORDER BY scope, key
        ON CONFLICT DO NOTHING
    """


def _insert_or_read(entries: Sequence[Remembered]) -> Template:
    keys = arrays.unnest("text text", [(entry.scope, entry.key) for entry in entries])
    return t"""
        WITH inserted AS ({insert_new(entries)} RETURNING scope, key)
        SELECT scope, key, NULL AS earlier FROM inserted
        UNION ALL
        SELECT scope, key, stored.value
        FROM (SELECT * FROM {keys} AS g (scope, key) EXCEPT SELECT scope, key FROM inserted) refused
        CROSS JOIN LATERAL (
            SELECT value FROM remembered WHERE scope = refused.scope AND key = refused.key OFFSET 0
        ) stored
    """
