"""Prepares the database for a starting node: first credentials, and data of earlier releases."""

import contextlib
import logging
import os
import shlex
import socket
from collections.abc import AsyncIterator, Iterable
from pathlib import Path

from msgspec.structs import replace

from everbell import queues
from everbell.bootstrap import left_behind, originals
from everbell.bootstrap.known_databases import open_checked, remember
from everbell.bootstrap.storage import closing
from everbell.config import published_key
from everbell.config.file_facts import is_unused
from everbell.config.loader import Loaded, without_password
from everbell.config.secrets import (
    Secrets,
    save_credentials,
)
from everbell.core.credentials import all_keys
from everbell.domain import meta_keys
from everbell.domain.database.credential_rows import from_row
from everbell.domain.database.restore_relation import COPY_HINT, COPY_PROBLEM
from everbell.domain.errors import (
    ConfigError,
    ConflictError,
)
from everbell.domain.rights.credentials import ApiKey, Credential
from everbell.domain.secrets.secrets import key_check
from everbell.stores.sqlite import SqliteStore
from everbell.system import SystemClock, SystemEntropy
from everbell.usecases.database.earlier_rows import upgrade_earlier_rows
from everbell.usecases.database.restored_copy import is_copy
from everbell.usecases.projects.projects import make_default
lazy from everbell.ports.store import DefinitionStore, Store
lazy from everbell.queues.redis import RedisParts
lazy from everbell.usecases.database.upgrade import (
    convert_first_jobs,
    correct_phrases,
    require_compatible_nodes,
)

log = logging.getLogger("everbell.bootstrap.storage")


@contextlib.asynccontextmanager
async def draft_store(loaded: Loaded, secrets: Secrets) -> AsyncIterator[Store]:
    """Open a store in memory that only keeps credentials, for the first start of a cluster.

    ``everbell init`` creates an admin key, but a cluster has no database until its nodes run. So
    new credentials are saved in the secrets file, and ``open_connections`` stores them later.
    """
    async with closing(SqliteStore.in_memory()) as store:
        await make_default(store, SystemClock(), SystemEntropy())
        await _add_credentials(store, map(from_row, secrets.credentials))
        yield store
        credentials = await all_keys(store)
        if len(credentials) > len(secrets.credentials):
            save_credentials(loaded.secrets_home, credentials)


async def _keys_of_unused_file(loaded: Loaded, secrets: Secrets) -> list[ApiKey]:
    """Return the API keys that commands created here before the cluster was configured."""
    path = Path(loaded.directory, left_behind.DEFAULT_FILE)
    if not is_unused(path):
        return []
    async with closing(await SqliteStore.open_read_only_file(path)) as store:
        if await store.read_meta(meta_keys.SECRET_CHECK) != key_check(secrets.key):
            return []
        return await all_keys(store)


async def _add_credentials(store: DefinitionStore, credentials: Iterable[Credential]) -> None:
    """Store credentials, unless another node has stored them already."""
    for credential in credentials:
        with contextlib.suppress(ConflictError):
            await store.add_credential(replace(credential, id=0))


@contextlib.asynccontextmanager
async def open_connections(
    loaded: Loaded, secrets: Secrets, *, create: bool = False
) -> AsyncIterator[tuple[Store, RedisParts | None]]:
    """Open and upgrade the database of a node and, if it is set, Redis; close both at the end."""
    if published_key.is_in_use(secrets):
        log.warning("%s; %s", published_key.PROBLEM, published_key.HINT)

    process_id = f"{socket.gethostname()}:{os.getpid()}:{SystemEntropy().token_bytes(4).hex()}"

    # `everbell init` can't create a cluster's database, because rqlite isn't running yet. So a
    # member creates it, unless its secrets show that it has existed before.
    is_known = bool(secrets.database_id(loaded.settings.database.url))
    is_new_member = bool(loaded.settings.cluster.members) and not is_known
    may_create = create or is_new_member
    redis = loaded.settings.redis
    async with open_checked(loaded, secrets, create=may_create, upgrade=log.warning) as store:
        await _prepare_for_node(store, loaded, secrets, is_new_member=is_new_member)
        async with queues.opened(redis, SystemClock(), process_id, loaded.directory) as parts:
            yield store, parts


def copy_refusal(loaded: Loaded, original: Path | None = None) -> ConfigError:
    """Return the error for a copy, with the command that activates this database.

    ``original`` is the file with a running node; None = `everbell restore` has marked the copy.

    It is a ConfigError, because systemd doesn't restart the service after that exit code.
    """
    prefix = ""
    if loaded.is_django:
        prefix = "manage.py "
    elif loaded.origins["database.url"] == "flag":
        # The command line doesn't know the settings that a Python program sets.
        url = without_password(loaded.settings.database.url)
        prefix = f"EVERBELL_DATABASE_URL={shlex.quote(url)} "
    problem = COPY_PROBLEM
    hint = str(COPY_HINT).replace("`everbell", f"`{prefix}everbell")
    if original is not None:
        problem = f"this database is a copy of {original}, whose node runs the same jobs"
        hint = f"stop that node; to run the jobs in both, run `{prefix}everbell restore --activate`"
    # The error of an application or a service is read in a log, far from its working directory.
    if loaded.path is not None and not loaded.is_django:
        config = shlex.quote(str(Path(loaded.path).absolute()))
        hint = hint.replace("everbell restore", f"everbell --config {config} restore")
    return ConfigError(problem, hint=hint)


async def _prepare_for_node(
    store: Store, loaded: Loaded, secrets: Secrets, *, is_new_member: bool
) -> None:
    """Do what must happen to an opened database before this node runs any job."""
    if await is_copy(store):
        raise copy_refusal(loaded)
    if original := await originals.running_original(store, loaded):
        raise copy_refusal(loaded, original)
    await originals.record_path(store, loaded)
    await require_compatible_nodes(store, SystemClock())

    # Take over the API keys that were created before the cluster's database existed.
    if is_new_member:
        await _add_credentials(store, await _keys_of_unused_file(loaded, secrets))
    if secrets.credentials:
        await _add_credentials(store, map(from_row, secrets.credentials))
        save_credentials(loaded.secrets_home, ())

    was_replaced = await remember(store, loaded, secrets, is_node=True)
    if was_replaced:
        log.warning(
            "the database is not the one used at the last start; was it restored or replaced?"
        )

    # One-time upgrades: jobs of the first release, rows of releases up to 1.2, and schedules such
    # as "the first and last weekday", which earlier releases misread.
    await convert_first_jobs(store, SystemClock(), str(Path.cwd()))
    await upgrade_earlier_rows(store, SystemClock(), secrets.keys_of_values, SystemEntropy())
    await correct_phrases(store, SystemClock(), loaded.settings.engine.history_days)
