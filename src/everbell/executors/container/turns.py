"""Lets a restart and the other runs in a container take turns.

A job every five minutes and a restart at 04:00 are due together every night, and the restart would
kill that job's command. So a restart waits until no other run uses the container, and new runs wait
while it restarts. Only the runs of this process are known here.
"""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Coroutine, Iterator
from typing import Any


class Turns:
    """What this process is doing in each container, by the container's id."""

    def __init__(self) -> None:
        self._job_names = defaultdict[str, list[str]](list)
        self._restarting: set[str] = set()
        self._requests: dict[str, asyncio.Task[None]] = {}

    def is_restarting(self, container_id: str) -> bool:
        """Return whether a run is restarting a container, or the engine is still doing so."""
        return container_id in self._restarting or container_id in self._requests

    def obstacle(self, container_id: str) -> str:
        """Return what a restart must wait for, such as "the job dump"; "" = nothing."""
        if self.is_restarting(container_id):
            return "another restart"
        job_names = self._job_names.get(container_id)
        return f"the job {job_names[0]}" if job_names else ""

    @contextlib.contextmanager
    def using(self, container_id: str, job_name: str) -> Iterator[None]:
        """Make restarts of a container wait."""
        self._job_names[container_id].append(job_name)
        try:
            yield
        finally:
            self._job_names[container_id].remove(job_name)
            if not self._job_names[container_id]:
                del self._job_names[container_id]

    @contextlib.contextmanager
    def restarting(self, container_id: str) -> Iterator[None]:
        """Make all other runs in a container wait. There must be no ``obstacle``."""
        self._restarting.add(container_id)
        try:
            yield
        finally:
            self._restarting.remove(container_id)

    async def complete(self, container_id: str, request: Coroutine[Any, Any, None]) -> None:
        """Await the request for a restart. If the caller is cancelled, the request continues."""

        def on_done(task: asyncio.Task[None]) -> None:
            del self._requests[container_id]
            if not task.cancelled():
                task.exception()  # otherwise asyncio logs an error that has no caller left

        task = asyncio.create_task(request)
        self._requests[container_id] = task
        task.add_done_callback(on_done)
        await asyncio.shield(task)

    async def close(self) -> None:
        """End the requests that have outlasted their attempts."""
        requests = list(self._requests.values())
        for request in requests:
            request.cancel()
        await asyncio.gather(*requests, return_exceptions=True)
