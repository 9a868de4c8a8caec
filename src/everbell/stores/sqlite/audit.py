"""The audit log."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

import apsw

from everbell.domain.audit import ALL_ENTRIES, AuditEntry, AuditFilter, targets_of
from everbell.stores import rows

T = TypeVar("T")
CHANGES = "SELECT total_changes()"


def with_entry(
    entry: AuditEntry | None, operation: Callable[[apsw.Cursor], T]
) -> Callable[[apsw.Cursor], T]:
    """Return an operation that also stores the audit entry, if any, if it changes something."""
    if entry is None:
        return operation

    def both(sql: apsw.Cursor) -> T:
        untouched = sql.execute(CHANGES).get
        answer = operation(sql)
        # As a statement: this ends the previous one, whose changes are only counted then.
        if sql.execute(CHANGES).get != untouched:
            for target_entry in targets_of(entry, answer):
                _append(sql, target_entry)
        return answer

    return both


def _append(sql: apsw.Cursor, it: AuditEntry) -> None:
    values = rows.audit_values(it)
    marks = rows.question_marks(len(values))
    sql.execute(f"INSERT INTO audit ({rows.AUDIT}) VALUES ({marks})", values)


def list_audit(
    sql: apsw.Cursor,
    project_ids: Sequence[int] | None,
    limit: int,
    before: int | None = None,
    where: AuditFilter = ALL_ENTRIES,
) -> list[AuditEntry]:
    """See AuditStore.list_audit."""
    terms = ["1"]
    values = list[Any]()
    if project_ids is not None:
        terms.append(f"project_id IN ({rows.question_marks(len(project_ids))})")
        values.extend(project_ids)
    for term, value in (
        ("id < ?", before),
        ("who = ?", where.who),
        ("kind = ?", where.kind),
        ("target = ?", where.target),
    ):
        if value is not None:
            terms.append(term)
            values.append(value)
    audit_rows = sql.execute(
        f"SELECT id, {rows.AUDIT} FROM audit WHERE {' AND '.join(terms)} ORDER BY id DESC LIMIT ?",
        (*values, limit),
    ).fetchall()
    return [rows.audit_entry(row) for row in audit_rows]


def purge_audit(sql: apsw.Cursor, before_us: int) -> int:
    """See AuditStore.purge_audit."""
    sql.execute("DELETE FROM audit WHERE at_us < ?", (before_us,))
    return sql.connection.changes()
