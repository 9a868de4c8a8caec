"""Resolves host names of callbacks, and checks every address before connecting."""

import asyncio
import ipaddress
import socket
import threading
from concurrent.futures import Future
from functools import partial

from aiohttp.abc import AbstractResolver, ResolveResult
from msgspec import Struct

from everbell.domain.address_policy import AddressPolicy
from everbell.executors.http.addresses import refuse_unless_allowed
from everbell.executors.http.connections import SENDING

LOOKUPS_MAX = 500
"""Names looked up at once. A silent name holds a thread and a socket for ten seconds or more, and
other names wait only if this many are silent."""


class NoThreadError(RuntimeError):
    """A name wasn't looked up, because the node can't start another thread."""


class _Query(Struct, frozen=True, kw_only=True):
    host: str
    family: socket.AddressFamily


class SystemResolver(AbstractResolver):
    """Resolves names with the system's resolver (hosts file, DNS).

    Callers share the running lookup of a name, but no answer is cached. Each lookup has its own
    daemon thread, so a silent name server delays neither other names nor the process's exit.
    """

    def __init__(self) -> None:
        self._lookups: dict[_Query, asyncio.Task[list[ResolveResult]]] = {}
        self._free_threads = asyncio.Semaphore(LOOKUPS_MAX)

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Return all answers. Raises OSError for an unknown name."""
        query = _Query(host=host, family=family)
        lookup = self._lookups.get(query)
        if lookup is None:
            lookup = asyncio.create_task(self._look_up_in_thread(query))
            lookup.add_done_callback(partial(self._on_ended, query))
            self._lookups[query] = lookup
        await asyncio.wait({lookup})  # a cancelled caller leaves the lookup to the others
        return [{**answer, "port": port} for answer in lookup.result()]

    async def close(self) -> None:
        """Abandon the running lookups. Their threads end when the system's resolver returns."""
        lookups = list(self._lookups.values())
        for lookup in lookups:
            lookup.cancel()
        if lookups:
            await asyncio.wait(lookups)

    async def _look_up_in_thread(self, query: _Query) -> list[ResolveResult]:
        async with self._free_threads:
            result: Future[list[ResolveResult]] = Future()
            result.set_running_or_notify_cancel()
            thread = threading.Thread(
                target=_deliver, args=(query, result), name="everbell-dns", daemon=True
            )
            try:
                thread.start()
            except RuntimeError:
                raise NoThreadError from None
            return await asyncio.wrap_future(result)

    def _on_ended(self, query: _Query, lookup: asyncio.Task[list[ResolveResult]]) -> None:
        del self._lookups[query]
        if not lookup.cancelled():
            lookup.exception()  # otherwise asyncio logs the error if all callers have timed out


def _deliver(query: _Query, result: Future[list[ResolveResult]]) -> None:
    try:
        result.set_result(_look_up(query))
    except Exception as error:  # noqa: BLE001 - the thread's boundary; the callers get the error
        result.set_exception(error)


def _look_up(query: _Query) -> list[ResolveResult]:
    flags = socket.AI_ADDRCONFIG
    answers = socket.getaddrinfo(query.host, 0, query.family, socket.SOCK_STREAM, 0, flags)
    return [
        ResolveResult(
            hostname=query.host,
            host=str(address),
            port=0,
            family=family,
            proto=protocol,
            flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
        )
        for family, _kind, protocol, _name, (address, *_) in answers
    ]


class TrackingResolver(AbstractResolver):
    """Records which name the current request waits for, so that a timeout can say so."""

    def __init__(self, inner: AbstractResolver) -> None:
        self._inner = inner

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Return the inner resolver's answers. After a cancellation, the name stays pending."""
        sending = SENDING.get()
        sending.pending_name = host
        try:
            answers = await self._inner.resolve(host, port, family)
        except OSError:
            sending.pending_name = None  # a proxy may still know the name
            raise
        sending.pending_name = None
        return answers

    async def close(self) -> None:
        """Close the inner resolver."""
        await self._inner.close()


class GuardedResolver(AbstractResolver):
    """Resolves a name once and checks every address.

    The connector uses exactly these addresses, so a name can't change its answer after the check
    (DNS rebinding). Nothing is cached: every connection is checked again. Hosts that are addresses
    aren't resolved; ``addresses.check_literal`` checks them.
    """

    def __init__(self, policy: AddressPolicy, inner: AbstractResolver) -> None:
        self._policy = policy
        self._inner = inner

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Return the checked addresses. Raises RefusedError, or OSError for an unknown name."""
        answers = await self._inner.resolve(host, port, family)
        addresses = [ipaddress.ip_address(answer["host"].partition("%")[0]) for answer in answers]
        refuse_unless_allowed(host, addresses, self._policy)
        return answers

    async def close(self) -> None:
        """Close the inner resolver."""
        await self._inner.close()
