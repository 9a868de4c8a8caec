"""Reports which jobs have changed, so that pages and programs know when to read again."""

import asyncio
import logging
from collections.abc import AsyncGenerator
from typing import NamedTuple

from everbell.domain.errors import StoreError
from everbell.shapes.records import RunOut
from everbell.usecases.cluster.nodes import current_nodes
from everbell.usecases.context import LOCAL, Actor, Services
from everbell.usecases.runs.events import RunEvents, Subscriber

log = logging.getLogger(__name__)

EVERY_S = 2.0
"""Changes are collected for this long."""
IDLE_S = 15.0
"""After this long without a change, an empty report shows that the connection is alive."""
POLL_S = 1.0
PAUSES = 50
"""After each poll for changed runs, wait at least this many times as long as the poll took."""


class Changed(NamedTuple):
    """``jobs``: ids of those with a changed run. ``others``: a definition, hold or node changed."""

    jobs: tuple[int, ...] = ()
    others: bool = False


class Changes:
    """Polls the database once for all followers, and not at all if there are none.

    ``number`` increases with each report, so the dashboard knows when its cached pages are stale.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        self._runs = RunEvents(services, poll_s=POLL_S, pauses=PAUSES)
        self._followers: dict[asyncio.Queue[Changed], Actor] = {}
        self._polling: asyncio.Task[None] | None = None
        self.number = 0

    async def follow(self, actor: Actor) -> AsyncGenerator[Changed]:
        """Yield what the actor may see of each report. Raises ForbiddenError."""
        actor.require("read")
        queue = asyncio.Queue[Changed](1)
        self._followers[queue] = actor
        if self._polling is None or self._polling.done():
            self._polling = asyncio.get_running_loop().create_task(self._poll())
        try:
            while True:
                yield await queue.get()
        finally:
            del self._followers[queue]
            if not self._followers:
                self._polling.cancel()
                self._polling = None

    async def _poll(self) -> None:
        clock = self._services.clock
        project_ids = dict[int, int]()  # by the id of each job with a changed run

        def note(run: RunOut) -> None:
            project_ids[run.job_id] = run.project_id  # type: ignore[attr-defined]

        subscriber = Subscriber(LOCAL, None, note)
        self._runs.add(subscriber)
        try:
            state = await self._state(None)
            reported_s = clock.monotonic()
            while True:
                await clock.sleep(EVERY_S)
                previous = state
                state = await self._state(state)
                if project_ids or previous != state or clock.monotonic() - reported_s >= IDLE_S:
                    self._report(project_ids, others=previous != state)
                    reported_s = clock.monotonic()
                    project_ids.clear()
        finally:
            self._runs.remove(subscriber)

    async def _state(self, previous: object) -> object:
        """Return a value that differs after any change except those of runs."""
        try:
            # Changes of jobs and holds are audited, so the newest entry stands for all of them.
            latest = await self._services.store.list_audit(None, 1)
            nodes = await current_nodes(self._services)
        except StoreError as error:
            log.info("changes are reported later: %s", error)
            return previous
        return latest, [(node.id, node.state) for node in nodes]

    def _report(self, project_ids: dict[int, int], *, others: bool) -> None:
        self.number += 1
        for queue, actor in self._followers.items():
            jobs = tuple(
                job_id for job_id, project_id in project_ids.items() if actor.sees(project_id)
            )
            # A follower that hasn't read the last report has missed something.
            has_missed = queue.full()
            if has_missed:
                queue.get_nowait()
            queue.put_nowait(Changed(jobs, others or has_missed))
