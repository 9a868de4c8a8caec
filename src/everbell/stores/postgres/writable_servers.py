"""Lists the servers of a URL that accept writes. There should be only one."""

import asyncio
import contextlib
from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

import asyncpg

from everbell.domain.cluster.primaries import WritableServer
from everbell.stores.conditions import IS_LIVING
from everbell.stores.postgres.connection import QUICK_S, Target, connect
from everbell.stores.postgres.hosts import Hosts, hosts_of
from everbell.stores.postgres.pool import FAILURES
from everbell.stores.postgres.primary import read_timeline
from everbell.stores.postgres.url import DriverUrl, for_driver

_HAS_LIVE_NODE = f"""
    SELECT EXISTS (
        SELECT FROM nodes
        WHERE {IS_LIVING} AND NOT 'agent' = ANY (roles)
        AND lease_until_us >= extract(epoch FROM clock_timestamp()) * 1e6
    )
"""


class _Answer(NamedTuple):
    started_at: datetime
    server: WritableServer


class PostgresPrimaries:
    """Implements ``everbell.ports.primaries.Primaries``."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self.writable: Sequence[WritableServer] = ()

    async def probe(self) -> None:
        """See Primaries."""
        self.writable = await list_writable_servers(self._target)

    async def probe_rivals(self) -> None:
        """Like ``probe``, but ask only hosts that had different timelines at the first connection.

        That connection has tried all hosts, and may have waited for one that is down. Normally it
        found only one primary, so a command that opens the store needn't ask or wait again.
        """
        hosts = hosts_of(self._target.url)
        self.writable = await list_writable_servers(self._target, hosts.rivals)
        if len(self.writable) <= 1:
            # The conflict is over. Forget it, because a web application opens the store again for
            # each call, and would ask these hosts every time.
            hosts.rivals = []


async def list_writable_servers(
    target: Target, hosts: Sequence[DriverUrl] | None = None
) -> list[WritableServer]:
    """Return the different servers that answer and accept writes; nothing for a single host.

    ``hosts``: those to ask; None = all in the URL.
    """
    if hosts is None:
        hosts = for_driver(target.url).for_each_host()
    if len(hosts) <= 1:
        return []
    answers = await asyncio.gather(*(_ask(target, host) for host in hosts))
    # Two hosts may be poolers in front of the same server, so the servers' starts are compared.
    servers = {answer.started_at: answer.server for answer in answers if answer is not None}
    return list(servers.values())


async def _ask(target: Target, host: DriverUrl) -> _Answer | None:
    """Return what a host says about itself; None = it is unreachable or only reads."""
    with contextlib.suppress(*FAILURES):
        # `connect` raises unless the host accepts writes. With its own `Hosts`, the answer doesn't
        # change which host this process uses. `is_first=False` skips the checks of the settings.
        con = await connect(target, is_first=False, hosts=Hosts(host))
        try:
            async with asyncio.timeout(QUICK_S):
                return await _read_answer(con, host.address)
        finally:
            con.terminate()
    return None


async def _read_answer(con: Any, address: str) -> _Answer:
    started_at = await con.fetchval("SELECT pg_postmaster_start_time()")
    timeline = await read_timeline(con)
    try:
        has_live_node = await con.fetchval(_HAS_LIVE_NODE)
    except asyncpg.SyntaxOrAccessError:  # such as a server without Everbell's tables
        has_live_node = False
    server = WritableServer(
        address=address,
        system=timeline.system if timeline else 0,
        timeline=timeline.number if timeline else 0,
        has_live_node=has_live_node,
    )
    return _Answer(started_at, server)
