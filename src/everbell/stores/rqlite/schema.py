"""Creates and updates the tables in a cluster: those of SQLite's store, and three more.

- ``guard`` stays empty. Inserting 0 violates its check, which is how ``replay.GUARD`` fails a
  transaction.
- ``batches`` has the ids of recent transactions, so that none is stored twice (see ``batches``).
- ``changes`` has the number that ``change_counter`` returns.
"""

from everbell.domain.database.migration import STATISTICS_TABLES, decode_move, refuse_if_moved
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
from everbell.domain.errors import ConfigError, DatabaseMissing, StoreCorrupt
from everbell.domain.messages import Do, Message
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.replay import GUARD, UNDO
from everbell.stores.rqlite.statements import Statement
from everbell.stores.sqlite import moved
from everbell.stores.sqlite.connection import APPLICATION_ID, LIVE_NODES, migrations

BATCHES_KEPT = 50_000
"""How many batches are remembered. A batch whose reply was lost is resent for a few seconds."""
OWN_TABLES = ("guard", "batches", "changes")
OWN = f"""
CREATE TABLE IF NOT EXISTS guard (ok INTEGER CONSTRAINT guard CHECK (ok)) STRICT;
CREATE TABLE IF NOT EXISTS changes (number INTEGER NOT NULL) STRICT;
INSERT INTO changes (number) SELECT 0 WHERE NOT EXISTS (SELECT 1 FROM changes);
CREATE TABLE IF NOT EXISTS batches
    (number INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, token INTEGER,
    refused TEXT, lost TEXT NOT NULL DEFAULT '[]') STRICT;
CREATE TRIGGER IF NOT EXISTS forget_batches AFTER INSERT ON batches
    BEGIN DELETE FROM batches WHERE number <= new.number - {BATCHES_KEPT}; END;
"""
_STATE = f"""
    SELECT
        (SELECT user_version FROM pragma_user_version),
        (SELECT application_id FROM pragma_application_id),
        (SELECT foreign_keys FROM pragma_foreign_keys),
        (SELECT count(*) FROM sqlite_schema
            WHERE type = 'table' AND name NOT LIKE 'sqlite_%' AND name NOT IN {OWN_TABLES})
"""


async def prepare(client: Client, *, create: bool, upgrade: Announce | None = unannounced) -> None:
    """Check the database and apply missing migrations; with ``create``, also to an empty one.

    ``upgrade`` is called with a message before existing tables are upgraded. The default upgrades
    them silently, and None raises DatabaseOutdated instead.

    Also raises DatabaseMissing, ConfigError (rqlited runs without ``-fk``, or ``everbell migrate``
    has moved the data away or not finished moving it here), StoreCorrupt (another program's, or too
    new), StoreUnavailable, ConflictError (an older node must stop first).
    """
    [state] = await client.query([[_STATE]], level="strong")
    version, owner, foreign_keys, tables = state.rows()[0]
    version = moved.schema_of(version)  # without the offset that marks a database as moved away
    where = client.where
    if not foreign_keys:
        message = f"rqlite runs without foreign keys ({where})"
        raise ConfigError(message, hint="start every rqlited with -fk")
    if tables and owner != APPLICATION_ID:
        message = f"rqlite contains the database of another program ({where})"
        raise StoreCorrupt(message, hint="use a separate cluster for Everbell")
    if not tables and not create:
        hint = Message(t"`{Do('init')}` creates the tables")
        raise DatabaseMissing(f"no database in rqlite ({where})", hint=hint)
    newest = migrations()[-1][0]
    if version > newest:
        oldest_format = await read_oldest_format(client)
        check_newer_tables(f"the database in rqlite ({where})", version, newest, oldest_format)
    if tables:
        [move] = await client.query([[moved.READ_MOVE]], level="strong")
        for (text,) in move.rows():
            refuse_if_moved(decode_move(text), f"the database in rqlite ({where})")

    # An empty database has the version 0. It gets the migrations too, but that isn't an upgrade.
    if needs_upgrade(version, newest):
        [nodes] = await client.query([[LIVE_NODES]], level="strong")
        live_nodes = [LiveNode(*row) for row in nodes.rows()]
        announce_upgrade(upgrade, f"the database in rqlite ({where})", version, newest, live_nodes)
    if version < newest:
        await _execute(client, [[OWN]])
    for number, sql in migrations():
        if number > version:
            pragmas = f"PRAGMA application_id = {APPLICATION_ID}; PRAGMA user_version = {number}"
            script = f"{sql};{STORE_OLDEST_FORMAT};{pragmas}"
            await _execute(client, [[_migration_guard(number)], [script]])


async def read_oldest_format(client: Client) -> str | None:
    """Return the oldest format that may use the tables. Raises StoreUnavailable."""
    [result] = await client.query([[READ_OLDEST_FORMAT]], level="strong")
    return next((str(value) for (value,) in result.rows()), None)


async def remove_statistics(client: Client) -> None:
    """Remove the statistics that members have collected for the query planner, if there are any.

    Without a new collection, they would describe the same old database forever. The statements are
    always sent, because a follower may have statistics although the leader has none. Their results
    are ignored, because statistics only cost time. Raises StoreUnavailable.
    """
    await client.execute([[f"DROP TABLE IF EXISTS {table}"] for table in STATISTICS_TABLES])
    # SQLite keeps statistics in memory until it reads the schema again. It does that after it has
    # rolled back a change of the schema.
    await client.transact([["CREATE TABLE never_stored (value)"], UNDO], stores=False)


def _migration_guard(number: int) -> str:
    """Return a guard against another node that has applied this migration meanwhile."""
    return f"{GUARD}(SELECT user_version FROM pragma_user_version) >= {number}"


async def _execute(client: Client, statements: list[Statement]) -> None:
    results = await client.execute(statements)
    error = results[-1].error
    is_applied_already = len(results) == 1 and "guard" in error  # see `_migration_guard`
    if error and not is_applied_already:
        message = f"a migration failed in rqlite ({client.where}): {error}"
        raise StoreCorrupt(message, hint="restore a backup, or use the previous version")
