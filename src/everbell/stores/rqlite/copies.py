"""Copies the database of a cluster to an ordinary SQLite file, and back, while nodes use it."""

import asyncio
import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import apsw

from everbell.domain.errors import DatabaseMissing, StoreCorrupt
from everbell.domain.messages import Do
from everbell.domain.times import US
from everbell.stores import rows
from everbell.stores.conditions import IS_RETIRED
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.schema import OWN, OWN_TABLES
from everbell.stores.rqlite.statements import Result
from everbell.stores.sqlite.backup import DATABASE_ID, LAST_IDS, UsedIds, continue_after
from everbell.stores.sqlite.connection import connect, open_read_only_file
from everbell.stores.sqlite.errors import translated
from everbell.stores.sqlite.file_locks import Connection

_COUNTERS = """
    SELECT
        (SELECT token FROM fence),
        (SELECT coalesce(max(version), 0) FROM jobs),
        (SELECT epoch FROM assignment),
        (SELECT number FROM changes)
"""
# The table `batches` gets a numbered row for each transaction that a store writes.
LAST_BATCH = "SELECT coalesce(max(number), 0) FROM batches"
"""Increases with every change except heartbeats."""
TOKENS = 1_000_000
"""A safety margin for the fencing tokens that nodes use while the database is replaced."""
UPLOAD_US = 15 * US
"""Added to the leases of running nodes, because heartbeats during the upload are lost."""
_LONGER_LEASES = """
    UPDATE nodes SET lease_until_us = lease_until_us + ? WHERE state NOT IN ('dead', 'left')
"""
_RAISE_VERSIONS = f"""
    UPDATE jobs SET version = version + :step,
        retired_version = CASE WHEN {IS_RETIRED} THEN version + :step ELSE 0 END
"""
# Copies the current version of each job to a number that is higher by `:step`.
_NEW_VERSIONS = """
    INSERT INTO job_versions (job_id, version, since_us, enabled, definition)
    SELECT job_id, v.version + :step, since_us, v.enabled, definition
    FROM job_versions v JOIN jobs ON id = job_id AND jobs.version = v.version
    WHERE :step > 0
"""


class _Counters(NamedTuple):
    """The highest numbers that the nodes of a cluster may have seen."""

    token: int = 0
    job_version: int = 0
    epoch: int = 0
    changes: int = 0


async def download(client: Client, target: Path) -> int:
    """Write the database to a new file, without the tables that only a cluster needs.

    Return its ``LAST_BATCH``. Raises DatabaseMissing, StoreUnavailable, StoreCorrupt, OSError.
    """
    if await is_empty(client):
        message = f"no database in rqlite ({client.where})"
        raise DatabaseMissing(message, hint=t"`{Do('restore FILE')}` restores a backup")
    await client.download(target)
    with editing(target) as db:
        last_batch = int(db.execute(LAST_BATCH).get)
        # The tables that `rqlite.schema` adds to those of the SQLite store.
        for table in OWN_TABLES:
            db.execute(f"DROP TABLE {table}")
    return last_batch


async def temporary_copy(client: Client) -> Connection:
    """Return a read-only copy with this version's tables; close the client. Raises StoreError."""
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(client.close)
        file = Path(stack.enter_context(tempfile.TemporaryDirectory()), "copy.db")
        await download(client, file)
        return await asyncio.to_thread(open_read_only_file, str(file))


@contextlib.contextmanager
def editing(path: Path) -> Iterator[apsw.Connection]:
    """Change a file in one transaction; it has no separate log afterwards. Raises StoreError."""
    name = str(path)
    with translated(name), contextlib.closing(connect(name, apsw.SQLITE_OPEN_READWRITE)) as db:
        db.execute("PRAGMA journal_mode = DELETE").fetchall()
        with db:
            yield db


async def is_empty(client: Client) -> bool:
    """Return whether the cluster has no tables. Raises StoreUnavailable."""
    [result] = await client.query([["SELECT count(*) FROM sqlite_schema"]], level="strong")
    return result.rows() == [(0,)]


async def last_used_ids(client: Client) -> UsedIds | None:
    """Return the fencing token and the ids up to which a restored database must not reuse any.

    Return None if the cluster has no database.
    """
    if await is_empty(client):
        return None
    counters = await _counters(client)
    sequences, identity = await client.query([[LAST_IDS], [DATABASE_ID]], level="strong")
    last_ids = {str(table): int(last_id) for table, last_id in sequences.rows()}
    [(database_id,)] = identity.rows()
    return UsedIds(token=counters.token + TOKENS, last_ids=last_ids, database_id=database_id)


async def _counters(client: Client) -> _Counters:
    if await is_empty(client):
        return _Counters()
    [result] = await client.query([[_COUNTERS]], level="strong")
    if result.error:
        message = f"the database in rqlite is damaged, or another program's ({client.where})"
        raise StoreCorrupt(f"{message}: {result.error}", hint="restore into a new cluster")
    return _Counters(*map(int, result.rows()[0]))


async def upload(client: Client, source: Path) -> None:
    """Replace the database with ``source``, a file of the current schema. This modifies the file.

    Running nodes continue with the new database, so they keep their rows. The jobs get versions,
    and the assignment of shards gets an epoch, that these nodes haven't seen.
    Raises StoreUnavailable, StoreUnknownOutcome.
    """
    nodes = Result()
    # The nodes may have used more ids and tokens while the command waited for its confirmation.
    used = await last_used_ids(client)
    if used is not None:
        [nodes] = await client.query([["SELECT * FROM nodes"]], level="strong")
        with editing(source) as db:
            continue_after(db, used)
    await client.upload(_prepare_upload(source, await _counters(client), nodes))


def _prepare_upload(source: Path, counters: _Counters, nodes: Result) -> bytes:
    placeholders = rows.question_marks(len(nodes.columns))
    keep_node = f"REPLACE INTO nodes ({', '.join(nodes.columns)}) VALUES ({placeholders})"
    with editing(source) as db:
        # Give the jobs and the assignment of shards numbers that no running node has seen.
        db.execute(_NEW_VERSIONS, {"step": counters.job_version})
        db.execute(_RAISE_VERSIONS, {"step": counters.job_version})
        new_epoch = counters.epoch + 1
        db.execute("UPDATE assignment SET epoch = ?, nodes = '[]', owners = '[]'", (new_epoch,))

        # Add the tables that only a cluster has. Nodes poll the counter in `changes`, so a higher
        # number makes them check their claims again.
        db.execute(OWN)
        db.execute("UPDATE changes SET number = ?", (counters.changes + 1,))

        # Keep the rows of the cluster's nodes, so that the running ones can continue.
        for row in nodes.rows():
            db.execute(keep_node, row)
        db.execute(_LONGER_LEASES, (UPLOAD_US,))
    return source.read_bytes()
