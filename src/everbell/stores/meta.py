"""The shared operations (``stores.sql``) on ``meta``, whose keys are in ``domain.meta_keys``."""

from everbell.domain.meta_keys import MetaKey
from everbell.stores.sql import Sql

_INSERT = "INSERT INTO meta (key, value) VALUES ($1, $2) ON CONFLICT (key) DO"


async def read_meta(sql: Sql, key: MetaKey) -> str:
    """See DefinitionStore.read_meta."""
    value = await sql.value(t"SELECT value FROM meta WHERE key = {key}")
    return "" if value is None else str(value)


async def insert_meta(sql: Sql, key: MetaKey, value: str) -> str:
    """See DefinitionStore.insert_meta."""
    await sql.execute(f"{_INSERT} NOTHING", key, value)
    return await read_meta(sql, key)


async def overwrite_meta(sql: Sql, key: MetaKey, value: str) -> None:
    """See DefinitionStore.overwrite_meta."""
    await sql.execute(f"{_INSERT} UPDATE SET value = excluded.value", key, value)
