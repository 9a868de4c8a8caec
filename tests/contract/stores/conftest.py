"""Fixtures for tests of one engine."""

import time
from collections.abc import AsyncIterator
from typing import Any

import asyncpg
import pytest

from everbell.stores.postgres.queries import cluster, days
from support.contracts.making import NOW
from support.servers.postgres_server import PostgresServer


@pytest.fixture
def url(postgres_server: PostgresServer) -> str:
    """A separate PostgreSQL database: partitions stay when rows are deleted."""
    return postgres_server.url(postgres_server.migrated_database())


@pytest.fixture
async def con(url: str) -> AsyncIterator[Any]:
    """A connection to it beside the store's."""
    opened = await asyncpg.connect(url, server_settings={"search_path": "everbell"})
    yield opened
    await opened.close()


@pytest.fixture(autouse=True)
def _now_is_near(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the days around NOW have partitions, however long ago NOW is by the server's clock."""
    since = int(time.time()) // 86_400 - NOW // days.DAY_US
    monkeypatch.setattr(days, "NEAR", days.NEAR + since)


@pytest.fixture(autouse=True)
def _leases_are_not_real_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a heartbeat wait for its reply, even if the lease that it stores has already ended.

    These tests make up the time, and their leases are often a few microseconds long. A heartbeat
    waits for half its lease in real time, so it would get only the minimum, which a busy machine
    can exceed. ``test_postgres_silence`` tests that deadline.
    """
    monkeypatch.setattr(cluster, "MIN_TIMEOUT_S", 30.0)
