"""The public form of the audit log, for every interface."""

from collections.abc import Sequence

from msgspec import UNSET

from everbell.domain.audit import AuditEntry
from everbell.shapes.forms import show
from everbell.shapes.records import AuditOut
from everbell.usecases.context import Services


async def entries(services: Services, listed: Sequence[AuditEntry]) -> list[AuditOut]:
    """Show entries of the audit log that the caller may see, with the names of their jobs."""
    targets = {entry.target for entry in listed if entry.kind == "job"}
    jobs = await services.store.get_jobs([int(target) for target in targets if target.isdigit()])
    names = {str(job.id): job.name for job in jobs}
    return [
        show(
            AuditOut,
            entry,
            credential_id=entry.credential_id or None,
            job=names.get(entry.target) if entry.kind == "job" else UNSET,
        )
        for entry in listed
    ]
