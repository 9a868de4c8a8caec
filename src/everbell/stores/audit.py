"""The shared operations (``stores.sql``) on the audit log.

Each database adds entries in its own ``with_entry``, because each has its own way to find out
whether an operation has changed something.
"""

from collections.abc import Sequence
from typing import Any

from everbell.domain.audit import ALL_ENTRIES, AuditEntry, AuditFilter
from everbell.stores import rows
from everbell.stores.sql import Sql
from everbell.stores.statements import joined, limited_to

COLUMNS = (
    "at_us, who, credential_id, address, request_id, what, kind, target, project_id, before,"
    " after, reason"
)


def entry_values(entry: AuditEntry) -> list[Any]:
    """Return the values of ``COLUMNS``."""
    return [getattr(entry, column) for column in COLUMNS.split(", ")]


async def list_audit(
    sql: Sql,
    project_ids: Sequence[int] | None,
    limit: int,
    before: int | None = None,
    where: AuditFilter = ALL_ENTRIES,
) -> list[AuditEntry]:
    """See AuditStore.list_audit."""
    conditions = [limited_to("project_id", project_ids)]
    for comparison, value in (
        ("id <", before),
        ("who =", where.who),
        ("kind =", where.kind),
        ("target =", where.target),
    ):
        if value is not None:
            conditions.append(t"{comparison:sql} {value}")
    columns = COLUMNS if where.needs_reasons else COLUMNS.removesuffix(", reason")
    query = t"""
        SELECT id, {columns:sql} FROM audit WHERE {joined(" AND ", conditions)}
        ORDER BY id DESC LIMIT {limit}
    """
    entry_rows = await sql.rows(query)
    return [AuditEntry(**rows.named(f"id, {columns}", row)) for row in entry_rows]
