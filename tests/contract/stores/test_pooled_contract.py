"""The PostgreSQL store obeys the port through PgBouncer in transaction mode."""

import contextlib
import functools
from collections.abc import AsyncIterator, Callable, Iterator

import pytest

from everbell.stores.postgres import PostgresStore
from support import contracts
from support.servers.pgbouncer import pgbouncer
from support.servers.postgres_server import PostgresServer

pytestmark = pytest.mark.requires("postgres", "pgbouncer")

USUAL = {"TestAudit", "TestClaims", "TestCluster", "TestJobs", "TestLedger", "TestResults"}
"""The other contracts only run in `make test-deep`."""

# Each contract becomes a class of tests here, so that a new one can't be forgotten.
for _name, _contract in vars(contracts).items():
    if _name.endswith("Contract"):
        _test_name = f"Test{_name.removesuffix('Contract')}"
        _marks = [] if _test_name in USUAL else [pytest.mark.deep]
        globals()[_test_name] = type(_test_name, (_contract,), {"pytestmark": _marks})


@pytest.fixture(scope="module")
def pooled_url(postgres_server: PostgresServer) -> Iterator[Callable[[str], str]]:
    """Gives the pooler's URL for a direct one. Tests reuse a database, and so its pooler."""
    # The sessions are taken in turns, so a transaction doesn't get that of the previous one.
    settings = ("pool_mode = transaction", "server_round_robin = 1", "min_pool_size = 2")
    with contextlib.ExitStack() as poolers:

        @functools.cache
        def start_pooler(direct_url: str) -> str:
            database = direct_url.rpartition("/")[2]
            return poolers.enter_context(pgbouncer(postgres_server, *settings, database=database))

        yield start_pooler


@pytest.fixture
async def store(
    postgres_server: PostgresServer, pooled_url: Callable[[str], str]
) -> AsyncIterator[PostgresStore]:
    """An empty store behind the pooler."""
    async with postgres_server.empty_store() as direct_url:
        opened = await PostgresStore.open(pooled_url(direct_url))
        yield opened
        await opened.close()
