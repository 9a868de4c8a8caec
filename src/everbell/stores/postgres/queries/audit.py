"""Stores the entry of the audit log in the transaction of its change."""

from everbell.domain.audit import AuditEntry, targets_of
from everbell.stores.audit import COLUMNS, entry_values
from everbell.stores.postgres.queries import arrays
from everbell.stores.postgres.session import Operation
from everbell.stores.postgres.transaction import PostgresSql

_NAMES = COLUMNS.split(", ")
_NUMERIC = {"at_us", "credential_id", "project_id"}
_ARRAYS = ", ".join(
    f"${number}::{'bigint' if name in _NUMERIC else 'text'}[]"
    for number, name in enumerate(_NAMES, 1)
)
_APPEND_ALL = f"INSERT INTO audit ({COLUMNS}) SELECT * FROM unnest({_ARRAYS})"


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
            await sql.change(_APPEND_ALL, *arrays.columns(entry_rows, len(_NAMES)))
        return answer

    return change_and_record
