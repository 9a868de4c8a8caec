"""Whoever migrates, what a migration creates belongs to the owner."""

from __future__ import annotations

import subprocess
from pathlib import Path

import asyncpg
import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.domain.secrets.secrets import key_check
from everbell.stores.postgres import PostgresStore, schema
from everbell.stores.postgres.checkup import check_up
from everbell.telemetry.clock import SystemClock
from support.callers.cli import everbell
from support.contracts.making import add_job, claimed
from support.databases import moving
from support.servers.postgres_server import PostgresServer, programs

RELEASED = 30
"""The schema version of 1.3."""
NEWEST = schema.migrations()[-1][0]
OWNERS = """
SELECT relowner::regrole::text FROM pg_class WHERE relnamespace = 'everbell'::regnamespace
UNION SELECT proowner::regrole::text FROM pg_proc WHERE pronamespace = 'everbell'::regnamespace
"""
GRANTS = """
GRANT USAGE ON SCHEMA everbell TO {0};
GRANT ALL ON ALL TABLES IN SCHEMA everbell TO {0};
GRANT ALL ON ALL SEQUENCES IN SCHEMA everbell TO {0};
GRANT ALL ON ALL FUNCTIONS IN SCHEMA everbell TO {0};
"""


class Database:
    """A database on the server, with roles that the `server` fixture has created."""

    def __init__(self, server: PostgresServer, template: str = "template1") -> None:
        self.server = server
        self.name = server.new_database(template)

    def sql(self, text: str, role: str = "postgres") -> None:
        self.server.sql(f"SET ROLE {role}; SET search_path = everbell; {text}", self.name)

    def migrate_as_released(self, role: str, first: int, last: int) -> None:
        """Migrate as the releases up to 1.3 do: with the rights of the login."""
        script = f"SET ROLE {role}; SET search_path = everbell;"
        for number, sql in schema.migrations()[first - 1 : last]:
            script += f"{sql}\n; INSERT INTO schema_version VALUES ({number});"
        psql = [programs() / "psql", "-Xq1", "-v", "ON_ERROR_STOP=1", self.server.url(self.name)]
        subprocess.run(psql, input=script, text=True, capture_output=True, check=True)

    async def use(self, role: str) -> None:
        """Upgrade the tables if necessary, and claim a run."""
        store = await PostgresStore.open(self.server.url(self.name, role))
        try:
            await claimed(store, await add_job(store, f"job-of-{role}"))
        finally:
            await store.close()

    async def values(self, query: str) -> set[object]:
        con = await asyncpg.connect(self.server.url(self.name))
        try:
            return {row[0] for row in await con.fetch(query)}
        finally:
            await con.close()

    async def version(self) -> object:
        [number] = await self.values("SELECT max(number) FROM everbell.schema_version")
        return number

    def follow(self, hint: str) -> None:
        """Run the statements of a hint, as the role that it names."""
        role, _, statements = hint.removeprefix("as ").partition(": ")
        self.server.sql(f"SET ROLE {role}; {statements}", self.name)


@pytest.fixture(scope="session")  # like the server: a worker may come back to this module
def server(postgres_server: PostgresServer) -> PostgresServer:
    postgres_server.sql(
        "CREATE ROLE keeper LOGIN; CREATE ROLE deployer LOGIN IN ROLE keeper;"
        " CREATE ROLE guest LOGIN; CREATE ROLE switcher LOGIN NOINHERIT IN ROLE keeper"
    )
    return postgres_server


@pytest.fixture(scope="session")
def template(server: PostgresServer) -> str:
    """A database in which keeper owns everything, a few versions before 1.3."""
    database = Database(server)
    database.sql("CREATE SCHEMA everbell AUTHORIZATION keeper")
    database.sql("CREATE TABLE schema_version (number bigint PRIMARY KEY)", "keeper")
    database.migrate_as_released("keeper", 1, 24)
    return database.name


@pytest.fixture
def database(server: PostgresServer, template: str) -> Database:
    return Database(server, template)


@pytest.mark.parametrize("role", ["postgres", "deployer", "switcher"])
async def test_an_upgrade_creates_everything_as_the_owner(database: Database, role: str) -> None:
    database.sql(GRANTS.format("switcher"))
    await database.use(role)
    assert await database.values(OWNERS) == {"keeper"}
    await database.use("keeper")


async def test_a_move_creates_everything_as_the_schemas_owner(
    server: PostgresServer, tmp_path: Path
) -> None:
    database = Database(server)
    database.sql("CREATE SCHEMA everbell AUTHORIZATION keeper")
    await moving.fill(tmp_path / "source.db")
    await moving.moved(tmp_path / "source.db", server.url(database.name))
    assert await database.values(OWNERS) == {"keeper"}


async def test_a_role_may_still_create_its_own_tables_in_another_roles_schema(
    server: PostgresServer,
) -> None:
    database = Database(server)
    database.sql("CREATE SCHEMA everbell AUTHORIZATION keeper")
    database.sql("GRANT ALL ON SCHEMA everbell TO guest")
    await database.use("guest")
    assert await database.values(OWNERS) == {"guest"}


@pytest.mark.parametrize("role", ["postgres", "keeper"])
async def test_tables_in_an_administrators_schema_keep_their_owner(
    database: Database, role: str
) -> None:
    database.sql("ALTER SCHEMA everbell OWNER TO postgres; GRANT ALL ON SCHEMA everbell TO keeper")
    await database.use(role)
    assert await database.values(OWNERS) == {"keeper"}


async def test_a_role_that_cant_act_as_the_owner_changes_nothing(database: Database) -> None:
    database.sql(GRANTS.format("guest") + "GRANT CREATE ON SCHEMA everbell TO guest")
    with pytest.raises(StoreUnavailable, match="guest may not change") as caught:
        await database.use("guest")
    assert "as keeper" in caught.value.hint
    assert await database.version() == 24


@pytest.mark.parametrize("role", ["postgres", "deployer"])
async def test_an_upgrade_repairs_the_previous_one_of_its_login(
    database: Database, role: str
) -> None:
    database.migrate_as_released(role, 25, RELEASED)
    database.sql("CREATE VIEW report AS SELECT 1; GRANT SELECT ON report TO PUBLIC")
    await database.use(role)
    await database.use("keeper")
    assert await database.values("SELECT viewowner FROM pg_views WHERE viewname = 'report'") == {
        "postgres"
    }
    database.sql("DROP VIEW report")
    assert await database.values(OWNERS) == {"keeper"}


async def test_an_owner_who_cant_finish_an_upgrade_changes_nothing(database: Database) -> None:
    database.migrate_as_released("postgres", 25, RELEASED)
    with pytest.raises(StoreUnavailable) as caught:
        await database.use("keeper")
    assert await database.version() == RELEASED
    database.follow(caught.value.hint)
    await database.use("keeper")


async def test_an_owner_still_upgrades_beside_a_table_that_was_only_granted(
    database: Database,
) -> None:
    database.migrate_as_released("keeper", 25, RELEASED)
    database.sql("ALTER TABLE secrets OWNER TO postgres; GRANT ALL ON secrets TO keeper")
    await database.use("keeper")
    assert await database.version() == NEWEST


@pytest.mark.parametrize(("migrator", "role"), [("postgres", "keeper"), ("deployer", "guest")])
async def test_the_hint_of_a_refusal_works(database: Database, migrator: str, role: str) -> None:
    database.sql(GRANTS.format("guest"))
    database.migrate_as_released(migrator, 25, NEWEST)
    with pytest.raises(StoreUnavailable, match=f"{role} may not use") as caught:
        await database.use(role)
    database.follow(caught.value.hint)
    await database.use(role)


async def test_the_repair_covers_every_kind_of_object(server: PostgresServer) -> None:
    database = Database(server)
    await database.use("postgres")
    database.sql("ALTER SCHEMA everbell OWNER TO keeper; ALTER TABLE jobs OWNER TO keeper")
    checkup = await check_up(server.url(database.name), None, SystemClock())
    database.follow(checkup.owner_repair)
    assert await database.values(OWNERS) == {"keeper"}
    checkup = await check_up(server.url(database.name, "keeper"), None, SystemClock())
    assert not checkup.wrong_owner.count


@pytest.mark.parametrize("role", ["keeper", "postgres"])
async def test_added_objects_need_and_get_no_rights(database: Database, role: str) -> None:
    database.sql(GRANTS.format("guest"))
    database.sql("CREATE TABLE notes (day int)", "keeper")
    database.sql(
        "CREATE VIEW report AS SELECT 1;"
        " CREATE TABLE sums (day int) PARTITION BY RANGE (day);"
        " CREATE TABLE other_sums PARTITION OF sums DEFAULT"
    )
    await database.use(role)
    await database.use("guest")
    may_read = "SELECT has_table_privilege('guest', 'everbell.notes', 'SELECT')"
    assert await database.values(may_read) == {False}
    owner = "SELECT tableowner FROM pg_tables WHERE tablename = 'other_sums'"
    assert await database.values(owner) == {"postgres"}


async def test_an_older_dump_is_upgraded_and_held(database: Database, tmp_path: Path) -> None:
    key = "k" * 32
    database.migrate_as_released("keeper", 25, RELEASED)
    database.sql(
        f"INSERT INTO meta VALUES ('secret_check', '{key_check(key.encode())}'),"
        " ('default_project', '1');"
        " INSERT INTO projects VALUES (1, 'uuid', 'default', '', 0, 0)"
    )
    url = database.server.url(database.name, "keeper")
    env = {"EVERBELL_DATABASE_URL": url, "EVERBELL_SECRET_KEY": key}
    restore = ("restore", "--after-pg-restore", "--hold", "--yes")
    assert "has no job" in everbell(tmp_path, env, *restore, "--skip", "typo").stderr
    assert await database.version() == RELEASED
    done = everbell(tmp_path, env, *restore)
    assert done.returncode == 0, done.stderr
    assert await database.values("SELECT scope FROM everbell.holds") == {"all"}
