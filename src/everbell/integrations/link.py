"""Carries a program's calls to the database, from any thread, event loop or process.

A call is a coroutine that uses the program's ``Services``, such as ``JOB.run_now()``. Database
connections belong to one event loop, so ``Link`` chooses where the call runs:

- If this process has a node, the call runs on the node's loop.
- If it has none, the database is opened for this one call, and closed afterwards.
- Under the test kit, the loop stands still between calls. The caller's thread drives it: it runs
  the loop until the call has ended.
"""

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextvars import ContextVar
from typing import Any, NamedTuple, cast

from everbell.bootstrap.loops import run_in_new_loop
from everbell.domain.errors import ConflictError
lazy from everbell.usecases.context import Services


class Attached(NamedTuple):
    """Services, and the loop to which their connections belong.

    ``drive`` runs a coroutine on a loop that stands still between calls, as in the test kit.
    """

    services: "Services"  # noqa: UP037  (NamedTuple would run the lazy import)
    loop: asyncio.AbstractEventLoop
    drive: Callable[[Coroutine[Any, Any, Any]], Any] | None = None


class Link:
    """Uses the node of this process. A process without a node opens the database for each call.

    ``wait_for_node`` blocks while a node is starting. It raises ConflictError if the node was never
    started, has stopped, has failed, or takes too long to start. It raises no error in a process
    that is not meant to run a node, such as a web server's master or a helper.
    """

    def __init__(
        self,
        wait_for_node: Callable[[], None],
        open_services: Callable[[], contextlib.AbstractAsyncContextManager[Services]],
    ) -> None:
        self.node: Attached | None = None
        self._wait_for_node = wait_for_node
        self._open_services = open_services
        # Set inside of `opened`, and only for the task that has opened the database.
        self._opened: ContextVar[Attached | None] = ContextVar("everbell_opened", default=None)

    @property
    def current(self) -> Attached | None:
        """The services that the calling code can use now: those it opened, or the node's."""
        return self._opened.get() or self.node

    @property
    def is_frozen(self) -> bool:
        """Whether the test kit runs the program, on a loop that stands still between calls.

        The application then starts no node of its own.
        """
        return self.node is not None and self.node.drive is not None

    @contextlib.asynccontextmanager
    async def opened(self) -> AsyncIterator[None]:
        """Open the database, without a node, for the calls in the block."""
        async with self._open_services() as services:
            token = self._opened.set(Attached(services, asyncio.get_running_loop()))
            try:
                yield
            finally:
                self._opened.reset(token)

    def call[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine that uses the services, and block until it ends."""
        callers_loop = running_loop()
        with _closed_on_error(work):
            if self.current is None:
                self._wait_for_node()
            attached = self.current
            needs_this_thread = attached is None or attached.loop is callers_loop
            if callers_loop is not None and needs_this_thread:
                raise ConflictError(
                    "a synchronous call from the event loop would block it",
                    hint="await the async method instead",
                )
        if attached is None:
            return run_in_new_loop(self._without_node(work))
        if attached.drive is not None:
            return cast("T", attached.drive(work))
        return asyncio.run_coroutine_threadsafe(work, attached.loop).result()

    async def perform[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Await a coroutine that uses the services, from any event loop."""
        if self.current is None:
            with _closed_on_error(work):
                await asyncio.to_thread(self._wait_for_node)
        attached = self.current
        if attached is None:
            return await self._without_node(work)
        if attached.loop is asyncio.get_running_loop():
            return await work
        if attached.drive is not None:
            return cast("T", attached.drive(work))
        on_nodes_loop = asyncio.run_coroutine_threadsafe(work, attached.loop)
        return await asyncio.wrap_future(on_nodes_loop)

    async def _without_node[T](self, work: Coroutine[Any, Any, T]) -> T:
        with contextlib.closing(work):
            async with self.opened():
                return await work


def with_services[F: Callable[..., Coroutine[Any, Any, Any]]](method: F) -> F:
    """Let an async method use ``self.app.services``, wherever it is awaited."""

    @functools.wraps(method)
    async def perform(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        return await self.app.link.perform(method(self, *args, **kwargs))

    return cast("F", perform)


def running_loop() -> asyncio.AbstractEventLoop | None:
    """Return the event loop that runs the calling code, if there is one."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        return None


@contextlib.contextmanager
def _closed_on_error(work: Coroutine[Any, Any, Any]) -> Iterator[None]:
    """Avoid Python's warning that the coroutine was never awaited."""
    try:
        yield
    except BaseException:
        work.close()
        raise
