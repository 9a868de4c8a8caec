"""The order in which this process tries the hosts of a URL.

The driver has one time limit for all hosts, so a silent host would hide those after it.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable
from typing import Any

import asyncpg

from everbell.stores.postgres.url import DriverUrl, for_driver

_NOT_THIS_HOST = (OSError, asyncpg.PostgresError, asyncpg.TargetServerAttributeNotMatched)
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
        raise min(errors, key=_vagueness)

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


def _vagueness(error: Exception) -> int:
    """Rank errors: a refused login says the most, and a standby that only reads says the least."""
    if isinstance(error, asyncpg.PostgresError):
        return 0
    return 1 if isinstance(error, OSError) else 2
