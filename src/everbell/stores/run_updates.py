"""Builds the statement that changes given runs by their keys, in each database's form."""

from collections.abc import Iterable, Sequence
from string.templatelib import Template
from typing import Any

from everbell.stores import rows
from everbell.stores.dialect import Dialect
from everbell.stores.statements import Statement

_HAS_GIVEN_KEY = f"({rows.KEY}) = (g.slot, g.job, g.trigger)"


def update_runs(
    dialect: Dialect,
    columns: str,
    given: Iterable[Sequence[Any]],
    *,
    where: Statement,
    change: Statement,
) -> Template:
    """Return the statement that makes a ``change`` to the given runs that meet ``where``.

    Each given row is the key of a run, followed by the ``columns`` (see ``Dialect.given``). In the
    SQL, that row is ``g``, and its run is ``runs``. Nodes must not wait for a lock, so a run that
    another session has locked stays as it is.
    """
    table = dialect.given(f"slot job trigger:text {columns}", given)
    # IS TRUE hides the condition from the indexes, so that each run is found by its key.
    is_wanted = t"{_HAS_GIVEN_KEY:sql} AND ({where:sql}) IS TRUE"
    if dialect.is_sqlite:
        return t"UPDATE runs SET {change:sql} FROM {table} WHERE {is_wanted}"
    # `postgres.queries.lookups` explains why this form doesn't depend on statistics.
    return t"""
        WITH locked AS MATERIALIZED (
            SELECT g.* FROM {table} CROSS JOIN LATERAL (
                SELECT FROM runs WHERE {is_wanted} FOR NO KEY UPDATE SKIP LOCKED OFFSET 0
            ) found
        )
        UPDATE runs SET {change:sql} FROM locked g
        WHERE ctid = (SELECT ctid FROM runs WHERE {_HAS_GIVEN_KEY:sql})
    """
