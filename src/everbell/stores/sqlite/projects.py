"""Projects, credentials, stored responses, and named values."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, TypeVar

import apsw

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

T = TypeVar("T")


def _find(
    sql: apsw.Cursor,
    query: str,
    key: int | str,
    columns: tuple[str, ...],
    build: Callable[[Any], T],
) -> T | None:
    """Return the row with this id, or else the one with ``key`` in one of the columns."""
    row = None
    row_id = rows.possible_id(key)
    if row_id is not None:
        row = sql.execute(f"{query} WHERE id = ?", (row_id,)).fetchone()
    for column in columns if isinstance(key, str) else ():
        if row is None:
            row = sql.execute(f"{query} WHERE {column} = ?", (key,)).fetchone()
    return None if row is None else build(row)


def add_project(sql: apsw.Cursor, project: Project) -> Project:
    """See DefinitionStore.add_project."""
    values = (
        project.uuid,
        project.name,
        project.description,
        project.created_us,
        project.updated_us,
    )
    try:
        row = sql.execute(
            "INSERT INTO projects (uuid, name, description, created_us, updated_us)"
            f" VALUES (?, ?, ?, ?, ?) RETURNING {rows.PROJECT}",
            values,
        ).fetchone()
    except apsw.ConstraintError as error:
        raise project_name_taken(project.name) from error
    return rows.project(row)


def get_project(sql: apsw.Cursor, key: int | str) -> Project:
    """See DefinitionStore.get_project."""
    query = f"SELECT {rows.PROJECT} FROM projects"
    project = _find(sql, query, key, ("uuid", "name"), rows.project)
    if project is None:
        raise no_such("project", key)
    return project


def list_projects(
    sql: apsw.Cursor, ids: tuple[int, ...] | None, page: Page
) -> tuple[list[Project], int]:
    """See DefinitionStore.list_projects."""
    where = " WHERE id > ?" + (
        "" if ids is None else f" AND id IN ({rows.question_marks(len(ids))})"
    )
    values = (page.after_id, *(ids or ()))
    project_rows = sql.execute(
        f"SELECT {rows.PROJECT} FROM projects{where} ORDER BY id LIMIT ? OFFSET ?",
        (*values, page.limit, page.offset),
    ).fetchall()
    total = sql.execute(f"SELECT count(*) FROM projects{where}", values).get
    return [rows.project(row) for row in project_rows], total


def change_project(sql: apsw.Cursor, project: Project, expected_us: int | None = None) -> Project:
    """See DefinitionStore.change_project."""
    try:
        row = sql.execute(
            "UPDATE projects SET name = ?1, description = ?2, updated_us = ?3 WHERE id = ?4"
            f" AND (?5 IS NULL OR updated_us = ?5) RETURNING {rows.PROJECT}",
            (project.name, project.description, project.updated_us, project.id, expected_us),
        ).fetchone()
    except apsw.ConstraintError as error:
        raise project_name_taken(project.name) from error
    if row is None:
        raise _update_error(sql, project.id)
    return rows.project(row)


def _update_error(sql: apsw.Cursor, project_id: int) -> NotFoundError | StoreConflict:
    """Return the reason why no row was changed: it doesn't exist, or was changed meanwhile."""
    if sql.execute("SELECT 1 FROM projects WHERE id = ?", (project_id,)).get is None:
        return no_such("project", project_id)
    return project_changed(project_id)


def delete_project(sql: apsw.Cursor, project_id: int, expected_us: int | None = None) -> None:
    """See DefinitionStore.delete_project."""
    if sql.execute("SELECT 1 FROM jobs WHERE project_id = ? LIMIT 1", (project_id,)).get:
        raise project_in_use()
    sql.execute(
        "DELETE FROM projects WHERE id = ?1 AND (?2 IS NULL OR updated_us = ?2)",
        (project_id, expected_us),
    )
    if not sql.connection.changes():
        raise _update_error(sql, project_id)
    sql.execute("DELETE FROM holds WHERE scope = 'project' AND target_id = ?", (project_id,))
    sql.execute("UPDATE credentials SET archived = 1 WHERE project_id = ?", (project_id,))


def add_credential(sql: apsw.Cursor, credential: Credential) -> Credential:
    """See DefinitionStore.add_credential."""
    values = rows.credential_values(credential)
    try:
        row = sql.execute(
            f"INSERT INTO credentials ({rows.CREDENTIAL})"
            f" VALUES (NULL, {rows.question_marks(len(values))}) RETURNING {rows.CREDENTIAL}",
            values,
        ).fetchone()
    except apsw.ConstraintError as error:
        raise credential_taken() from error
    return rows.credential(row)


def find_credential(sql: apsw.Cursor, api_key: str) -> Credential | None:
    """See DefinitionStore.find_credential."""
    row = sql.execute(
        f"SELECT {rows.CREDENTIAL} FROM credentials WHERE api_key = ?", (api_key,)
    ).fetchone()
    return None if row is None else rows.credential(row)


def get_credential(sql: apsw.Cursor, key: int | str) -> Credential:
    """See DefinitionStore.get_credential."""
    query = f"SELECT {rows.CREDENTIAL} FROM credentials"
    credential = _find(sql, query, key, ("uuid", "api_key"), rows.credential)
    if credential is None:
        raise no_such("credential", key)
    return credential


def list_credentials(
    sql: apsw.Cursor, page: Page, kind: str = "key"
) -> tuple[list[Credential], int]:
    """See DefinitionStore.list_credentials."""
    where = "FROM credentials WHERE kind = ? AND id > ?"
    credential_rows = sql.execute(
        f"SELECT {rows.CREDENTIAL} {where} ORDER BY id LIMIT ? OFFSET ?",
        (kind, page.after_id, page.limit, page.offset),
    ).fetchall()
    total = sql.execute(f"SELECT count(*) {where}", (kind, page.after_id)).get
    return [rows.credential(row) for row in credential_rows], total


def purge_credentials(sql: apsw.Cursor, before_us: int) -> int:
    """See DefinitionStore.purge_credentials."""
    sql.execute("DELETE FROM credentials WHERE kind <> 'key' AND expires_us < ?", (before_us,))
    return sql.connection.changes()


def change_credential(sql: apsw.Cursor, credential: Credential, was: Credential) -> Credential:
    """See DefinitionStore.change_credential."""
    row = sql.execute(
        "UPDATE credentials SET secret_hash = ?, scopes = ?, expires_us = ?, archived = ?,"
        " old_hash = ?, old_until_us = ? WHERE id = ? AND secret_hash = ? AND scopes = ?"
        f" AND archived = ? RETURNING {rows.CREDENTIAL}",
        (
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
        ),
    ).fetchone()
    if row is None:
        get_credential(sql, credential.id)
        raise credential_changed(credential.id)
    return rows.credential(row)


def remember(sql: apsw.Cursor, scope: str, key: str, value: bytes, now_us: int) -> bytes | None:
    """See DefinitionStore.remember."""
    row = sql.execute(
        "SELECT value FROM remembered WHERE scope = ? AND key = ?", (scope, key)
    ).fetchone()
    if row is not None:
        return bytes(row[0])
    sql.execute("INSERT INTO remembered VALUES (?, ?, ?, ?)", (scope, key, value, now_us))
    return None


def recall(
    sql: apsw.Cursor, scopes: Collection[str], since_us: int = 0, *, key: str | None = None
) -> list[tuple[str, str, bytes]]:
    """See DefinitionStore.recall."""
    term, keys = ("", ()) if key is None else (" AND key = ?", (key,))
    remembered_rows: list[Any] = sql.execute(
        "SELECT scope, key, value FROM remembered WHERE scope IN"
        f" ({rows.question_marks(len(scopes))}) AND +at_us >= ?{term} ORDER BY scope, key",
        (*scopes, since_us, *keys),
    ).fetchall()
    return [(scope, key, bytes(value)) for scope, key, value in remembered_rows]


def meta(sql: apsw.Cursor, key: str, value: str | None = None, *, overwrite: bool = False) -> str:
    """See DefinitionStore.meta."""
    if value is not None:
        then = "UPDATE SET value = excluded.value" if overwrite else "NOTHING"
        sql.execute(f"INSERT INTO meta VALUES (?, ?) ON CONFLICT (key) DO {then}", (key, value))
    row = sql.execute("SELECT value FROM meta WHERE key = ?", (key,)).fetchone()
    return "" if row is None else str(row[0])
