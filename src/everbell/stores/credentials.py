"""The shared operations (``stores.sql``) on credentials: API keys, people, sessions and agents."""

import re
from typing import Any, cast

from msgspec.structs import asdict

from everbell.domain.database.credential_rows import CredentialRow, from_row, to_row
from everbell.domain.errors import credential_changed, credential_taken, no_such
from everbell.domain.rights.credentials import Creator, Credential
from everbell.ports.store import Page
from everbell.stores import rows
from everbell.stores.sql import Parameters, Sql, find_row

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
    parameters = Parameters(sql.dialect)
    values = parameters.add(*(by_column[column] for column in _COLUMNS.split(", ")))
    insert = f"INSERT INTO credentials ({_COLUMNS}) VALUES ({values}) RETURNING {_COLUMNS}"
    try:
        [row] = await sql.returning(insert, *parameters.values)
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
    condition = "kind = $1 AND id > $2"
    query = f"{_SELECT} WHERE {condition} ORDER BY id LIMIT $3 OFFSET $4"
    credential_rows = await sql.rows(query, kind, page.after_id, page.limit, page.offset)
    count = f"SELECT count(*) FROM credentials WHERE {condition}"
    total = await sql.value(count, kind, page.after_id)
    return [_credential(row) for row in credential_rows], total


async def change_credential[SameKind: Credential](
    sql: Sql, credential: SameKind, was: Credential
) -> SameKind:
    """See DefinitionStore.change_credential."""
    row = to_row(credential)
    changed = await sql.returning(
        t"UPDATE credentials SET secret_hash = {row.secret_hash}, scopes = {' '.join(row.scopes)}, expires_us = {row.expires_us}, archived = {row.archived},"
        t" old_hash = {row.old_hash}, old_until_us = {row.old_until_us}, creator_kind = {row.creator.kind}, creator_name = {row.creator.name},"
        t" creator_key_id = {row.creator.key_id}, creator_issuer = {row.creator.issuer}, creator_subject = {row.creator.subject}"
        t" WHERE id = {row.id} AND secret_hash = {was.secret_hash} AND scopes = {' '.join(was.scopes)} AND archived = {was.archived}"
        t" RETURNING {_COLUMNS:sql}",
    )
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
