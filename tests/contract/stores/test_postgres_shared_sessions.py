"""A store and another program take turns in the only session of a pooler."""

import asyncio
import contextlib

import asyncpg
import pytest

from everbell.domain import meta_keys
from everbell.domain.errors import StoreUnavailable
from everbell.stores.postgres import PostgresStore
from everbell.stores.postgres.connection import Target, connect
from everbell.stores.postgres.pool import PAUSE_MAX_S
from support.servers.pgbouncer import PgBouncer
from support.servers.postgres_server import PostgresServer

pytestmark = pytest.mark.requires("postgres", "pgbouncer")

ONE_SESSION = ("pool_mode = transaction", "default_pool_size = 1")
KEY = meta_keys.django_place("shop")
READ_ONLY = "SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY"
FOREIGN_SETTINGS = [
    pytest.param(READ_ONLY, "default_transaction_read_only", "on", id="read-only"),
    pytest.param("SET ROLE pg_monitor", "role", "pg_monitor", id="role"),
    pytest.param(
        "SET SESSION AUTHORIZATION pg_monitor", "session_authorization", "pg_monitor", id="user"
    ),
]


@pytest.fixture
def database(postgres_server):
    return postgres_server.migrated_database()


@pytest.fixture
def pooler(postgres_server, database):
    with contextlib.closing(PgBouncer(postgres_server, *ONE_SESSION, database=database)) as made:
        yield made


@pytest.fixture
async def other_program(pooler):
    con = await asyncpg.connect(pooler.url, statement_cache_size=0)
    yield con
    con.terminate()


@contextlib.asynccontextmanager
async def store_at(url):
    store = await PostgresStore.open(url, connections=1)
    try:
        yield store
    finally:
        await store.close()


@pytest.mark.parametrize(("statement", "name", "value"), FOREIGN_SETTINGS)
async def test_an_open_store_writes_despite_a_setting_which_stays(
    pooler, other_program, statement, name, value
):
    async with store_at(pooler.url) as store:
        await other_program.execute(statement)

        await store.overwrite_meta(KEY, "written")

        assert await store.read_meta(KEY) == "written"
    assert await other_program.fetchval(f"SHOW {name}") == value


@pytest.mark.parametrize(("statement", "name", "value"), FOREIGN_SETTINGS)
async def test_a_store_opens_despite_a_setting_which_stays(
    pooler, other_program, statement, name, value
):
    await other_program.execute(statement)

    async with store_at(pooler.url) as store:
        await store.overwrite_meta(KEY, "written")

    assert await other_program.fetchval(f"SHOW {name}") == value


async def test_commits_stay_durable_if_another_program_gives_that_up(
    postgres_server, database, pooler
):
    postgres_server.sql(f"ALTER DATABASE {database} SET synchronous_commit = on")
    other = await asyncpg.connect(pooler.url, statement_cache_size=0)
    await other.execute("SET synchronous_commit = off")
    other.terminate()

    own = await connect(Target(pooler.url))
    setting = await own.fetchval("SHOW synchronous_commit")
    own.terminate()

    assert setting == "on"


async def test_a_role_that_acts_as_another_keeps_doing_so(postgres_server, database, pooler):
    postgres_server.sql(f"ALTER ROLE postgres IN DATABASE {database} SET role = pg_monitor")

    own = await connect(Target(pooler.url))
    user = await own.fetchval("SELECT current_user")
    own.terminate()

    assert user == "pg_monitor"


@pytest.mark.parametrize("target", ["DATABASE {}", "ROLE postgres IN DATABASE {}"])
async def test_an_open_store_obeys_a_read_only_default(postgres_server, database, pooler, target):
    async with store_at(pooler.url) as store:
        await store.overwrite_meta(KEY, "before")
        alter = f"ALTER {target.format(database)} SET default_transaction_read_only = on"
        postgres_server.sql(alter)
        pooler.console("RECONNECT")  # the setting applies to new sessions

        with pytest.raises(StoreUnavailable, match="read-only"):
            await store.overwrite_meta(KEY, "after")


async def test_a_read_only_database_is_refused_although_another_program_writes(
    postgres_server, database, pooler
):
    postgres_server.sql(f"ALTER DATABASE {database} SET default_transaction_read_only = on")
    other = await asyncpg.connect(pooler.url, statement_cache_size=0)
    await other.execute("SET default_transaction_read_only = off")
    other.terminate()

    with pytest.raises(StoreUnavailable, match="read-only"):
        await PostgresStore.open(pooler.url)


@pytest.mark.slow
async def test_an_open_store_only_waits_when_its_pooler_leads_to_a_standby():
    with contextlib.ExitStack() as stack:
        primary = stack.enter_context(contextlib.closing(PostgresServer()))
        database = primary.migrated_database()
        standby = stack.enter_context(contextlib.closing(PostgresServer(primary=primary.url())))
        pooler = PgBouncer(primary, *ONE_SESSION, database=database)
        stack.callback(pooler.close)

        async with store_at(pooler.url) as store:
            pooler.redirect(standby, *ONE_SESSION)
            with pytest.raises(StoreUnavailable, match="standby"):
                await store.overwrite_meta(KEY, "refused")

            pooler.redirect(primary, *ONE_SESSION)
            await asyncio.sleep(PAUSE_MAX_S)  # the pool pauses after a refused login
            await store.overwrite_meta(KEY, "written")

            assert await store.read_meta(KEY) == "written"
