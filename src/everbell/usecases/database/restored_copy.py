"""Reads, sets and removes the mark of a restored copy; see ``domain.database.restore_relation``."""

from everbell.domain import meta_keys
from everbell.domain.database.restore_relation import DatabaseIdentity
from everbell.ports.job_filter import WHOLE
from everbell.ports.store import DefinitionStore
from everbell.usecases.audit import audited_store
from everbell.usecases.context import Actor, Services


async def is_copy(store: DefinitionStore) -> bool:
    """Return whether a database is a copy, on which no node may start. Raises StoreError."""
    return bool(await store.read_current_meta(meta_keys.RESTORED_COPY))


async def identity_of(store: DefinitionStore) -> DatabaseIdentity:
    """Return which installation a database belongs to. Raises StoreError."""
    projects, _ = await store.list_projects(None, WHOLE)
    return DatabaseIdentity(
        database_id=await store.read_current_meta(meta_keys.DATABASE_ID),
        project_uuids=frozenset(project.uuid for project in projects),
        is_copy=await is_copy(store),
    )


async def set_mark(store: DefinitionStore, *, is_copy: bool) -> None:
    """Store what a restore has decided, whatever its backup was. Raises StoreError."""
    await store.overwrite_meta(meta_keys.RESTORED_COPY, "yes" if is_copy else "")


async def activate(services: Services, actor: Actor) -> bool:
    """Let nodes start on a database, and return whether it was a copy.

    Raises ForbiddenError, StoreError.
    """
    actor.require_administrator("activate a database")
    was_copy = await is_copy(services.store)
    await set_mark(audited_store(services, actor, "database.activate"), is_copy=False)
    return was_copy
