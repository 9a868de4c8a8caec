"""Checks the jobs and nodes in an rqlite cluster; changes nothing."""

from __future__ import annotations

from msgspec.structs import replace

from everbell.ports.checkup import Checkup
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.replay import Replay
from everbell.stores.sqlite import checkup
from everbell.stores.sqlite.connection import migrations


async def check_up(client: Client) -> Checkup:
    """Check the database; schema 0 = there is none. Raises ConfigError, StoreUnavailable."""
    [version_result] = await client.query([["PRAGMA user_version"]])
    version = int(version_result.rows()[0][0])
    newest = migrations()[-1][0]
    if version != newest:
        return Checkup(schema=version, newest=newest, server=client.where)
    now_us = client.clock.now_us()
    result = await Replay(client).call(lambda sql: checkup.examine(sql, now_us))
    return replace(result, server=client.where)
