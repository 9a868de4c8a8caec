"""The public form of the audit log, for every interface."""

from __future__ import annotations

from everbell.domain.audit import AuditEntry
from everbell.shapes.forms import show
from everbell.shapes.records import (
    AuditOut,
)


def audit(it: AuditEntry) -> AuditOut:
    """Show an entry of the audit log."""
    return show(AuditOut, it, credential_id=it.credential_id or None)
