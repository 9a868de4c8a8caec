"""Stores the entry of the audit log in the transaction of its change."""

from __future__ import annotations

from typing import TypeVar

from everbell.domain.audit import AuditEntry, targets_of
from everbell.stores.audit import APPEND, entry_values
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import Operation
from everbell.stores.postgres.transaction import PostgresSql

T = TypeVar("T")


def with_entry(entry: AuditEntry | None, operation: Operation[T]) -> Operation[T]:
    """Return an operation that also stores the audit entry, if any, if it changes something."""
    if entry is None:
        return operation

    async def change_and_record(sql: PostgresSql) -> T:
        answer = await operation(sql)
        if sql.changed:
            for target_entry in targets_of(entry, answer):
                await sql.change(APPEND, *map(arrays.clean, entry_values(target_entry)))
        return answer

    return change_and_record
