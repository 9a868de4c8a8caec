"""The order in which this process tries the hosts of a URL.

The driver has one time limit for all hosts, so a silent host would hide those after it.
"""

from __future__ import annotations

import asyncio
import functools
import ssl
from collections.abc import Awaitable, Callable
from typing import Any

import asyncpg

from everbell.stores.postgres.url import DriverUrl, for_driver

_ONLY_READS = asyncpg.TargetServerAttributeNotMatched
_NOT_THIS_HOST = (OSError, asyncpg.PostgresError, _ONLY_READS)
"""Another host may still be the primary. OSError includes TimeoutError."""


class Hosts:
    """The last good host comes first, and one that was silent comes last.

    A host that refuses keeps its place, because trying it takes no time.
    """

    def __init__(self, url: DriverUrl) -> None:
        self._order = url.for_each_host()
        self._last_good: DriverUrl | None = None

    async def connect(self, log_in: Callable[[DriverUrl], Awaitable[Any]]) -> Any:
        """Return a connection to the first host that accepts writes. Raises the driver's errors."""
        errors: list[Exception] = []
        for host in self._order:
            try:
                connection = await log_in(host)
            except asyncio.CancelledError:
                self._try_last(host)  # a heartbeat gives up sooner than the limit for a host
                raise
            except _NOT_THIS_HOST as error:
                errors.append(error)
                if isinstance(error, TimeoutError):
                    self._try_last(host)
            else:
                self._last_good = host
                self._order = [host, *self._others(host)]
                return connection
        raise _most_telling(errors)

    def on_silence(self) -> None:
        """Note that the open connections get no answer."""
        if self._last_good is not None:
            self._try_last(self._last_good)

    def _try_last(self, host: DriverUrl) -> None:
        self._order = [*self._others(host), host]

    def _others(self, host: DriverUrl) -> list[DriverUrl]:
        return [other for other in self._order if other != host]


@functools.cache
def hosts_of(url: str) -> Hosts:
    """Return the hosts of a URL, which all connections of this process share."""
    return Hosts(for_driver(url))


def _most_telling(errors: list[Exception]) -> Exception:
    """Return the error to report if no host was good. A refused login or certificate says most."""
    refusals = [
        error for error in errors if isinstance(error, asyncpg.PostgresError | ssl.SSLError)
    ]
    unreachable = [error for error in errors if not isinstance(error, _ONLY_READS)]
    if refusals or len(unreachable) in {0, len(errors)}:
        return (refusals or errors)[0]
    cause = str(unreachable[0]) or "timed out"
    return OSError(f"only a standby answers, and it isn't promoted; another host: {cause}")
