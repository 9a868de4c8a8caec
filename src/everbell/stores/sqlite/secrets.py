"""Encrypted secrets of projects, and earlier actions of jobs."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import apsw
from msgspec.structs import astuple

from everbell.domain.errors import NotFoundError, no_such, too_many_secrets
from everbell.domain.records import KEPT_ACTIONS, EarlierAction, Secret
from everbell.domain.secrets.signing import SigningSalt
from everbell.stores import rows
from everbell.stores.sqlite.projects import get_project


def set_secret(sql: apsw.Cursor, secret: Secret, most: int) -> Secret:
    """See SecretStore.set_secret."""
    if sql.execute("SELECT 1 FROM projects WHERE id = ?", (secret.project_id,)).get is None:
        raise NotFoundError(f"no project {secret.project_id}", hint="create the project first")
    values = (
        secret.project_id,
        secret.name,
        " ".join(secret.hosts),
        secret.key_id,
        secret.created_us,
        secret.updated_us,
        secret.sealed,
    )
    row = sql.execute(
        f"INSERT INTO secrets ({rows.SECRETS}, sealed) VALUES (?, ?, ?, ?, ?, ?, ?)"
        " ON CONFLICT (project_id, name) DO UPDATE SET hosts = excluded.hosts,"
        " key_id = excluded.key_id, sealed = excluded.sealed, updated_us = excluded.updated_us"
        f" RETURNING {rows.SECRETS}",
        values,
    ).fetchone()
    count = sql.execute(
        "SELECT count(*) FROM secrets WHERE project_id = ?", (secret.project_id,)
    ).get
    if count > most:
        raise too_many_secrets(most)
    return rows.secret(row)


def read_secrets(sql: apsw.Cursor, project_id: int, names: Collection[str]) -> list[Secret]:
    """See SecretStore.read_secrets."""
    secret_rows = sql.execute(
        f"SELECT {rows.SECRETS}, sealed FROM secrets WHERE project_id = ?"
        f" AND name IN ({rows.question_marks(len(names))}) ORDER BY name",
        (project_id, *names),
    )
    return [rows.secret(row) for row in secret_rows.fetchall()]


def list_secrets(sql: apsw.Cursor, project_ids: tuple[int, ...] | None) -> list[Secret]:
    """See SecretStore.list_secrets."""
    where = rows.of_projects(project_ids)
    secret_rows = sql.execute(
        f"SELECT {rows.SECRETS} FROM secrets{where} ORDER BY project_id, name", project_ids or ()
    )
    return [rows.secret(row) for row in secret_rows.fetchall()]


def delete_secret(sql: apsw.Cursor, project_id: int, name: str) -> None:
    """See SecretStore.delete_secret."""
    sql.execute("DELETE FROM secrets WHERE project_id = ? AND name = ?", (project_id, name))
    if not sql.connection.changes():
        raise no_such("secret", name)


def keep_action(sql: apsw.Cursor, action: EarlierAction) -> None:
    """Store the action that a change has replaced."""
    sql.execute(
        f"INSERT INTO earlier_actions ({rows.EARLIER}) VALUES (?, ?, ?, ?)", astuple(action)
    )
    erase_actions(sql, action.job_id, KEPT_ACTIONS)


def earlier_actions(sql: apsw.Cursor, job_id: int) -> list[EarlierAction]:
    """See SecretStore.earlier_actions."""
    query = f"SELECT {rows.EARLIER} FROM earlier_actions WHERE job_id = ? ORDER BY version"
    action_rows: list[Any] = sql.execute(query, (job_id,)).fetchall()
    return [
        EarlierAction(job, version, key, sealed or b"") for job, version, key, sealed in action_rows
    ]


def erase_actions(sql: apsw.Cursor, job_id: int, kept: int = 0) -> None:
    """See SecretStore.erase_actions."""
    for statement in rows.TRIM_EARLIER:
        sql.execute(statement.format(job="?1", kept=kept), (job_id,))


def jobs_with_earlier_actions(sql: apsw.Cursor, except_key_id: str) -> list[int]:
    """See SecretStore.jobs_with_earlier_actions."""
    job_rows: list[Any] = sql.execute(rows.OTHER_KEY.format(key="?"), (except_key_id,)).fetchall()
    return [row[0] for row in job_rows]


def reseal_action(sql: apsw.Cursor, action: EarlierAction) -> None:
    """See SecretStore.reseal_action."""
    sql.execute(rows.RESEAL.format("?"), astuple(action))


def replace_salt(sql: apsw.Cursor, project_id: int, salt: int, old_until_us: int) -> None:
    """See SecretStore.replace_salt."""
    get_project(sql, project_id)
    sql.execute(rows.REPLACE_SALT.format("?"), (project_id, salt, old_until_us))


def signing_salts(sql: apsw.Cursor, known_sum: int = 0) -> dict[int, SigningSalt] | None:
    """See SecretStore.signing_salts."""
    if sql.execute(rows.SALTS_SUM).get == known_sum:
        return None
    return {row[0]: SigningSalt(*row) for row in sql.execute(rows.SALTS)}
