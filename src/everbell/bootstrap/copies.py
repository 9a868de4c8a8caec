"""Backs up and restores the database of the settings: an SQLite file, or an rqlite cluster."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

from everbell import presence
from everbell.bootstrap.storage import closing, database_file, rqlite_client
from everbell.config.loader import Loaded
from everbell.stores.sqlite import backup
from everbell.stores.sqlite.scratch import scratch_directory
lazy from everbell.stores import rqlite
lazy from everbell.stores.rqlite import copies


class RestoreTarget:
    """The database that ``everbell restore`` replaces: an SQLite file that no node may be using."""

    needs_start = True
    """Whether its nodes must be started afterwards."""
    can_be_copy = True
    """Whether the result may be a copy, on which no node starts."""

    def __init__(self, path: Path, name: str) -> None:
        self.path = path
        """The database's file. The backup is prepared, and the old database kept, next to it."""
        self.name = name
        """What messages call the database."""

    def exists(self) -> bool:
        """Return whether there is a database that will be replaced."""
        return presence.exists(self.path)

    def release(self) -> backup.UsedIds | None:
        """Check that no process has the file open, and merge SQLite's log into it.

        Return the last ids and fencing token that it has issued. The backup is older, and must not
        issue them again. None = the file is missing or damaged.
        Raises ConflictError if it is in use.
        """
        return backup.release_file(self.path)

    def replace(self, staged: Path, old: Path) -> None:
        """Replace the database by a prepared file, and keep the old one as ``old``."""
        self.release()  # as a check: a node may have started since the caller's own
        backup.put_in_place(staged, self.path, old)


class _Cluster(RestoreTarget):
    """A cluster, whose nodes continue with the restored database."""

    needs_start = False
    can_be_copy = False  # its nodes keep running, and the mark would only stop a later restart

    def __init__(self, loaded: Loaded) -> None:
        # A cluster has no such file. The path only says where the files of the restore go.
        super().__init__(Path(loaded.directory) / "everbell.db", "the database of the cluster")
        self._loaded = loaded

    def exists(self) -> bool:
        return self.release() is not None

    def release(self) -> backup.UsedIds | None:
        """Return the last ids and fencing token; None = the cluster has no database yet.

        There is nothing to release here, because the nodes keep running.
        """
        return _with_rqlite(self._loaded, copies.last_used_ids)

    def replace(self, staged: Path, old: Path) -> None:
        # Download the current database, to keep it as `old`.
        if self.exists():
            with database_copy(self._loaded, old.parent) as source:
                source.chmod(0o600)
                backup.link_file(source, old)
            backup.sync_file(old.parent)
        _with_rqlite(self._loaded, lambda client: copies.upload(client, staged))


def restore_target(loaded: Loaded) -> RestoreTarget:
    """Return the database to restore. Raises ConfigError for other kinds of databases."""
    if loaded.settings.database.url.startswith("rqlite"):
        return _Cluster(loaded)
    path = database_file(loaded)
    if path.is_symlink():  # replacing the link would move the database off its disk
        path = path.resolve()
    return RestoreTarget(path, str(path))


@contextlib.contextmanager
def database_copy(loaded: Loaded, directory: Path) -> Iterator[Path]:
    """Yield the SQLite file of the settings; for rqlite, a temporary copy in ``directory``.

    Raises ConfigError for other databases, StoreUnavailable.
    """
    if not loaded.settings.database.url.startswith("rqlite"):
        yield database_file(loaded)
        return

    with scratch_directory(directory) as place:
        path = place / "copy.db"
        _with_rqlite(loaded, lambda client: copies.download(client, path))
        yield path


def _with_rqlite[T](loaded: Loaded, operation: Callable[[rqlite.Client], Awaitable[T]]) -> T:
    async def call() -> T:
        async with closing(rqlite_client(loaded.settings, Path(loaded.directory))) as client:
            return await operation(client)

    return asyncio.run(call())
