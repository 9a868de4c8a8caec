"""The engines that every contract test runs on."""

from collections.abc import AsyncIterator, Iterator

import pytest

from everbell.ports.store import Store
from everbell.stores.postgres import PostgresStore
from everbell.stores.sqlite import SqliteStore
from support.servers.postgres_server import PostgresServer
from support.servers.rqlite_cluster import RqliteCluster, statistics_script

# The whole suite on three nodes takes a minute of CPU time, so only `make test-deep` runs that.
# It also runs all tests with statistics; `test_rqlite_statistics` has a few for every run.
DEEP_RQLITE = [pytest.mark.requires("rqlite"), pytest.mark.deep]
SERVERS = [
    pytest.param("postgres", marks=pytest.mark.requires("postgres")),
    pytest.param("rqlite", marks=pytest.mark.requires("rqlite")),
    pytest.param("rqlite_three", marks=DEEP_RQLITE),
    pytest.param("rqlite_analyzed", marks=DEEP_RQLITE),
]
FILE = pytest.param("sqlite", marks=pytest.mark.slow)


@pytest.fixture(scope="module")
def rqlite_analyzed() -> Iterator[RqliteCluster]:
    """A separate rqlite node for tests with statistics, so that these reach no other tests."""
    cluster = RqliteCluster()
    yield cluster
    cluster.close()


@pytest.fixture(params=["sqlite-inline", FILE, *SERVERS])
async def store(request: pytest.FixtureRequest) -> AsyncIterator[Store]:
    """An empty store of each engine."""
    opened: Store
    if request.param == "postgres":
        server: PostgresServer = request.getfixturevalue("postgres_server")
        async with server.empty_store() as url:
            opened = await PostgresStore.open(url)
            yield opened
            await opened.close()
        return
    if request.param.startswith("rqlite"):
        name = "rqlite_cluster" if request.param == "rqlite" else request.param
        cluster: RqliteCluster = request.getfixturevalue(name)
        cluster.empty()
        opened = await cluster.open_store()
        if request.param == "rqlite_analyzed":
            cluster.execute(statistics_script(jobs=5, runs=30, queued_runs=1))
    elif request.param == "sqlite-inline":
        opened = SqliteStore.in_memory()
    else:
        opened = await SqliteStore.open(request.getfixturevalue("sqlite_file"))
    yield opened
    await opened.close()
