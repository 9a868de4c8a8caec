"""The audit log: who changed what, when and from where."""

from collections.abc import Sequence
from typing import Protocol, Self

from everbell.domain.audit import ALL_ENTRIES, AuditEntry, AuditFilter
from everbell.ports.idempotent_responses import Receipt

PURGE_MAX = 2000
"""How many expired rows of a table one call deletes. More would delay the writes of runs."""


class AuditStore(Protocol):
    """The audit log.

    - ``audited`` returns the same store for one change: the entry is stored in the same batch as
      the next change. So no change is stored without its entry, and no entry without its change. A
      method that raises an error or changes nothing stores no entry.
    - The entry's ``id`` is ignored. An empty ``target`` is replaced by the id of the created record
      (with one entry for each), and a missing ``project_id`` by that record's project.
    - Entries are never changed. ``list_audit``: newest first; ``project_ids`` None = all entries,
      else only those of these projects; ``before`` is the last id of the previous page.
    - ``purge_audit`` removes up to ``limit`` entries from before ``before_us``, oldest first.
    """

    def audited(self, entry: AuditEntry, receipt: Receipt | None = None) -> Self:
        """Return the store that records the entry, and the receipt, with its next change."""
        ...

    async def list_audit(
        self,
        project_ids: Sequence[int] | None,
        limit: int,
        before: int | None = None,
        where: AuditFilter = ALL_ENTRIES,
    ) -> list[AuditEntry]:
        """Return entries, newest first."""
        ...

    async def purge_audit(self, before_us: int, limit: int = PURGE_MAX) -> int:
        """Delete old entries, and return how many."""
        ...
