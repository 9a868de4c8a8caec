"""Resolves host names of callbacks, and checks every address before connecting."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
from concurrent.futures import ThreadPoolExecutor

from aiohttp.abc import AbstractResolver, ResolveResult

from everbell.executors.http.addresses import AddressPolicy, refuse_unless_allowed

DNS_THREADS = 8


class SystemResolver(AbstractResolver):
    """Resolves names with the system's resolver (hosts file, DNS), in separate threads.

    It doesn't use the event loop's shared threads, because a name server that doesn't respond would
    block everything else that uses them.
    """

    def __init__(self) -> None:
        self._threads = ThreadPoolExecutor(DNS_THREADS, thread_name_prefix="everbell-dns")

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        """Return all answers. Raises OSError for an unknown name."""
        loop = asyncio.get_running_loop()
        answers = await loop.run_in_executor(self._threads, _lookup, host, port, family)
        return [
            ResolveResult(
                hostname=host,
                host=str(address),
                port=port,
                family=address_family,
                proto=protocol,
                flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
            )
            for address_family, _kind, protocol, _name, (address, *_) in answers
        ]

    async def close(self) -> None:
        """Stop the threads. Those that wait for a name server stop after its answer."""
        self._threads.shutdown(wait=False, cancel_futures=True)


def _lookup(
    host: str, port: int, family: socket.AddressFamily
) -> list[tuple[socket.AddressFamily, socket.SocketKind, int, str, tuple[str | int | bytes, ...]]]:
    flags = socket.AI_ADDRCONFIG
    return list(socket.getaddrinfo(host, port, family, socket.SOCK_STREAM, 0, flags))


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
