"""Opens a database only if it is the one that the secrets belong to.

The *secrets* are the file ``.everbell``. It has the secret key, and the id of each database that
was used with it. The database in turn stores a check value of the key. So we notice both a wrong
key and a database that has vanished, instead of silently starting with an empty one.
"""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

from everbell import presence
from everbell.bootstrap import left_behind
from everbell.bootstrap.storage import (
    POSTGRES_SCHEMES,
    RQLITE_SCHEMES,
    check_server,
    closing,
    database_file,
    open_store,
)
from everbell.config.loader import Loaded, without_password
from everbell.config.secrets import (
    Secrets,
    load_secrets,
    remember_database,
    secrets_path,
    wrong_key,
)
from everbell.domain import meta_keys
from everbell.domain.database.upgrade import Announce
from everbell.domain.errors import DatabaseMissing
from everbell.domain.messages import Do, Message
from everbell.domain.secrets.secrets import key_check
from everbell.system import SystemClock, SystemEntropy
from everbell.usecases.projects.projects import make_default
lazy from everbell.ports.store import DefinitionStore, Store


def database_exists(loaded: Loaded) -> bool:
    """Return whether the database of the settings exists, without creating it.

    Raises ConfigError, StoreError if the server is unavailable, OSError if a file is hidden.
    """
    url = loaded.settings.database.url
    if is_new_cluster(loaded):
        return False
    if url.startswith(POSTGRES_SCHEMES + RQLITE_SCHEMES):
        return asyncio.run(check_server(loaded)).schema > 0
    if url == "memory:":
        return False
    path = database_file(loaded)
    return presence.exists(path) and path.stat().st_size > 0


@contextlib.asynccontextmanager
async def open_checked(
    loaded: Loaded,
    secrets: Secrets,
    *,
    create: bool = False,
    upgrade: Announce | None = None,
    is_brief: bool = False,
) -> AsyncIterator[Store]:
    """Open the database for a block, and check that it belongs to the secret key.

    With ``create``, a missing database is created; otherwise it raises DatabaseMissing, with a hint
    how to recover it. Raises ConfigError if the database was created with another key.
    """
    try:
        store = await open_store(
            loaded.settings, loaded.directory, create=create, upgrade=upgrade, is_brief=is_brief
        )
    except DatabaseMissing as error:
        raise _lost(error, loaded, secrets) from None

    # The first process to open the database stores the check value of its key.
    expected_check = key_check(secrets.key)
    async with closing(store):
        stored_check = await store.read_current_meta(meta_keys.SECRET_CHECK)
        if not stored_check:
            stored_check = await store.insert_meta(meta_keys.SECRET_CHECK, expected_check)
        if stored_check != expected_check:
            raise wrong_key(loaded.secrets_home, os.environ, secrets.key, stored_check)
        await make_default(store, SystemClock(), SystemEntropy())
        yield store


def _lost(error: DatabaseMissing, loaded: Loaded, secrets: Secrets) -> DatabaseMissing:
    """Add to the error which setting names the database, and how to recover it."""
    origin = loaded.origins["database.url"]
    origin_note = "" if origin == "default" else f" (database.url: {origin})"
    if loaded.follows_django:
        origin_note = " (derived from DATABASES)"
    if hint := left_behind.missing_hint(loaded, secrets):
        return DatabaseMissing(error.statement + origin_note, hint=hint)
    if not secrets.databases:
        return DatabaseMissing(error.statement + origin_note, hint=error.advice)
    url = loaded.settings.database.url
    # The command line doesn't know the settings that a Python program sets.
    assignment = f"EVERBELL_DATABASE_URL={without_password(url)} " if origin == "flag" else ""
    restore_hint = (
        ""
        if url.startswith(POSTGRES_SCHEMES)
        else Message(t"`{Do('restore FILE --activate')}` restores a backup; ")
    )
    if loaded.settings.cluster.members:
        restore_hint = Message(
            t"run `{Do('start --database-only')}` on each machine; then {restore_hint}"
        )
    hint = Message(
        t"if it was lost: {restore_hint}`{assignment}{Do('init --new')}` creates an empty one"
    )
    if url.startswith("sqlite:"):
        hint = Message(t"if its disk isn't mounted, mount it; {hint}")
    return DatabaseMissing(error.statement + origin_note, hint=hint)


async def read_or_create_id(store: DefinitionStore) -> str:
    """Return the random id of a database; all processes get the same one."""
    return await store.insert_meta(meta_keys.DATABASE_ID, SystemEntropy().token_bytes(16).hex())


async def remember(
    store: DefinitionStore, loaded: Loaded, secrets: Secrets, *, is_node: bool = False
) -> bool:
    """Store the id of the database with the secrets, so that a lost one is never silently replaced.

    Warn if another database of this directory still has jobs, which won't run with this one.
    Return whether this URL had another database before.
    """
    url = loaded.settings.database.url
    if url == "memory:":
        return False
    is_new = not await store.read_current_meta(meta_keys.DATABASE_ID)
    database_id = await read_or_create_id(store)

    # `other` is the database with those jobs, if any. A node records it, to warn again next time.
    other = left_behind.warn(loaded, secrets, database_id, is_new=is_new)
    if is_node:
        left_behind.record_start(loaded, database_id, other)

    previous_id = remember_database(loaded.secrets_home, url, database_id)
    return previous_id not in {"", database_id}


def never_had_database(loaded: Loaded) -> bool:
    """Return whether the secrets file is as `everbell credential init` left it.

    Except on a new member of a cluster, ``everbell start`` creates a missing database only in that
    case. Otherwise the database may have been lost, and an empty one would hide that.
    """
    secrets = load_secrets(loaded.secrets_home)
    if secrets is None or secrets.databases or secrets.cli or secrets.encryption_keys:
        return False

    # A node doesn't record its database in another user's file, and can't in a read-only directory.
    # Such a file would look new forever, so it proves nothing.
    path = secrets_path(loaded.secrets_home)
    return path.stat().st_uid == os.geteuid() and os.access(path.parent, os.W_OK)


def is_new_cluster(loaded: Loaded) -> bool:
    """Return whether this node belongs to a cluster, but has never started."""
    cluster = loaded.settings.cluster
    return bool(cluster.members) and not presence.exists(Path(loaded.directory, cluster.directory))
