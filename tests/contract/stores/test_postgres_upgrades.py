"""The schema of each release, made from its own files, is upgraded to that of a new database."""

import asyncpg
import pytest

from everbell.stores.postgres import PostgresStore, schema
from support.servers.postgres_schema import dump, functions_in, migrated
from support.versions.releases import PREVIOUS, RELEASE_1_13, RELEASES, postgres_migrations

pytestmark = pytest.mark.requires("git-history")

MIGRATIONS = schema.migrations()
NEWEST = MIGRATIONS[-1][0]


async def upgrade(server, name):
    store = await PostgresStore.open(server.url(name))
    await store.close()


async def upgrade_until_interrupted(server, name, *, at):
    """Start an upgrade whose connection is lost at the end of the migration ``at``."""
    scripts = dict(MIGRATIONS)
    scripts[at] += "\nSELECT pg_terminate_backend(pg_backend_pid());"
    con = await asyncpg.connect(server.url(name), server_settings={"search_path": "everbell"})
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(schema, "migrations", lambda: tuple(scripts.items()))
        with pytest.raises((asyncpg.PostgresError, asyncpg.InterfaceError)):
            await schema.prepare(con, name)
    con.terminate()


@pytest.fixture
async def new_schema(postgres_server):
    """The dump of a database that this version has created."""
    name = postgres_server.new_database()
    await upgrade(postgres_server, name)
    return dump(postgres_server, name)


def test_the_schema_version_of_the_previous_release_is_recorded():
    number, _ = postgres_migrations(PREVIOUS)[-1]

    assert number == schema.PREVIOUS_SCHEMA


@pytest.mark.parametrize("release", RELEASES, ids=str)
async def test_an_upgraded_database_equals_a_new_one(postgres_server, new_schema, release):
    name = migrated(postgres_server, postgres_migrations(release))

    await upgrade(postgres_server, name)

    advice = "a change of functions.sql needs a new migration, and a deleted function its DROP"
    assert dump(postgres_server, name) == new_schema, advice


@pytest.mark.parametrize("release", [RELEASES[0], RELEASE_1_13, PREVIOUS], ids=str)
async def test_an_interrupted_upgrade_completes_on_the_next_try(
    postgres_server, new_schema, release
):
    name = migrated(postgres_server, postgres_migrations(release))
    await upgrade_until_interrupted(postgres_server, name, at=NEWEST)

    await upgrade(postgres_server, name)

    assert dump(postgres_server, name) == new_schema


async def test_an_interrupted_upgrade_of_an_older_release_changes_nothing(postgres_server):
    """Otherwise, the previous release would start on its own tables, but with older functions."""
    name = migrated(postgres_server, postgres_migrations(RELEASE_1_13))
    before = dump(postgres_server, name)

    await upgrade_until_interrupted(postgres_server, name, at=NEWEST)

    assert dump(postgres_server, name) == before


async def test_an_interrupted_first_start_leaves_no_tables_without_functions(postgres_server):
    name = postgres_server.new_database()

    await upgrade_until_interrupted(postgres_server, name, at=NEWEST)

    assert "CREATE TABLE" not in dump(postgres_server, name)


async def test_the_previous_release_has_its_functions_at_each_commit(postgres_server):
    name = migrated(postgres_server, postgres_migrations(PREVIOUS))
    before = functions_in(dump(postgres_server, name))

    for number in range(schema.PREVIOUS_SCHEMA + 1, NEWEST + 1):
        await upgrade_until_interrupted(postgres_server, name, at=number)

        assert functions_in(dump(postgres_server, name)) == before, f"before migration {number}"
