"""Stores the entry of the audit log in the transaction of its change."""

from collections.abc import Callable

import apsw

from everbell.domain.audit import AuditEntry, targets_of
from everbell.stores.audit import COLUMNS, entry_values
from everbell.stores.sqlite.queries.shared import execute

TOTAL_CHANGES = "SELECT total_changes()"
"""How many rows the connection has changed. On rqlite, ``Recording`` answers this statement."""


def with_entry[T](
    entry: AuditEntry | None, operation: Callable[[apsw.Cursor], T]
) -> Callable[[apsw.Cursor], T]:
    """Return an operation that also stores the audit entry, if any, if it changes something."""
    if entry is None:
        return operation

    def both(sql: apsw.Cursor) -> T:
        untouched = sql.connection.total_changes()
        answer = operation(sql)
        has_changed = sql.connection.total_changes() != untouched
        # The changes of an unfinished statement are only counted when the next one ends it.
        if has_changed or sql.execute(TOTAL_CHANGES).get != untouched:
            for target_entry in targets_of(entry, answer):
                values = entry_values(target_entry)
                execute(sql, t"INSERT INTO audit ({COLUMNS:sql}) VALUES ({values:each})")
        return answer

    return both
