"""Remembers up to when retention has deleted runs.

The setting ``engine.history_days`` doesn't show that after it was raised. All functions raise
StoreError.
"""

from everbell.domain import meta_keys
from everbell.ports.store import DefinitionStore


async def deleted_until_us(store: DefinitionStore) -> int:
    """Return the time before which runs may have been deleted; 0 = no node has stored one."""
    return int(await store.read_meta(meta_keys.HISTORY_DELETED_UNTIL) or 0)


async def current_deleted_until_us(store: DefinitionStore) -> int:
    """Return the same for a caller that decides a write by it."""
    return int(await store.read_current_meta(meta_keys.HISTORY_DELETED_UNTIL) or 0)


async def note_deletion(store: DefinitionStore, until_us: int, now_us: int) -> None:
    """Note that the runs before ``until_us`` are about to be deleted."""
    stored_us = await current_deleted_until_us(store)
    # A clock that was far ahead must not hide the runs that are still to come.
    latest_us = min(max(stored_us, until_us), now_us)
    if latest_us != stored_us:
        await store.overwrite_meta(meta_keys.HISTORY_DELETED_UNTIL, str(latest_us))
