"""A store behind PgBouncer: TLS, changed tables, cancelled calls, other programs."""

import asyncio
import shutil

import asyncpg
import pytest

from everbell.cli.importing.foreign_database import read_rows
from everbell.domain import meta_keys
from everbell.domain.errors import StoreUnavailable
from everbell.stores.postgres import PostgresStore, Tls
from everbell.stores.postgres.checkup import check_up
from everbell.stores.postgres.connection import Target, connect
from everbell.system import SystemClock
from support.contracts.making import NOW, add_job, claimed, end, node
from support.servers.certificates import make_certificates
from support.servers.pgbouncer import pgbouncer
from support.servers.postgres_server import server_user

pytestmark = pytest.mark.requires("postgres", "pgbouncer")

TRANSACTION_MODE = "pool_mode = transaction"
KEY = meta_keys.django_place("shop")


@pytest.fixture
async def pooled_store(postgres_server, url):
    """A store with one connection, through a pooler, to the database of the fixture `con`."""
    database = url.rpartition("/")[2]
    with pgbouncer(postgres_server, TRANSACTION_MODE, database=database) as pooled_url:
        store = await PostgresStore.open(pooled_url, connections=1)
        yield store
        await store.close()


@pytest.fixture(scope="module")
def certificates(postgres_server):
    """A directory with certificates that the pooler's user can read."""
    directory = postgres_server.directory / "pooler-certificates"
    directory.mkdir()
    make_certificates(directory)
    if user := server_user():
        for path in (directory, *directory.iterdir()):
            shutil.chown(path, user)
    return directory


@pytest.fixture(scope="module")
def tls_url(postgres_server, certificates):
    """The URL of a pooler that takes only clients with TLS and a certificate."""
    settings = (
        "client_tls_sslmode = verify-ca",
        f"client_tls_ca_file = {certificates}/ca.pem",
        f"client_tls_cert_file = {certificates}/server.pem",
        f"client_tls_key_file = {certificates}/server.key",
    )
    database = postgres_server.migrated_database()
    with pgbouncer(postgres_server, TRANSACTION_MODE, *settings, database=database) as url:
        yield url.replace("127.0.0.1", "localhost")


def client_files(directory, *, ca):
    return Tls(ca=f"{directory}/{ca}", cert=f"{directory}/node.pem", key=f"{directory}/node.key")


async def test_a_store_works_through_a_pooler_that_requires_tls(tls_url, certificates):
    store = await PostgresStore.open(tls_url, tls=client_files(certificates, ca="ca.pem"))
    try:
        await store.overwrite_meta(KEY, "written")

        assert await store.read_meta(KEY) == "written"
    finally:
        await store.close()


async def test_the_pooler_is_found_through_tls(tls_url, certificates):
    checkup = await check_up(tls_url, client_files(certificates, ca="ca.pem"), SystemClock())

    assert checkup.is_pooled


async def test_a_pooler_with_a_certificate_of_another_authority_is_refused(tls_url, certificates):
    with pytest.raises(StoreUnavailable, match="no trusted connection"):
        await PostgresStore.open(tls_url, tls=client_files(certificates, ca="other.pem"))


async def test_a_column_is_read_with_its_new_type_after_a_migration(pooled_store, con):
    await pooled_store.heartbeat(node())
    await pooled_store.overwrite_meta(KEY, "42")
    await pooled_store.read_meta(KEY)  # the connection keeps this statement, with the type `text`

    await con.execute("ALTER TABLE meta ALTER value TYPE jsonb USING to_jsonb(value)")
    await con.execute("INSERT INTO schema_version SELECT max(number) + 1 FROM schema_version")
    await pooled_store.heartbeat(node())

    assert await pooled_store.read_meta(KEY) == '"42"'


async def test_a_write_after_a_cancelled_call_is_committed(pooled_store, con):
    run = await claimed(pooled_store, await add_job(pooled_store))
    call = asyncio.ensure_future(pooled_store.read_meta(KEY))
    await asyncio.sleep(0)  # the call has sent its BEGIN, and waits for the reply
    call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await call
    await asyncio.sleep(0.2)  # a connection that stayed open would get that reply meanwhile

    # This is a single statement, which doesn't commit a transaction that it finds open.
    await pooled_store.finish([end(run)], NOW)

    assert await con.fetchval("SELECT state FROM ledger") == "succeeded"


async def test_a_statement_that_times_out_releases_its_locks(postgres_server, url, con):
    database = url.rpartition("/")[2]
    with pgbouncer(postgres_server, TRANSACTION_MODE, database=database) as pooled_url:
        shared = await connect(Target(pooled_url))
        with pytest.raises(TimeoutError):
            await shared.fetch("SELECT pg_advisory_xact_lock(900), pg_sleep(50)", timeout=1)
        shared.terminate()

        await con.execute("SET lock_timeout = '10s'")
        assert await con.execute("SELECT pg_advisory_xact_lock(900)") == "SELECT 1"


async def test_an_import_leaves_no_statement_in_a_shared_session(postgres_server):
    with pgbouncer(postgres_server, TRANSACTION_MODE, "default_pool_size = 1") as url:
        await asyncio.to_thread(read_rows, url, "SELECT 1 AS id")

        other = await asyncpg.connect(url, statement_cache_size=0)
        left = await other.fetch("SELECT name FROM pg_prepared_statements")
        await other.close()

    assert left == []
