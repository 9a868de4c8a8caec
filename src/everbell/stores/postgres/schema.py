"""Checks the tables when a database is opened, and updates them while other nodes are running.

Migrations change tables and data. The functions are in ``functions.sql``, which runs as the end of
the last migration. Until that commits, a running node keeps the functions of its own release.
"""

import contextlib
import functools
import re
from importlib import resources
from typing import Any

import asyncpg

from everbell.domain.database.upgrade import (
    READ_OLDEST_FORMAT,
    STORE_OLDEST_FORMAT,
    Announce,
    LiveNode,
    announce_upgrade,
    check_newer_tables,
    needs_upgrade,
    unannounced,
)
from everbell.domain.errors import DatabaseMissing, StoreCorrupt, StoreUnavailable
from everbell.domain.messages import Do, Message
from everbell.stores import conditions
from everbell.stores.postgres import ownership

MIGRATION_S = 3600.0
"""Time limit of one migration, and of the wait for another node that runs it."""
LOCK_S = 0.8
"""How long a migration waits for a table before it lets other sessions continue. Less than
PostgreSQL's deadlock_timeout (1 s): if a node and a migration wait for each other, the migration
gives up first."""
RETRY_PAUSE_S = 0.5
"""How long other sessions may continue before a migration asks for its tables again."""
TRIES = 60
OLDEST_SERVER = 14
"""The oldest major version of PostgreSQL that is supported."""
PREVIOUS_SCHEMA = 65
"""The schema version of the previous release. No live node can be using an older one."""
_OPTIONAL_COLUMNS = (
    *("cpu_ms", "memory_bytes", "waited_for", "interruptions"),  # of runs
    *("retired_version", "was_enabled"),  # of jobs
)
_MIGRATION_LOCK = 0x45564231
"""The key of the advisory lock that lets only one node migrate: "EVB1" in ASCII."""
_LIVE_NODES = conditions.LIVE_NODES + "extract(epoch FROM clock_timestamp()) * 1000000"
_CREATED = re.compile(
    r"(?:CREATE (?:OR REPLACE |UNLOGGED )?(?:TABLE|VIEW|SEQUENCE|FUNCTION)|RENAME TO) (\w+)"
)
_DROPPED_FUNCTIONS = re.compile(r"DROP FUNCTION IF EXISTS ([^;]+)")
# Roles that may use the jobs table may also use new tables. That includes its owner, in case the
# migrating role couldn't switch to it.
_GRANTS_OF_SAME_RIGHTS = f"""
WITH roles (who) AS (
    SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
    FROM pg_class, aclexplode(relacl) WHERE oid = 'everbell.jobs'::regclass
    AND grantee <> relowner AND privilege_type = 'UPDATE'
    UNION
    SELECT relowner::regrole::text FROM pg_class WHERE oid = 'everbell.jobs'::regclass
    AND pg_get_userbyid(relowner) <> current_user
), rights (what) AS (
    SELECT CASE relkind WHEN 'S' THEN 'USAGE ON SEQUENCE '
        ELSE 'SELECT, INSERT, UPDATE, DELETE ON ' END || oid::regclass
    FROM pg_class
    WHERE relnamespace = to_regnamespace('everbell') AND relkind IN ('r', 'p', 'v', 'S')
    -- No migration names the sequence of this identity column.
    AND ({ownership.IS_OWN_RELATION} OR relname = 'audit_id_seq')
    UNION ALL
    SELECT 'EXECUTE ON FUNCTION ' || oid::regprocedure FROM pg_proc
    WHERE pronamespace = to_regnamespace('everbell') AND proname = ANY ($1)
)
SELECT string_agg('GRANT ' || what || ' TO ' || who, '; ') FROM roles, rights
"""
# CASE fixes the order of the checks: asking for a right of another kind of object is an error.
_OBJECTS_WITHOUT_RIGHTS = """
SELECT CASE relkind WHEN 'S' THEN 'sequence ' ELSE 'table ' END || relname FROM pg_class
    WHERE relnamespace = to_regnamespace('everbell') AND NOT relispartition
    AND relname = ANY ($1) AND CASE
        WHEN relkind = 'S' THEN NOT has_sequence_privilege(oid, 'USAGE')
        WHEN relkind = 'v' OR relname IN ('partitions', 'schema_version')
            THEN NOT has_table_privilege(oid, 'SELECT')
        WHEN relkind IN ('r', 'p') THEN NOT (has_table_privilege(oid, 'SELECT')
            AND has_table_privilege(oid, 'INSERT') AND has_table_privilege(oid, 'UPDATE')
            AND has_table_privilege(oid, 'DELETE'))
        ELSE false END
UNION ALL SELECT 'function ' || proname FROM pg_proc
    WHERE pronamespace = to_regnamespace('everbell') AND proname = ANY ($1)
    AND NOT has_function_privilege(oid, 'EXECUTE')
ORDER BY 1
"""
_LACKS_SCHEMA_RIGHT = """
SELECT NOT has_schema_privilege(oid, 'USAGE') FROM pg_namespace WHERE nspname = 'everbell'
"""
_TABLE_NAMES = """
SELECT relname::text AS name FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE nspname = 'everbell'
AND relkind IN ('r', 'p', 'v')  -- tables, partitioned tables and views
ORDER BY relname
"""
_GRANTS = (
    "GRANT USAGE ON SCHEMA everbell TO {0};"
    " GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA everbell TO {0};"
    " GRANT USAGE ON ALL SEQUENCES IN SCHEMA everbell TO {0};"
    " GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA everbell TO {0}"
)


@functools.cache
def migrations() -> tuple[tuple[int, str], ...]:
    """Return the numbered migrations, in order. The last one ends with ``functions.sql``.

    They are read once, because an install may replace the files.
    """
    scripts: list[tuple[int, str]] = []
    for item in resources.files("everbell.stores.postgres.migrations").iterdir():
        match = re.fullmatch(r"(\d{4})_\w+\.sql", item.name)
        if match:
            scripts.append((int(match[1]), item.read_text(encoding="utf-8")))
    *earlier, (newest, last_script) = sorted(scripts)
    functions = resources.read_text("everbell.stores.postgres", "functions.sql", encoding="utf-8")
    return (*earlier, (newest, f"{last_script}\n{functions}"))


@functools.cache
def own_names() -> frozenset[str]:
    """Return the names of the tables, views, sequences and functions that Everbell creates."""
    names = {"schema_version", "refuse_moved"}  # no migration file creates these
    for _, sql in migrations():
        names.update(_CREATED.findall(sql))
        # An older database still has these, and can only drop them once their owner is right.
        for dropped in _DROPPED_FUNCTIONS.findall(sql):
            names.update(re.findall(r"\w+", dropped))
    return frozenset(names)


async def prepare(
    con: Any, where: str, *, create: bool = True, upgrade: Announce | None = unannounced
) -> None:
    """Check the database and update its schema. Several nodes may do this at the same time.

    ``where`` names the database in messages. ``upgrade`` is called with a message before older
    tables are upgraded. The default shows nothing, and None forbids the upgrade.

    If nothing needs to change, the role doesn't need the right to change tables. Raises
    DatabaseMissing (there are no tables, and ``create`` is not set), StoreUnavailable (a missing
    right), StoreCorrupt (the server is too old or not UTF-8, or the schema belongs to another
    program or is too new), DatabaseOutdated, ConflictError (an older node must stop first)
    and errors of the driver.
    """
    await _check_server(con, where)
    if await con.fetchval(_LACKS_SCHEMA_RIGHT):
        raise await _not_allowed(con, "the schema everbell", where)
    newest = migrations()[-1][0]
    version = await _version(con, where)
    if version > newest:
        check_newer_tables(where, version, newest, await read_oldest_format(con, where))
    if not version and not create:
        message = f"no Everbell database at {where}: it has no tables yet"
        raise DatabaseMissing(message, hint=t"`{Do('init')}` creates them")
    # An empty database has version 0. It needs the migrations, but has no upgrade to announce.
    if needs_upgrade(version, newest):
        live_nodes = [LiveNode(*row) for row in await con.fetch(_LIVE_NODES)]
        announce_upgrade(upgrade, where, version, newest, live_nodes)
    if version < newest:
        await _upgrade(con, where, version)
    await require_rights(con, where)


async def read_oldest_format(con: Any, where: str) -> str | None:
    """Return the oldest release that may use the tables, as its format number; None = unknown.

    Formats count releases, whereas schema versions count migrations. Raises StoreUnavailable.
    """
    await require_rights(con, where)  # its error has the repair, unlike that of the query
    oldest_format: str | None = await con.fetchval(READ_OLDEST_FORMAT)
    return oldest_format


async def require_rights(con: Any, where: str) -> None:
    """Raise StoreUnavailable if the role can't use Everbell's tables, sequences and functions."""
    missing = [name for (name,) in await con.fetch(_OBJECTS_WITHOUT_RIGHTS, list(own_names()))]
    if missing:
        more = f" and {len(missing) - 1} more" if len(missing) > 1 else ""
        raise await _not_allowed(con, f"{missing[0]}{more}", where)


async def check_schema(con: Any, where: str) -> int:
    """Check the server and return its schema version, 0 = no tables; changes nothing.

    Raises StoreCorrupt, StoreUnavailable and errors of the driver.
    """
    await _check_server(con, where)
    return await _version(con, where)


async def missing_columns(con: Any) -> tuple[str, ...]:
    """Return the columns that older tables lack, and that a reader can do without."""
    stored = await con.fetch(
        "SELECT attname::text FROM pg_attribute"
        " WHERE attrelid IN (to_regclass('everbell.runs'), to_regclass('everbell.jobs'))"
    )
    names = {name for (name,) in stored}
    return tuple(name for name in _OPTIONAL_COLUMNS if name not in names)


async def _not_allowed(con: Any, what: str, where: str) -> StoreUnavailable:
    role = await con.fetchval("SELECT quote_ident(current_user)")
    message = f"the role {role} may not use {what} of {where}"
    owner = await ownership.read_owner(con)
    misowned = await ownership.find_misowned(con, own_names())
    grants = _GRANTS.format(role)
    if owner is None or not misowned:
        grantor = "the owner" if owner is None else owner.name
        return StoreUnavailable(message, hint=f"as {grantor}: {grants}")
    # The owner can't grant rights to objects that belong to another role.
    hint = ownership.remedy_hint(misowned)
    # Unless this role inherits the owner's rights, it still needs grants after that repair.
    if not owner.is_inherited:
        hint += f"; {grants}"
    return StoreUnavailable(message, hint=hint)


async def _check_server(con: Any, where: str) -> None:
    if con.get_server_version().major < OLDEST_SERVER:
        message = f"{where} is PostgreSQL {con.get_server_version().major}"
        raise StoreCorrupt(message, hint=f"move it to PostgreSQL {OLDEST_SERVER} or newer")
    encoding = await con.fetchval("SHOW server_encoding")
    if encoding != "UTF8":
        message = f"{where} is encoded as {encoding}"
        hint = (
            "name another one in database.url (database.name), made with"
            " CREATE DATABASE ... ENCODING 'UTF8' TEMPLATE template0"
        )
        raise StoreCorrupt(message, hint=hint)


async def _version(con: Any, where: str) -> int:
    """Return the number of the last migration; 0 = no tables."""
    # One query: another node may be creating the schema right now.
    names = [row["name"] for row in await con.fetch(_TABLE_NAMES)]
    if "schema_version" in names:
        try:
            newest = await con.fetchval("SELECT max(number) FROM everbell.schema_version")
        except asyncpg.InsufficientPrivilegeError as error:
            if con.is_in_transaction():  # it has failed, so no query can find the details
                raise
            raise await _not_allowed(con, "the tables", where) from error
        return int(newest or 0)
    if names:
        message = f"the schema everbell of {where} is another program's: it has {names[0]!r}"
        raise StoreCorrupt(message, hint="name another database in database.url")
    return 0


async def _upgrade(con: Any, where: str, version: int) -> None:
    """Run the migrations after ``version``. A role that can't run all of them changes nothing."""
    owner = await ownership.read_owner(con)
    if owner is not None and owner.has_tables and not ownership.can_upgrade(owner):
        raise await _not_owner(con, where)
    # If this role can't change a table or other object that has the wrong owner, the database may
    # refuse any of the migrations.
    misowned = await ownership.find_misowned(con, own_names())
    may_be_refused = not all(owned_object.can_change for owned_object in misowned)
    # An empty or older database only gets the previous release's functions with the last migration.
    # If we stopped before that, a node of that release would accept the tables without them.
    lacks_functions = version < PREVIOUS_SCHEMA
    # In both cases, run all migrations in one transaction, so that half of an upgrade never stays.
    # Otherwise commit each one, so that running nodes wait less.
    is_atomic = may_be_refused or lacks_functions
    try:
        async with con.transaction() if is_atomic else contextlib.nullcontext():
            for number, sql in migrations():
                if number > version:
                    await _migrate(con, where, number, sql)
    except asyncpg.InsufficientPrivilegeError as error:
        if not may_be_refused:
            raise await _not_owner(con, where) from error
        message = f"{where} can't be upgraded, because {misowned[0].name} has the wrong owner"
        raise StoreUnavailable(message, hint=ownership.remedy_hint(misowned)) from error


async def _migrate(con: Any, where: str, number: int, sql: str) -> None:
    for _ in range(TRIES):
        try:
            return await _try_migration(con, where, number, sql)
        except asyncpg.LockNotAvailableError:
            await con.execute("SELECT pg_sleep($1)", RETRY_PAUSE_S)
    return await _try_migration(con, where, number, sql)


async def _not_owner(con: Any, where: str) -> StoreUnavailable:
    role = await con.fetchval("SELECT quote_ident(current_user)")
    database = await con.fetchval("SELECT quote_ident(current_database())")
    owner = await ownership.read_owner(con)
    if owner is None:
        message = f"the role {role} may not make a schema in {where}"
        return StoreUnavailable(message, hint=f"GRANT CREATE ON DATABASE {database} TO {role}")
    newest = migrations()[-1][0]
    message = f"{where} needs the tables of schema version {newest}; {role} may not change them"
    hint = Message(t"run `{Do('init')}` once as {owner.name} (database.url)")
    return StoreUnavailable(message, hint=hint)


async def _try_migration(con: Any, where: str, number: int, sql: str) -> None:
    async with con.transaction():
        # Another node may be running this migration, which can take long.
        await con.execute("SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = 0")
        await con.execute("SELECT pg_advisory_xact_lock($1)", _MIGRATION_LOCK, timeout=MIGRATION_S)
        if await _version(con, where) >= number:
            return
        await con.execute(f"SET LOCAL lock_timeout = {int(LOCK_S * 1000)}")
        if await con.fetchval("SELECT to_regnamespace('everbell')") is None:
            await con.execute("CREATE SCHEMA everbell")
        # An administrator may run this under their own login. Keep all objects, old and new, with
        # the owner of the tables, so that nodes can still use them.
        await ownership.hand_over(con, own_names())
        await ownership.act_as_owner(con)
        if number == 1:
            await con.execute("CREATE TABLE schema_version (number bigint PRIMARY KEY)")
        # One call for both, because the driver fails on a migration that is only a comment.
        await con.execute(f"{sql}\n;{STORE_OLDEST_FORMAT}", timeout=MIGRATION_S)
        await con.execute("INSERT INTO schema_version (number) VALUES ($1)", number)
        grants = await con.fetchval(_GRANTS_OF_SAME_RIGHTS, list(own_names()))
        if grants:
            await con.execute(grants)
