"""Whoever migrates, what a migration creates belongs to the owner.

The roles:
- `keeper` is the owner, and `postgres` is the superuser.
- `deployer` is a member of keeper, and inherits its rights.
- `switcher` is a member of keeper that gets its rights only with SET ROLE.
- `guest` has only the rights that a test grants.

In the fixture `database`, keeper owns everything, and the tables need an upgrade from version OLD.
"""

from pathlib import Path

import asyncpg
import pytest

from everbell.domain.errors import StoreUnavailable
from everbell.domain.secrets.secrets import key_check
from everbell.stores.postgres import PostgresStore, schema
from everbell.stores.postgres.checkup import check_up
from everbell.system import SystemClock
from support.callers.cli import everbell
from support.contracts.making import add_job, claimed
from support.databases import moving
from support.servers.postgres_schema import run_script
from support.servers.postgres_server import PostgresServer
from support.versions.releases import RELEASE_2_0, postgres_migrations

OLD = 24
"""A schema version before 1.3."""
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

    def grant_use_to(self, role: str) -> None:
        """Let a role use the existing objects, without owning them."""
        self.sql(GRANTS.format(role))

    def migrate_as_released(self, role: str, *, since: int = OLD, to: int) -> None:
        """Migrate as the releases up to 1.3 do: the new objects belong to ``role``."""
        # Today's migrations no longer create the functions that old databases have.
        released = postgres_migrations(RELEASE_2_0)
        migrations = [*released, *schema.migrations()[len(released) :]]
        script = f"SET ROLE {role}; SET search_path = everbell;"
        for number, sql in migrations[since:to]:
            script += f"{sql}\n; INSERT INTO schema_version VALUES ({number});"
        run_script(self.server, self.name, script)

    async def start_node_as(self, role: str) -> None:
        """Do what a node does: create or upgrade the tables if necessary, and claim a run."""
        store = await PostgresStore.open(self.server.url(self.name, role))
        try:
            await claimed(store, await add_job(store, f"job-of-{role}"))
        finally:
            await store.close()

    async def assert_usable_by(self, role: str) -> None:
        """Fail with the database's error if a node with this role can't start and claim a run."""
        await self.start_node_as(role)

    async def values(self, query: str) -> set[object]:
        con = await asyncpg.connect(self.server.url(self.name))
        try:
            return {row[0] for row in await con.fetch(query)}
        finally:
            await con.close()

    async def owners(self) -> set[object]:
        """Return the roles that own anything in the schema."""
        return await self.values(OWNERS)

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
    database = Database(server)
    database.sql("CREATE SCHEMA everbell AUTHORIZATION keeper")
    database.sql("CREATE TABLE schema_version (number bigint PRIMARY KEY)", role="keeper")
    database.migrate_as_released("keeper", since=0, to=OLD)
    return database.name


@pytest.fixture
def database(server: PostgresServer, template: str) -> Database:
    return Database(server, template)


@pytest.mark.parametrize("upgrader", ["postgres", "deployer", "switcher"])
async def test_an_upgrade_creates_everything_as_the_owner(
    database: Database, upgrader: str
) -> None:
    database.grant_use_to("switcher")

    await database.start_node_as(upgrader)

    assert await database.owners() == {"keeper"}
    await database.assert_usable_by("keeper")


async def test_a_move_creates_everything_as_the_schemas_owner(
    server: PostgresServer, tmp_path: Path
) -> None:
    database = Database(server)
    database.sql("CREATE SCHEMA everbell AUTHORIZATION keeper")
    await moving.fill(tmp_path / "source.db")

    await moving.moved(tmp_path / "source.db", server.url(database.name))

    assert await database.owners() == {"keeper"}


async def test_a_role_may_still_create_its_own_tables_in_another_roles_schema(
    server: PostgresServer,
) -> None:
    database = Database(server)
    database.sql("CREATE SCHEMA everbell AUTHORIZATION keeper")
    database.sql("GRANT ALL ON SCHEMA everbell TO guest")

    await database.start_node_as("guest")

    assert await database.owners() == {"guest"}


@pytest.mark.parametrize("upgrader", ["postgres", "keeper"])
async def test_tables_in_an_administrators_schema_keep_their_owner(
    database: Database, upgrader: str
) -> None:
    database.sql("ALTER SCHEMA everbell OWNER TO postgres; GRANT ALL ON SCHEMA everbell TO keeper")

    await database.start_node_as(upgrader)

    assert await database.owners() == {"keeper"}


async def test_a_role_that_cant_act_as_the_owner_changes_nothing(database: Database) -> None:
    database.grant_use_to("guest")
    database.sql("GRANT CREATE ON SCHEMA everbell TO guest")

    with pytest.raises(StoreUnavailable, match="guest may not change") as caught:
        await database.start_node_as("guest")

    assert "as keeper" in caught.value.hint
    assert await database.version() == OLD


@pytest.mark.parametrize("upgrader", ["postgres", "deployer"])
async def test_an_upgrade_gives_the_owner_what_its_login_created_in_an_earlier_one(
    database: Database, upgrader: str
) -> None:
    # The upgrade to 1.3 left objects that belong to the upgrader. An operator has added a view.
    database.migrate_as_released(upgrader, to=RELEASED)
    database.sql("CREATE VIEW report AS SELECT 1; GRANT SELECT ON report TO PUBLIC")

    await database.start_node_as(upgrader)

    # The operator's view keeps its owner, and everything else belongs to keeper.
    await database.assert_usable_by("keeper")
    view_owner = await database.values("SELECT viewowner FROM pg_views WHERE viewname = 'report'")
    assert view_owner == {"postgres"}
    database.sql("DROP VIEW report")
    assert await database.owners() == {"keeper"}


async def test_an_owner_who_cant_finish_an_upgrade_changes_nothing(database: Database) -> None:
    database.migrate_as_released("postgres", to=RELEASED)

    with pytest.raises(StoreUnavailable) as caught:
        await database.start_node_as("keeper")

    assert await database.version() == RELEASED

    # The hint of the error makes the upgrade possible.
    database.follow(caught.value.hint)
    await database.assert_usable_by("keeper")


async def test_an_owner_still_upgrades_beside_a_table_that_was_only_granted(
    database: Database,
) -> None:
    database.migrate_as_released("keeper", to=RELEASED)
    # No later migration changes this table.
    database.sql("ALTER TABLE limits OWNER TO postgres; GRANT ALL ON limits TO keeper")

    await database.start_node_as("keeper")

    assert await database.version() == NEWEST


@pytest.mark.parametrize(("upgrader", "role"), [("postgres", "keeper"), ("deployer", "guest")])
async def test_a_role_that_an_upgrade_locked_out_gets_a_hint_that_works(
    database: Database, upgrader: str, role: str
) -> None:
    database.grant_use_to("guest")
    database.migrate_as_released(upgrader, to=NEWEST)

    with pytest.raises(StoreUnavailable, match=f"{role} may not use") as caught:
        await database.start_node_as(role)
    database.follow(caught.value.hint)

    await database.assert_usable_by(role)


async def test_the_repair_covers_every_kind_of_object(server: PostgresServer) -> None:
    # The owner of `jobs` counts as the right one, so every other object has the wrong owner.
    database = Database(server)
    await database.start_node_as("postgres")
    database.sql("ALTER SCHEMA everbell OWNER TO keeper; ALTER TABLE jobs OWNER TO keeper")

    before = await check_up(server.url(database.name), None, SystemClock())
    database.follow(before.owner_repair)

    assert await database.owners() == {"keeper"}
    after = await check_up(server.url(database.name, "keeper"), None, SystemClock())
    assert not after.wrong_owner.count


@pytest.mark.parametrize("upgrader", ["keeper", "postgres"])
async def test_an_upgrade_leaves_objects_that_an_operator_added_alone(
    database: Database, upgrader: str
) -> None:
    # guest may use Everbell's objects, but none of those that are added afterwards.
    database.grant_use_to("guest")
    database.sql("CREATE TABLE notes (day int)", role="keeper")
    database.sql(
        "CREATE VIEW report AS SELECT 1;"
        " CREATE TABLE sums (day int) PARTITION BY RANGE (day);"
        " CREATE TABLE other_sums PARTITION OF sums DEFAULT",
        role="postgres",
    )

    await database.start_node_as(upgrader)

    # A node needs no rights on the added objects, and gets none.
    await database.assert_usable_by("guest")
    guest_may_read_notes = "SELECT has_table_privilege('guest', 'everbell.notes', 'SELECT')"
    assert await database.values(guest_may_read_notes) == {False}

    # An added partition isn't given to keeper.
    owner_of_partition = "SELECT tableowner FROM pg_tables WHERE tablename = 'other_sums'"
    assert await database.values(owner_of_partition) == {"postgres"}


async def test_an_older_dump_is_upgraded_and_held(database: Database, tmp_path: Path) -> None:
    # The database is as pg_restore leaves it after loading a dump of 1.3.
    key = "k" * 32
    database.migrate_as_released("keeper", to=RELEASED)
    database.sql(
        f"INSERT INTO meta VALUES ('secret_check', '{key_check(key.encode())}'),"
        " ('default_project', '1');"
        " INSERT INTO projects VALUES (1, 'uuid', 'default', '', 0, 0)"
    )
    url = database.server.url(database.name, "keeper")
    env = {"EVERBELL_DATABASE_URL": url, "EVERBELL_SECRET_KEY": key}
    restore = ("restore", "--after-pg-restore", "--hold", "--yes")

    # A command that names an unknown job upgrades nothing.
    mistyped = everbell(tmp_path, env, *restore, "--skip", "typo")
    assert "has no job" in mistyped.stderr
    assert await database.version() == RELEASED

    # The correct command succeeds, and leaves a global hold.
    done = everbell(tmp_path, env, *restore)
    assert done.returncode == 0, done.stderr
    assert await database.values("SELECT scope FROM everbell.holds") == {"all"}
