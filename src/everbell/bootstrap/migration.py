"""Opens the two databases of ``everbell migrate``."""

import contextlib
import fcntl
import os
import shutil
from collections.abc import AsyncIterator, Callable, Iterator
from functools import cache
from pathlib import Path

from msgspec.structs import replace

from everbell.bootstrap.left_behind import SET_SCHEMA_ASIDE
from everbell.bootstrap.storage import postgres_tls, requires_driver, rqlite_client
from everbell.config.loader import Loaded
from everbell.config.schema import Cluster
from everbell.domain.errors import ConflictError
from everbell.domain.messages import Do, Message, Text
from everbell.ports.migration import MigrationSource, MigrationTarget
from everbell.stores.sqlite.migration_source import SqliteMigrationSource
from everbell.stores.sqlite.migration_target import SqliteMigrationTarget
from everbell.stores.sqlite.snapshot import SqliteSnapshot
lazy from everbell.stores.rqlite import Client
lazy from everbell.stores.rqlite.migration import RqliteMigrationSource, RqliteMigrationTarget

_FILE = "sqlite:///"


@contextlib.asynccontextmanager
async def open_sides(
    loaded: Loaded, source_url: str, target_url: str
) -> AsyncIterator[tuple[MigrationSource, MigrationTarget]]:
    """Connect to both databases, with TLS from ``database.tls``; nothing is changed.

    Raises ConfigError, ConflictError, NotFoundError, StoreError, OSError.
    """
    async with contextlib.AsyncExitStack() as stack:
        # The scratch directory is created on first use: a move between two files needs none.
        scratch = cache(lambda: stack.enter_context(_scratch(Path(loaded.directory))))
        source = await _source(loaded, source_url, scratch)
        stack.push_async_callback(source.close)
        target = await _target(loaded, target_url, scratch)
        stack.push_async_callback(target.close)
        yield source, target


@contextlib.contextmanager
def _scratch(home: Path) -> Iterator[Path]:
    """Yield an empty directory for copies. Its name is fixed, so a killed move leaves only one."""
    path = home / ".everbell-migrate"
    lock = os.open(home, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(lock)
        message = Message(t"another `{Do('migrate')}` is running in {home}")
        raise ConflictError(message, hint="wait until it has finished") from None
    try:
        shutil.rmtree(path, ignore_errors=True)
        path.mkdir(mode=0o700)
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)
        os.close(lock)


async def _source(loaded: Loaded, url: str, scratch: Callable[[], Path]) -> MigrationSource:
    home = Path(loaded.directory)
    if url.startswith(_FILE):
        return SqliteMigrationSource(home / url.removeprefix(_FILE))
    directory = scratch()
    if url.startswith("rqlite"):
        return RqliteMigrationSource(*_cluster(loaded, url), directory)
    with requires_driver():
        from everbell.stores.postgres.migration_source import (  # noqa: PLC0415
            PostgresMigrationSource,
        )
    snapshot = SqliteSnapshot.open(directory / "source.db")
    tls = postgres_tls(loaded.settings, home)
    return await PostgresMigrationSource.open(url, snapshot, tls=tls)


async def _target(loaded: Loaded, url: str, scratch: Callable[[], Path]) -> MigrationTarget:
    home = Path(loaded.directory)
    if url.startswith(_FILE):
        return SqliteMigrationTarget(home / url.removeprefix(_FILE))
    if url.startswith("rqlite"):
        directory = scratch()
        return RqliteMigrationTarget(*_cluster(loaded, url), directory)
    with requires_driver():
        from everbell.stores.postgres.migration_target import (  # noqa: PLC0415
            PostgresMigrationTarget,
        )
    how_to_replace: Text = ""
    # This is the advice for a target that already has jobs. Normally we say to create another
    # database, but that wouldn't have the Django project's tables.
    if loaded.follows_django and url == loaded.settings.database.url:
        how_to_replace = Message(
            t"only if those jobs should stop: stop the runners and the web server,"
            t" {SET_SCHEMA_ASIDE}, and run this command again"
        )
    tls = postgres_tls(loaded.settings, home)
    return await PostgresMigrationTarget.open(url, how_to_replace, tls=tls)


def _cluster(loaded: Loaded, url: str) -> tuple[Client, str]:
    """Return connections to this node's cluster or another rqlite, and its name in messages."""
    settings = loaded.settings
    hint: Text = ""
    if settings.cluster.members and url == settings.database.url:
        where = f"the cluster of {', '.join(settings.cluster.members)}"
        hint = Message(t"run `{Do('start --database-only')}` on each of its machines")
    else:
        scheme, _, rest = url.partition("://")
        _, _, without_login = rest.rpartition("@")
        where = f"{scheme}://{without_login}"
        database = replace(settings.database, url=url)
        settings = replace(settings, cluster=Cluster(), database=database)
    return rqlite_client(settings, Path(loaded.directory), hint), where
