"""Stores the entry of the audit log in the transaction of its change."""

from everbell.domain.audit import AuditEntry, targets_of
from everbell.stores.audit import COLUMNS, entry_values
from everbell.stores.postgres.queries import arrays
from everbell.stores.postgres.session import Operation
from everbell.stores.postgres.transaction import PostgresSql

_NUMERIC = {"at_us", "credential_id", "project_id"}
_TYPES = " ".join("bigint" if name in _NUMERIC else "text" for name in COLUMNS.split(", "))


def with_entry[T](entry: AuditEntry | None, operation: Operation[T]) -> Operation[T]:
    """Return an operation that also stores the audit entry, if any, if it changes something."""
    if entry is None:
        return operation

    async def change_and_record(sql: PostgresSql) -> T:
        answer = await operation(sql)
        if sql.changed:
            entry_rows = [
                [arrays.clean(value) for value in entry_values(target_entry)]
                for target_entry in targets_of(entry, answer)
            ]
            entries = arrays.unnest(_TYPES, entry_rows)
            await sql.change(t"INSERT INTO audit ({COLUMNS:sql}) SELECT * FROM {entries}")
        return answer

    return change_and_record
