"""Chooses among the hosts of a URL, so that this process never returns to an old primary.

After a failover, the old primary may come back and accept writes too. Each promotion raises the
server's *timeline* number, so among the copies of one database (a *system*), the highest wins.

Each host is tried separately. The driver has one time limit for all hosts, so a silent host would
hide those after it.
"""

import asyncio
import functools
import ssl
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple

import asyncpg

from everbell.stores.postgres.errors import OldPrimary, ReadOnlyPrimary
from everbell.stores.postgres.primary import Timeline
from everbell.stores.postgres.url import DriverUrl, for_driver

FURTHER_HOSTS_S = 0.5
"""How long a new process waits for the other hosts, once a host has accepted writes."""
_ONLY_READS = asyncpg.TargetServerAttributeNotMatched
_NOT_THIS_HOST = (OSError, asyncpg.PostgresError, _ONLY_READS)
"""Another host may still be the primary. OSError includes TimeoutError."""


class Login(NamedTuple):
    """A connection to a host that accepts writes. ``timeline`` None = it is unknown."""

    connection: Any
    timeline: Timeline | None


LogIn = Callable[[DriverUrl], Awaitable[Login]]


class Hosts:
    """A new process asks all hosts at once. Afterwards, it tries them one by one.

    The last good host comes first, and one that was silent comes last. A host that refuses keeps
    its place, because trying it takes no time.

    ``rivals`` has one writable host for each timeline that the first connection saw. If there are
    several, the store checks whether a node still uses an old primary.
    """

    def __init__(self, url: DriverUrl) -> None:
        self._order = url.for_each_host()
        self.are_several = len(self._order) > 1
        self.rivals: list[DriverUrl] = []
        self._last_good: DriverUrl | None = None
        self._highest_timeline_of_system: dict[int, int] = {}

    async def connect(self, log_in: LogIn) -> Any:
        """Return a connection to the primary. Raises the driver's errors, and OldPrimary."""
        if self.are_several and self._last_good is None:
            return await self._connect_to_newest(log_in)
        errors: list[BaseException] = []
        for host in self._order:
            try:
                return self._accept(host, await log_in(host))
            except asyncio.CancelledError:
                self._try_last(host)  # a heartbeat gives up sooner than the limit for a host
                raise
            except _NOT_THIS_HOST as error:
                errors.append(error)
                if isinstance(error, TimeoutError):
                    self._try_last(host)
        raise _most_telling(errors)

    async def _connect_to_newest(self, log_in: LogIn) -> Any:
        """Return a connection to the host with the highest timeline, or else to the first one."""
        hosts = self._order
        tasks: list[asyncio.Future[Login]] = [asyncio.ensure_future(log_in(host)) for host in hosts]
        chosen = None
        try:
            await _wait_for_answers(set(tasks))
            succeeded = [task for task in tasks if _has_succeeded(task)]
            if not succeeded:
                raise _most_telling([task.exception() or OSError() for task in tasks])
            by_timeline = {task.result().timeline: hosts[tasks.index(task)] for task in succeeded}
            self.rivals = list(by_timeline.values())
            chosen = _newest(succeeded)
            return self._accept(hosts[tasks.index(chosen)], chosen.result())
        finally:
            for task in tasks:
                if task is not chosen:
                    task.cancel()
                    task.add_done_callback(_close)

    def _accept(self, host: DriverUrl, login: Login) -> Any:
        """Return the connection, and remember its host. Closes it and raises OldPrimary instead."""
        if login.timeline is not None:
            system, number = login.timeline
            highest = self._highest_timeline_of_system.get(system, number)
            if number < highest:
                login.connection.terminate()
                raise OldPrimary(host.address, number, highest)
            self._highest_timeline_of_system[system] = number
        self._last_good = host
        self._order = [host, *self._others(host)]
        return login.connection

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


async def _wait_for_answers(tasks: set[asyncio.Future[Login]]) -> None:
    """Wait until all logins have ended, but only ``FURTHER_HOSTS_S`` after one has succeeded."""
    pending = tasks
    while pending and not any(map(_has_succeeded, tasks)):
        _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
    if pending:
        await asyncio.wait(pending, timeout=FURTHER_HOSTS_S)


def _has_succeeded(task: asyncio.Future[Login]) -> bool:
    return task.done() and not task.cancelled() and task.exception() is None


def _close(task: asyncio.Future[Login]) -> None:
    if _has_succeeded(task):
        task.result().connection.terminate()


def _newest(logins: Sequence[asyncio.Future[Login]]) -> asyncio.Future[Login]:
    """Return the first login, unless another one of the same system has a higher timeline."""
    newest = logins[0]
    for login in logins[1:]:
        highest = newest.result().timeline
        other = login.result().timeline
        if highest and other and other.system == highest.system and other.number > highest.number:
            newest = login
    return newest


def _most_telling(errors: list[BaseException]) -> BaseException:
    """Return the error to report if no host was good. A refused login or certificate says most."""
    for error in errors:
        if isinstance(error, OldPrimary) or not isinstance(error, _NOT_THIS_HOST):
            return error
    refusals = [
        error for error in errors if isinstance(error, asyncpg.PostgresError | ssl.SSLError)
    ]
    unreachable = [error for error in errors if not isinstance(error, _ONLY_READS)]
    read_only = [error for error in errors if isinstance(error, ReadOnlyPrimary)]
    if refusals or read_only:
        return (refusals or read_only)[0]
    # Report the first error, unless standbys and unreachable hosts are mixed.
    if len(unreachable) in {0, len(errors)}:
        return errors[0]
    cause = str(unreachable[0]) or "timed out"
    return OSError(f"only a standby answers, and it isn't promoted; another host: {cause}")
