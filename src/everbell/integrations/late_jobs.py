"""One process's view of the jobs that its program adds after the start.

Suppose that a startup handler adds a billing job for each customer. At every start, these *late
jobs* are stored, but not in the code yet. Disabling them would drop their queued runs, and running
them could bill a removed customer. So the database has a record of the program's late jobs
(``core.late_jobs``). One that no process has is *missing*: it doesn't run, and is only disabled if
the program doesn't add it again in time. ``Deployment`` decides when a job is missing.
"""

import asyncio
from collections.abc import Callable

from everbell.core import late_jobs
from everbell.core.late_jobs import AWAITED_US, PRESENT, LateJobs
from everbell.domain.times import US
from everbell.integrations.host import Host
from everbell.integrations.sync import StoredJobs
from everbell.ports.observer import Change
from everbell.usecases.context import Services

ADDING_US = 60 * US
"""How long each start has to add a job, even if the job was already missing at an earlier one."""


class LateJobsRecord:
    """The late jobs of one program.

    ``may_retire`` receives a job's name, and returns whether the job may be disabled when the code
    lacks it. A job that may not is never treated as missing.

    All processes write the same record without a lock. If one overwrites what another has just
    written, that other process writes it again at its next ``refresh``.
    """

    def __init__(self, app: Host, may_retire: Callable[[str], bool]) -> None:
        self._app = app
        self._may_retire = may_retire
        self.missing: set[str] = set()
        """The names of the late jobs that no process has. They don't run."""
        self._started_us = 0
        self._jobs: LateJobs = {}
        """The record as last read or written. For each late job, it has ``PRESENT``, or the time
        (us) since which the job has been missing."""
        self._declared_at_start: set[str] = set()
        self._added: set[str] = set()
        """The jobs that this process has added after its start, and has finished storing."""
        self._writing = asyncio.Lock()

    async def load(self, services: Services, *, is_node: bool) -> None:
        """Read the record at a start. A node also notes which of the jobs it has."""
        self._started_us = services.clock.now_us()
        self._writing = asyncio.Lock()  # this start may have another event loop
        self._declared_at_start = set(self._app.drafts)
        # Without a node, the change is `dict`, a plain copy, so nothing is written.
        await self._update(services, self._with_own_jobs if is_node else dict)

    async def refresh(self, services: Services) -> None:
        """Read what other processes have noted, and note again which jobs this one has."""
        async with self._writing:
            await self._update(services, self._with_own_jobs)

    async def note_added(self, services: Services, name: str) -> None:
        """Record a job that the program has added and stored after its start."""
        self._added.add(name)
        async with self._writing:  # one write then covers all that were added meanwhile
            if self._jobs.get(name) != PRESENT:
                await self._update(services, self._with_own_jobs)

    async def note_missing(self, services: Services, names: set[str]) -> None:
        """Record that no process has these jobs. One that was already missing keeps its time."""
        newly_missing = dict.fromkeys(names - self.missing, services.clock.now_us())
        if newly_missing:
            async with self._writing:
                await self._update(services, lambda jobs: self._with_own_jobs(jobs | newly_missing))

    async def forget(self, services: Services, names: set[str]) -> None:
        """Drop the entries of jobs that were retired or deleted."""
        if not names.isdisjoint(self._jobs):
            async with self._writing:
                await self._update(services, lambda jobs: _without(jobs, names))

    def is_awaited(self, name: str, now_us: int) -> bool:
        """Return whether the program may still add a job that it lacks now."""
        if name not in self.missing:
            # A late job that isn't recorded as missing yet still has its whole wait ahead.
            return name in self._jobs
        return now_us < max(self._jobs[name] + AWAITED_US, self._started_us + ADDING_US)

    def _with_own_jobs(self, stored: LateJobs) -> LateJobs:
        """Return the record with the late jobs that this process has marked as present."""
        # A job that the program has added again only counts once it is stored. Until then, the
        # database has the arguments from an earlier start, and the job would run with those.
        present = self._added | (self._declared_at_start & stored.keys())
        return stored | dict.fromkeys(present, PRESENT)

    async def _update(self, services: Services, change: Callable[[LateJobs], LateJobs]) -> None:
        """Read the record, apply ``change``, and write the result if it differs."""
        program = self._app.name
        project_id = await StoredJobs(services, program, self._app.project).project_id()
        if project_id is None:
            return
        stored = await late_jobs.read(services.store, project_id, program)
        wanted = change(stored)
        if wanted != stored:
            await late_jobs.write(services.store, project_id, program, wanted)
        self._jobs = wanted
        self._inform_node(services)

    def _inform_node(self, services: Services) -> None:
        """Let this process's node stop the missing jobs, and run those that have returned."""
        jobs = self._jobs
        were_missing = self.missing
        self.missing = {name for name in jobs if jobs[name] != PRESENT and self._may_retire(name)}
        self._app.functions.late_jobs[self._app.name] = set(jobs)
        self._app.functions.missing_jobs[self._app.name] = self.missing

        if self.missing - were_missing:
            services.signals.changed(Change(lost_functions=True))
        if were_missing - self.missing:
            # Other nodes learn from a heartbeat that this node has other jobs now. Send one early,
            # so that they don't record the job as missing again.
            services.signals.changed(Change(functions=True, nodes=True))


def _without(jobs: LateJobs, names: set[str]) -> LateJobs:
    return {name: missing_us for name, missing_us in jobs.items() if name not in names}
