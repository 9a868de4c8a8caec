"""Drops the cached jobs that a node no longer needs: deleted ones, and finished one-time jobs.

Any process may delete a job, and nothing says which one it was. So this service asks the database
about all cached jobs, one page at a time. It reads no definitions. Every node runs it.
It also notices the new names of projects.
"""

from everbell.engine.base.service import Service
from everbell.engine.job_cache.catalog import Catalog
from everbell.ports.clock import Clock

PAGE = 1000
"""How many jobs one query asks about."""
PAGE_PAUSE_S = 0.1
"""Pause before the next page, so that a large cache doesn't delay runs."""


class CatalogCleanup(Service):
    """Checks each cached job once in a period."""

    name = "catalog"
    period_s = 300.0
    """The cache has its own limit, and projects are rarely renamed, so this isn't urgent."""

    def __init__(self, clock: Clock, catalog: Catalog) -> None:
        super().__init__(clock)
        self._catalog = catalog
        self._unchecked_ids: list[int] = []

    async def step(self) -> float:
        """Check one page of jobs; return the seconds until the next one."""
        if not self._unchecked_ids:
            self._unchecked_ids = self._catalog.job_ids()
        if self._unchecked_ids:
            await self._catalog.forget_unneeded(self._unchecked_ids[-PAGE:])
            del self._unchecked_ids[-PAGE:]
        if self._unchecked_ids:
            return PAGE_PAUSE_S
        self._catalog.forget_unused_projects()
        await self._catalog.refresh_projects()
        await self._catalog.allowed_hosts.read_all()
        return self.period_s
