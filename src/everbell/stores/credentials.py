"""The shared operations (``stores.sql``) on credentials: API keys, people, sessions and agents."""

import re
from typing import Any, cast

from msgspec.structs import asdict

from everbell.domain.database.credential_rows import CredentialRow, from_row, to_row
from everbell.domain.errors import credential_changed, credential_taken, no_such
from everbell.domain.rights.credentials import Creator, Credential
from everbell.ports.store import Page
from everbell.stores import rows
from everbell.stores.sql import Sql, find_row

_COLUMNS = (
    "id, uuid, name, api_key, secret_hash, scopes, project_id, created_us, expires_us,"
    " archived, old_hash, old_until_us, kind, origin,"
    " creator_kind, creator_name, creator_key_id, creator_issuer, creator_subject"
)
_SELECT = f"SELECT {_COLUMNS} FROM credentials"
_UNSTORABLE = re.compile("[\0\ud800-\udfff]")
"""Characters that PostgreSQL refuses, even in a search."""


async def add_credential[SameKind: Credential](sql: Sql, credential: SameKind) -> SameKind:
    """See DefinitionStore.add_credential."""
    by_column = asdict(to_row(credential))
    by_column["id"] = await sql.new_id("credentials")
    by_column["scopes"] = " ".join(credential.scopes)
    for name, value in asdict(by_column["creator"]).items():
        by_column[f"creator_{name}"] = value
    values = [by_column[column] for column in _COLUMNS.split(", ")]
    insert = t"""
        INSERT INTO credentials ({_COLUMNS:sql}) VALUES ({values:each}) RETURNING {_COLUMNS:sql}
    """
    try:
        [row] = await sql.returning(insert)
    except sql.duplicate_key as error:
        raise credential_taken() from error
    return cast("SameKind", _credential(row))


async def find_credential(sql: Sql, api_key: str) -> Credential | None:
    """See DefinitionStore.find_credential."""
    if _UNSTORABLE.search(api_key):  # the text is from a request that isn't authenticated yet
        return None
    row = await sql.row(t"{_SELECT:sql} WHERE api_key = {api_key}")
    return None if row is None else _credential(row)


async def get_credential(sql: Sql, key: int | str) -> Credential:
    """See DefinitionStore.get_credential."""
    row = await find_row(sql, _SELECT, key, ("uuid", "api_key"))
    if row is None:
        raise no_such("credential", key)
    return _credential(row)


async def list_credentials(sql: Sql, page: Page, kind: str = "key") -> tuple[list[Credential], int]:
    """See DefinitionStore.list_credentials."""
    condition = t"kind = {kind} AND id > {page.after_id}"
    query = t"{_SELECT:sql} WHERE {condition} ORDER BY id LIMIT {page.limit} OFFSET {page.offset}"
    credential_rows = await sql.rows(query)
    total = await sql.value(t"SELECT count(*) FROM credentials WHERE {condition}")
    return [_credential(row) for row in credential_rows], total


async def change_credential[SameKind: Credential](
    sql: Sql, credential: SameKind, was: Credential
) -> SameKind:
    """See DefinitionStore.change_credential."""
    row = to_row(credential)
    creator = row.creator
    update = t"""
        UPDATE credentials SET
            secret_hash = {row.secret_hash}, scopes = {" ".join(row.scopes)},
            expires_us = {row.expires_us}, archived = {row.archived},
            old_hash = {row.old_hash}, old_until_us = {row.old_until_us},
            creator_kind = {creator.kind}, creator_name = {creator.name},
            creator_key_id = {creator.key_id}, creator_issuer = {creator.issuer},
            creator_subject = {creator.subject}
        WHERE id = {row.id} AND secret_hash = {was.secret_hash}
        AND scopes = {" ".join(was.scopes)} AND archived = {was.archived}
        RETURNING {_COLUMNS:sql}
    """
    changed = await sql.returning(update)
    if not changed:
        await get_credential(sql, credential.id)  # raises another error if it doesn't exist
        raise credential_changed(credential.id)
    return cast("SameKind", _credential(changed[0]))


def _credential(row: Any) -> Credential:
    values = rows.named(_COLUMNS, row)
    values["scopes"] = rows.words(values["scopes"])
    values["archived"] = bool(values["archived"])
    creator = {name: values.pop(f"creator_{name}") for name in Creator.__struct_fields__}
    return from_row(CredentialRow(**values, creator=Creator(**creator)))
