"""Finds or creates the secrets of a node inside another program, which has no `everbell init`."""

import contextlib
import logging
import os
from pathlib import Path

from everbell import presence
from everbell.bootstrap import release_directories
from everbell.bootstrap.storage import closing, open_store
from everbell.config.loader import Loaded, without_password
from everbell.config.secrets import (
    Secrets,
    create_secrets,
    load_secrets,
    new_secret_key,
    read_secrets_file,
    require_secrets,
    write_secrets_file,
)
from everbell.config.secrets_home import SecretsHome
from everbell.domain import meta_keys
from everbell.domain.errors import (
    ConfigError,
    ConflictError,
)
from everbell.system import SystemEntropy

log = logging.getLogger("everbell.bootstrap.storage")


def load_or_create_secrets(loaded: Loaded) -> Secrets:
    """Return the secrets of a node inside another program; create them for a new database.

    If several processes do so at the same time, all get the secrets of the first. Raises
    ConfigError if the database exists without its secrets or only in an earlier release, OSError if
    its file is hidden from us.
    """
    new_secrets = Secrets(secret_key=new_secret_key(SystemEntropy().token_bytes(32)))
    if loaded.settings.database.url == "memory:":
        return new_secrets
    home = loaded.secrets_home
    sqlite_file = home.database  # None = the database is on a server

    # Another process may be creating both right now, the secrets first. If we looked in that order
    # too, we could miss the secrets, then see the database, and report the secrets as lost.
    has_database = sqlite_file is not None and presence.exists(sqlite_file)
    if sqlite_file is not None and not has_database:
        release_directories.refuse_new_database(sqlite_file)
    secrets = load_secrets(home, os.environ)
    if secrets is not None:
        return secrets
    if has_database:
        return require_secrets(home, os.environ, sqlite_file)

    # If the file's volume isn't mounted, this start is going to fail. Save nothing, so that the
    # next start is a first one again, and can put a copy of the secrets on the volume.
    if sqlite_file is not None and not presence.is_dir(sqlite_file.parent):
        return new_secrets

    # Read the secrets back, because another process may have saved its own first.
    _save_new_secrets(loaded, new_secrets)
    return require_secrets(home, os.environ)


def _save_new_secrets(loaded: Loaded, secrets: Secrets) -> None:
    """Write the secrets of a new installation, unless they exist by now. Raises ConfigError."""
    # A new container keeps only the volume with the SQLite file, and would lose the key. So a
    # program without a configuration file also keeps a copy of the secrets on that volume.
    has_config_file = loaded.path is not None
    copy = None if has_config_file else _copy_beside_database(loaded.secrets_home, secrets)
    try:
        create_secrets(loaded.directory, copy or secrets)
    except ConflictError:
        pass  # another process was first
    except ConfigError:
        # The directory may be read-only, as in many containers. The copy alone is enough.
        if copy is None:
            raise


def _copy_beside_database(home: SecretsHome, secrets: Secrets) -> Secrets | None:
    """Write secrets beside the SQLite file; return them, or those that another process put there.

    None = there is no such file, it is in the secrets' own directory, or the copy can't be read.
    """
    if home.copy is None or home.copy.parent.resolve() == Path(home).resolve():
        return None
    # ConflictError: another process was first. ConfigError: we can't write to that directory, which
    # opening the database is going to report.
    with contextlib.suppress(ConflictError, ConfigError):
        write_secrets_file(home.copy, secrets, force=False)
    return read_secrets_file(home.copy) if os.access(home.copy, os.R_OK) else None


async def read_or_create_key(loaded: Loaded, *, create: bool = False) -> Secrets:
    """Return secrets whose key is in the database itself, for programs without a secrets file.

    A missing key is created, and with ``create`` the database is created or upgraded. Raises
    DatabaseMissing, and ConfigError if it belongs to a server that has its key in a file.
    """
    upgrade = log.warning if create else None
    store = await open_store(loaded.settings, loaded.directory, create=create, upgrade=upgrade)
    async with closing(store):
        is_used = await store.read_current_meta(meta_keys.SECRET_CHECK)
        key = await store.read_current_meta(meta_keys.SECRET_KEY)
        if is_used and not key:
            url = without_password(loaded.settings.database.url)
            message = f"{url} belongs to an Everbell server with its own secret key"
            hint = "set EVERBELL_SECRET_KEY to the secret_key in the .everbell file of that server"
            raise ConfigError(message, hint=hint)
        new_key = new_secret_key(SystemEntropy().token_bytes(32))
        return Secrets(secret_key=key or await store.insert_meta(meta_keys.SECRET_KEY, new_key))
