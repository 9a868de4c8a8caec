"""Keeps a node from starting on a copy of an SQLite file while a node runs on the original.

Both would run every job. So the database records where a node last started on it, and a copy of
the file brings that path along. A file that was only moved has no node at its old path.
"""

import contextlib
from pathlib import Path

from everbell.bootstrap.storage import database_file
from everbell.config.file_facts import read_file_facts
from everbell.config.loader import Loaded
from everbell.domain import meta_keys
from everbell.stores.sqlite.presence import Presence
lazy from everbell.ports.store import DefinitionStore


async def running_original(store: DefinitionStore, loaded: Loaded) -> Path | None:
    """Return the file that this database was copied from, if a node runs on it."""
    last_path = await _other_path(store, loaded)
    if not last_path or not Presence(last_path).has_node():
        return None
    # A new installation may have taken the old path.
    facts = read_file_facts(Path(last_path))
    database_id = await store.read_current_meta(meta_keys.DATABASE_ID)
    return Path(last_path) if facts and facts.database_id == database_id else None


async def record_path(store: DefinitionStore, loaded: Loaded) -> None:
    """Record that a node starts on this file."""
    path = _own_path(loaded)
    if path is None or await store.read_current_meta(meta_keys.LAST_PATH) == str(path):
        return
    # A node that is running already may know the file by another path, as in a container.
    if not Presence(str(path)).has_node():
        await store.overwrite_meta(meta_keys.LAST_PATH, str(path))


async def forget_original(store: DefinitionStore, loaded: Loaded) -> None:
    """Let nodes start on this file beside the one that it was copied from."""
    if await _other_path(store, loaded):
        await store.overwrite_meta(meta_keys.LAST_PATH, "")


def _own_path(loaded: Loaded) -> Path | None:
    is_file = loaded.settings.database.url.startswith("sqlite:")
    return database_file(loaded).resolve() if is_file else None


async def _other_path(store: DefinitionStore, loaded: Loaded) -> str:
    """Return where a node last started on this database; "" = on this very file, or nowhere."""
    path = _own_path(loaded)
    if path is None:
        return ""
    last_path = await store.read_current_meta(meta_keys.LAST_PATH)
    with contextlib.suppress(OSError):  # that file is gone, or hidden
        if last_path and path.samefile(last_path):  # perhaps through a bind mount
            return ""
    return last_path
