"""The life of the node inside a program: from its start, past a failure, to its shutdown."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable

from everbell.core.attempts.functions import is_child_of_run
from everbell.domain.errors import (
    ConflictError,
)
from everbell.integrations.host import Host
from everbell.integrations.outages import report_outage
from everbell.integrations.shutdown import finish_despite_cancellation
from everbell.integrations.storing import Storing
lazy from everbell.bootstrap.embedded import Embedded

log = logging.getLogger("everbell.integrations.app")


class HostedNode:
    """Runs one node at a time. ``start`` starts one, which shuts down when its stack is closed."""

    def __init__(
        self,
        app: Host,
        storing: Storing,
        start: Callable[[contextlib.AsyncExitStack], Awaitable[Embedded]],
    ) -> None:
        self._app = app
        self._storing = storing
        self._start = start
        self.node: Embedded | None = None
        """Set only between the end of the node's start and its shutdown."""

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run a node in this loop until the block ends; see ``Everbell.running``."""
        if self.node is not None:
            raise ConflictError(f"{self._app.name} is already running in this process")
        if self._app.link.is_frozen or is_child_of_run():
            # The test kit has its own node, and the child of a run needs none. Calls still work.
            database = (
                contextlib.nullcontext() if self._app.link.current else self._app.link.opened()
            )
            async with database:
                yield
            return
        started = contextlib.AsyncExitStack()
        try:
            node = await self._start(started)
            self.node = node
            self._app.failure = ""
            failure_watch = asyncio.create_task(self._report_failure(node))
            try:
                yield
            finally:
                # The end of `asyncio.run` cancels every task, so no job is left to wait for.
                are_all_cancelled = failure_watch.cancelling() > 0
                failure_watch.cancel()
                self.node = None
                if are_all_cancelled:
                    await started.aclose()
                else:
                    await finish_despite_cancellation(started.aclose())
        finally:
            # Only now: the jobs that finish during the shutdown may still start runs.
            self._app.link.node = None
            self._storing.cancel_writes()

    async def _report_failure(self, node: Embedded) -> None:
        await node.engine.failed.wait()
        self._app.failure = node.engine.failure
        report_outage(log, "the node inside %s stopped: %s", self._app.name, self._app.failure)
