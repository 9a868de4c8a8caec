"""Projects, credentials, stored responses, and named values."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import asyncpg

from everbell.domain.errors import (
    NotFoundError,
    StoreConflict,
    credential_changed,
    credential_taken,
    no_such,
    project_changed,
    project_in_use,
    project_name_taken,
)
from everbell.domain.records import Credential, Project
from everbell.ports.store import Page
from everbell.stores import rows
from everbell.stores.postgres import arrays, locks
from everbell.stores.postgres.session import Sql


async def find(sql: Sql, query: str, key: int | str, columns: tuple[str, ...]) -> Any:
    """Return the row with this id, or else the one with ``key`` in one of the columns."""
    row_id = rows.possible_id(key)
    row = None if row_id is None else await sql.row(f"{query} WHERE id = $1", row_id)
    for column in columns if isinstance(key, str) else ():
        if row is None:
            row = await sql.row(f"{query} WHERE {column} = $1", key)
    return row


async def add_project(sql: Sql, project: Project) -> Project:
    """See DefinitionStore.add_project."""
    [new_id] = await locks.new_ids(sql, "projects")
    try:
        [row] = await sql.returning(
            f"INSERT INTO projects ({rows.PROJECT}) VALUES ($1, $2, $3, $4, $5, $6)"
            f" RETURNING {rows.PROJECT}",
            new_id,
            project.uuid,
            project.name,
            project.description,
            project.created_us,
            project.updated_us,
        )
    except asyncpg.UniqueViolationError as error:
        raise project_name_taken(project.name) from error
    return Project(**dict(row))


async def get_project(sql: Sql, key: int | str) -> Project:
    """See DefinitionStore.get_project."""
    row = await find(sql, f"SELECT {rows.PROJECT} FROM projects", key, ("uuid", "name"))
    if row is None:
        raise no_such("project", key)
    return Project(**dict(row))


async def list_projects(
    sql: Sql, ids: tuple[int, ...] | None, page: Page
) -> tuple[list[Project], int]:
    """See DefinitionStore.list_projects."""
    where = "FROM projects WHERE ($1::bigint[] IS NULL OR id = ANY ($1::bigint[])) AND id > $2"
    project_rows = await sql.rows(
        f"SELECT {rows.PROJECT} {where} ORDER BY id LIMIT $3 OFFSET $4",
        ids,
        page.after_id,
        page.limit,
        page.offset,
    )
    total = await sql.value(f"SELECT count(*) {where}", ids, page.after_id)
    return [Project(**dict(row)) for row in project_rows], total


async def change_project(sql: Sql, project: Project, expected_us: int | None = None) -> Project:
    """See DefinitionStore.change_project."""
    try:
        made = await sql.returning(
            "UPDATE projects SET name = $1, description = $2, updated_us = $3 WHERE id = $4"
            f" AND ($5::bigint IS NULL OR updated_us = $5) RETURNING {rows.PROJECT}",
            project.name,
            project.description,
            project.updated_us,
            project.id,
            expected_us,
        )
    except asyncpg.UniqueViolationError as error:
        raise project_name_taken(project.name) from error
    if not made:
        raise await _update_error(sql, project.id)
    return Project(**dict(made[0]))


async def _update_error(sql: Sql, project_id: int) -> NotFoundError | StoreConflict:
    """Return the reason why no row was changed: it doesn't exist, or was changed meanwhile."""
    if await sql.value("SELECT 1 FROM projects WHERE id = $1", project_id) is None:
        return no_such("project", project_id)
    return project_changed(project_id)


async def delete_project(sql: Sql, project_id: int, expected_us: int | None = None) -> None:
    """See DefinitionStore.delete_project."""
    await locks.lock_definitions(sql)
    if await sql.value("SELECT 1 FROM jobs WHERE project_id = $1 LIMIT 1", project_id):
        raise project_in_use()
    if not await sql.change(
        "DELETE FROM projects WHERE id = $1 AND ($2::bigint IS NULL OR updated_us = $2)",
        project_id,
        expected_us,
    ):
        raise await _update_error(sql, project_id)
    await sql.change("DELETE FROM holds WHERE scope = 'project' AND target_id = $1", project_id)
    await sql.change("UPDATE credentials SET archived = true WHERE project_id = $1", project_id)


async def add_credential(sql: Sql, credential: Credential) -> Credential:
    """See DefinitionStore.add_credential."""
    [new_id] = await locks.new_ids(sql, "credentials")
    values = [new_id, *rows.credential_values(credential)]
    places = ", ".join(f"${number}" for number in range(1, len(values) + 1))
    try:
        [row] = await sql.returning(
            f"INSERT INTO credentials ({rows.CREDENTIAL}) VALUES ({places})"
            f" RETURNING {rows.CREDENTIAL}",
            *values,
        )
    except asyncpg.UniqueViolationError as error:
        raise credential_taken() from error
    return rows.credential(row)


async def find_credential(sql: Sql, api_key: str) -> Credential | None:
    """See DefinitionStore.find_credential."""
    if not _storable(api_key):
        return None
    row = await sql.row(f"SELECT {rows.CREDENTIAL} FROM credentials WHERE api_key = $1", api_key)
    return None if row is None else rows.credential(row)


def _storable(text: str) -> bool:
    return bool(arrays.clean(text) == text)


async def get_credential(sql: Sql, key: int | str) -> Credential:
    """See DefinitionStore.get_credential."""
    query = f"SELECT {rows.CREDENTIAL} FROM credentials"
    row = await find(sql, query, key, ("uuid", "api_key"))
    if row is None:
        raise no_such("credential", key)
    return rows.credential(row)


async def list_credentials(sql: Sql, page: Page, kind: str = "key") -> tuple[list[Credential], int]:
    """See DefinitionStore.list_credentials."""
    where = "FROM credentials WHERE kind = $1 AND id > $2"
    values = (kind, page.after_id)
    query = f"SELECT {rows.CREDENTIAL} {where} ORDER BY id LIMIT $3 OFFSET $4"
    credential_rows = await sql.rows(query, *values, page.limit, page.offset)
    total = await sql.value(f"SELECT count(*) {where}", *values)
    return [rows.credential(row) for row in credential_rows], total


async def purge_credentials(sql: Sql, before_us: int) -> int:
    """See DefinitionStore.purge_credentials."""
    query = "DELETE FROM credentials WHERE kind <> 'key' AND expires_us < $1"
    return await sql.change(query, before_us)


async def change_credential(sql: Sql, credential: Credential, was: Credential) -> Credential:
    """See DefinitionStore.change_credential."""
    made = await sql.returning(
        "UPDATE credentials SET secret_hash = $1, scopes = $2, expires_us = $3, archived = $4,"
        " old_hash = $5, old_until_us = $6 WHERE id = $7 AND secret_hash = $8 AND scopes = $9"
        f" AND archived = $10 RETURNING {rows.CREDENTIAL}",
        credential.secret_hash,
        " ".join(credential.scopes),
        credential.expires_us,
        credential.archived,
        credential.old_hash,
        credential.old_until_us,
        credential.id,
        was.secret_hash,
        " ".join(was.scopes),
        was.archived,
    )
    if not made:
        await get_credential(sql, credential.id)
        raise credential_changed(credential.id)
    return rows.credential(made[0])


async def remember(sql: Sql, scope: str, key: str, value: bytes, now_us: int) -> bytes | None:
    """See DefinitionStore.remember."""
    if await sql.change(
        "INSERT INTO remembered VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING",
        scope,
        key,
        value,
        now_us,
    ):
        return None
    stored_value: bytes | None = await sql.value(
        "SELECT value FROM remembered WHERE scope = $1 AND key = $2", scope, key
    )
    return stored_value


async def recall(
    sql: Sql, scopes: Collection[str], since_us: int = 0, *, key: str | None = None
) -> list[tuple[str, str, bytes]]:
    """See DefinitionStore.recall."""
    term, keys = ("", ()) if key is None else (" AND key = $3", (key,))
    remembered_rows = await sql.rows(
        "SELECT scope, key, value FROM remembered WHERE scope = ANY ($1::text[]) AND at_us >= $2"
        f'{term} ORDER BY scope COLLATE "C", key COLLATE "C"',
        list(scopes),
        since_us,
        *keys,
    )
    return [(scope, key, value) for scope, key, value in remembered_rows]


async def meta(sql: Sql, key: str, value: str | None = None, *, overwrite: bool = False) -> str:
    """See DefinitionStore.meta."""
    if value is not None:
        then = "UPDATE SET value = excluded.value" if overwrite else "NOTHING"
        await sql.change(
            f"INSERT INTO meta VALUES ($1, $2) ON CONFLICT (key) DO {then}", key, value
        )
    stored_value = await sql.value("SELECT value FROM meta WHERE key = $1", key)
    return "" if stored_value is None else str(stored_value)
