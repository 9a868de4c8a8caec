"""Stores the jobs that a program declares after its start, and chooses their time zones.

``deployment`` stores the jobs that a node starts with.
"""

import asyncio
import logging
from concurrent.futures import Future
from typing import Any

from everbell.domain.errors import (
    EverbellError,
    StoreError,
)
from everbell.integrations import declare
from everbell.integrations.deployment import Deployment
from everbell.integrations.host import Host
from everbell.integrations.job import AppJob
from everbell.integrations.link import Attached, running_loop
from everbell.integrations.sync import StoredJobs
from everbell.ports.observer import Change
from everbell.usecases.context import Services

log = logging.getLogger("everbell.integrations.app")


class Storing:
    """Writes for one program. ``jobs`` is the program's own dictionary, and loses refused jobs."""

    def __init__(
        self, app: Host, jobs: dict[str, AppJob[..., Any]], deployment: Deployment
    ) -> None:
        self._app = app
        self._jobs = jobs
        self._deployment = deployment
        # The fields of the jobs that name no time zone, and the jobs that were warned about.
        self._without_zone: dict[str, dict[str, Any]] = {}
        self._keeping_zone: set[str] = set()
        # The writes, still in progress, of jobs that were added after the start.
        self._writes: set[Future[None]] = set()

    @property
    def has_jobs_without_zone(self) -> bool:
        """Whether the time zone of some job depends on ``server.timezone``."""
        return bool(self._without_zone)

    def leave_zone_open(self, name: str, body: dict[str, Any]) -> None:
        """Keep the fields of a job that names no time zone, for ``choose_zones``."""
        self._without_zone[name] = body

    async def choose_zones(self, services: Services, names: list[str]) -> None:
        """Give ``server.timezone`` to new jobs that name no zone. Stored jobs keep theirs."""
        server_zone = services.settings.server.timezone
        names = [name for name in names if name in self._without_zone]
        stored = await StoredJobs(services, self._app.name, self._app.project).named(names)
        for name in names:
            job = self._jobs[name]
            zone = stored[name].definition.timezone if name in stored else server_zone
            if zone != job.draft.definition.timezone:
                job.draft = declare.checked_draft(self._without_zone[name], self._app.project, zone)
            if zone != server_zone and job.schedule and name not in self._keeping_zone:
                self._keeping_zone.add(name)
                text = "job %s keeps the time zone %s, although server.timezone is %s; %s"
                log.warning(text, name, zone, server_zone, "set timezone=... in its code to choose")

    def store_soon(self, name: str, node: Attached) -> None:
        """Let the node's loop store a job that was added after the start, from any thread."""
        work = self._store_late(name, node.services)
        if node.drive is not None and running_loop() is not node.loop:
            node.drive(work)  # the test kit's loop only runs when it is driven
            return
        future = asyncio.run_coroutine_threadsafe(work, node.loop)
        self._writes.add(future)
        future.add_done_callback(self._writes.discard)

    async def _store_late(self, name: str, services: Services) -> None:
        """Store one job. Retry while the database is unavailable, and drop a job it refuses."""
        while True:
            try:
                await self.choose_zones(services, [name])
                self._deployment.on_jobs_changed()
                stored = StoredJobs(services, self._app.name, self._app.project)
                await stored.store({name: self._jobs[name].draft})
                services.signals.changed(Change(functions=True))
                await self._deployment.late_jobs.note_added(services, name)
            except StoreError as error:
                log.warning("job %s is not stored yet: %s", name, error.message)
                await services.clock.sleep(services.settings.node.lease)
                continue
            except EverbellError:
                log.exception("job %s can't be stored, so it doesn't run", name)
                self._without_zone.pop(name, None)
                # `deployment` may store all jobs again, and this one would make that fail too.
                del self._jobs[name]
                self._deployment.on_jobs_changed()
            return

    async def wait_until_stored(self) -> None:
        """Wait a while for the jobs that were added after the start."""
        storing = [asyncio.wrap_future(future) for future in self._writes.copy()]
        if storing:
            await asyncio.wait(storing, timeout=self._app.services.settings.node.lease)

    async def store_missing(self, services: Services) -> None:
        """Create the declared jobs that aren't stored yet, and leave the others as they are."""
        stored = StoredJobs(services, self._app.name, self._app.project)
        drafts = self._app.drafts
        missing = (await stored.compare(drafts)).created
        await stored.store({name: drafts[name] for name in missing})

    def cancel_writes(self) -> None:
        """Cancel the writes in progress, because their node has stopped."""
        for future in self._writes.copy():
            future.cancel()

    def detach(self) -> set[Future[None]]:
        """Drop and return the writes in progress, which belong to the parent after a fork."""
        inherited = self._writes
        self._writes = set()
        return inherited
