"""Records which jobs this program adds after its start; see ``core.late_jobs``."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from everbell.core import late_jobs
from everbell.core.late_jobs import AWAITED_US, PRESENT, LateJobs
from everbell.domain.job import US
from everbell.integrations.host import Host
from everbell.integrations.sync import StoredJobs
from everbell.usecases.context import Services

ADDING_US = 60 * US
"""Each start has this long to add a job, even if an earlier one has ended before it did."""


class LateJobsRecord:
    """The entries of one program. Its processes may overwrite each other, but write the same."""

    def __init__(self, app: Host) -> None:
        self._app = app
        self._started_us = 0
        self._jobs: LateJobs = {}
        self._added: set[str] = set()
        self._writing = asyncio.Lock()

    async def load(self, services: Services, *, is_node: bool) -> None:
        """Read the entries at a start. A node also notes which of the jobs it lacks."""
        self._started_us = services.clock.now_us()
        self._writing = asyncio.Lock()  # this start may have another event loop
        await self._update(services, self._as_seen_here if is_node else dict)
        awaited = self._jobs.keys() - self._app.drafts.keys()
        self._app.functions.awaited_jobs |= {(self._app.name, name) for name in awaited}

    async def refresh(self, services: Services) -> None:
        """Read the entries again, because another process may have added a job."""
        async with self._writing:
            await self._update(services, dict)

    async def note_added(self, services: Services, name: str) -> None:
        """Remember a job that the program has added after its start."""
        self._added.add(name)
        async with self._writing:  # one write then covers all that were added meanwhile
            if self._jobs.get(name) != PRESENT:
                await self._update(services, self._as_seen_here)

    async def forget(self, services: Services, names: set[str]) -> None:
        """Drop the entries of retired jobs."""
        if not names.isdisjoint(self._jobs):
            async with self._writing:
                await self._update(services, lambda jobs: _without(jobs, names))

    def is_awaited(self, name: str, now_us: int) -> bool:
        """Return whether the program may still add a job that it lacks now."""
        if name not in self._jobs:
            return False
        missing_us = self._jobs[name] or self._started_us
        return now_us < max(missing_us + AWAITED_US, self._started_us + ADDING_US)

    def _as_seen_here(self, stored: LateJobs) -> LateJobs:
        declared = self._app.drafts.keys()
        missing = {name: stored[name] or self._started_us for name in stored.keys() - declared}
        present = declared & (stored.keys() | self._added)
        return missing | dict.fromkeys(present, PRESENT)

    async def _update(self, services: Services, change: Callable[[LateJobs], LateJobs]) -> None:
        program = self._app.name
        project_id = await StoredJobs(services, program, self._app.project).project_id()
        if project_id is None:
            return
        stored = await late_jobs.read(services.store, project_id, program)
        wanted = change(stored)
        if wanted != stored:
            await late_jobs.write(services.store, project_id, program, wanted)
        self._jobs = wanted


def _without(jobs: LateJobs, names: set[str]) -> LateJobs:
    return {name: missing_us for name, missing_us in jobs.items() if name not in names}
