"""The audit log."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from everbell.domain.audit import ALL_ENTRIES, AuditEntry, AuditFilter, targets_of
from everbell.stores import rows
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import Operation, Sql

T = TypeVar("T")
_APPEND = f"INSERT INTO audit ({rows.AUDIT}) VALUES ({arrays.numbered(11)})"


def with_entry(entry: AuditEntry | None, operation: Operation[T]) -> Operation[T]:
    """Return an operation that also stores the audit entry, if any, if it changes something."""
    if entry is None:
        return operation

    async def both(sql: Sql) -> T:
        answer = await operation(sql)
        if sql.changed:
            for target_entry in targets_of(entry, answer):
                await sql.change(_APPEND, *map(arrays.clean, rows.audit_values(target_entry)))
        return answer

    return both


async def list_audit(
    sql: Sql,
    project_ids: Sequence[int] | None,
    limit: int,
    before: int | None = None,
    where: AuditFilter = ALL_ENTRIES,
) -> list[AuditEntry]:
    """See AuditStore.list_audit."""
    audit_rows = await sql.rows(
        f"SELECT id, {rows.AUDIT} FROM audit"
        " WHERE ($1::bigint[] IS NULL OR project_id = ANY ($1::bigint[]))"
        " AND who = coalesce($4, who) AND kind = coalesce($5, kind)"
        " AND target = coalesce($6, target)"
        " AND ($2::bigint IS NULL OR id < $2) ORDER BY id DESC LIMIT $3",
        project_ids,
        before,
        limit,
        where.who,
        where.kind,
        where.target,
    )
    return [rows.audit_entry(row) for row in audit_rows]


async def purge_audit(sql: Sql, before_us: int) -> int:
    """See AuditStore.purge_audit."""
    return await sql.change("DELETE FROM audit WHERE at_us < $1", before_us)
