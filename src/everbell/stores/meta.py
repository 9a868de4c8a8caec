"""The shared operations (``stores.sql``) on ``meta``, whose keys are in ``domain.meta_keys``."""

from string.templatelib import Template

from everbell.domain.meta_keys import MetaKey
from everbell.stores.sql import Sql


def _insert(key: MetaKey, value: str) -> Template:
    return t"INSERT INTO meta (key, value) VALUES ({key}, {value}) ON CONFLICT (key)"


async def read_meta(sql: Sql, key: MetaKey) -> str:
    """See DefinitionStore.read_meta."""
    value = await sql.value(t"SELECT value FROM meta WHERE key = {key}")
    return "" if value is None else str(value)


async def insert_meta(sql: Sql, key: MetaKey, value: str) -> str:
    """See DefinitionStore.insert_meta."""
    await sql.execute(t"{_insert(key, value)} DO NOTHING")
    return await read_meta(sql, key)


async def overwrite_meta(sql: Sql, key: MetaKey, value: str) -> None:
    """See DefinitionStore.overwrite_meta."""
    await sql.execute(t"{_insert(key, value)} DO UPDATE SET value = excluded.value")
