"""Encrypted secrets of projects, and earlier actions of jobs."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import astuple

from everbell.domain.errors import NotFoundError, no_such, too_many_secrets
from everbell.domain.records import KEPT_ACTIONS, EarlierAction, Secret
from everbell.domain.secrets.signing import SigningSalt
from everbell.stores import rows
from everbell.stores.postgres import locks
from everbell.stores.postgres.projects import get_project
from everbell.stores.postgres.session import Sql


async def set_secret(sql: Sql, secret: Secret, most: int) -> Secret:
    """See SecretStore.set_secret."""
    await locks.lock_definitions(sql)
    if await sql.value("SELECT 1 FROM projects WHERE id = $1", secret.project_id) is None:
        raise NotFoundError(f"no project {secret.project_id}", hint="create the project first")
    [row] = await sql.returning(
        f"INSERT INTO secrets ({rows.SECRETS}, sealed) VALUES ($1, $2, $3, $4, $5, $6, $7)"
        " ON CONFLICT (project_id, name) DO UPDATE SET hosts = excluded.hosts,"
        " key_id = excluded.key_id, sealed = excluded.sealed, updated_us = excluded.updated_us"
        f" RETURNING {rows.SECRETS}",
        secret.project_id,
        secret.name,
        " ".join(secret.hosts),
        secret.key_id,
        secret.created_us,
        secret.updated_us,
        secret.sealed,
    )
    query = "SELECT count(*) FROM secrets WHERE project_id = $1"
    if await sql.value(query, secret.project_id) > most:
        raise too_many_secrets(most)
    return rows.secret(row)


async def read_secrets(sql: Sql, project_id: int, names: Collection[str]) -> list[Secret]:
    """See SecretStore.read_secrets."""
    secret_rows = await sql.rows(
        f"SELECT {rows.SECRETS}, sealed FROM secrets WHERE project_id = $1"
        " AND name = ANY ($2::text[]) ORDER BY name",
        project_id,
        list(names),
    )
    return [rows.secret(row) for row in secret_rows]


async def list_secrets(sql: Sql, project_ids: tuple[int, ...] | None) -> list[Secret]:
    """See SecretStore.list_secrets."""
    secret_rows = await sql.rows(
        f"SELECT {rows.SECRETS} FROM secrets"
        " WHERE $1::bigint[] IS NULL OR project_id = ANY ($1::bigint[]) ORDER BY project_id, name",
        project_ids,
    )
    return [rows.secret(row) for row in secret_rows]


async def delete_secret(sql: Sql, project_id: int, name: str) -> None:
    """See SecretStore.delete_secret."""
    query = "DELETE FROM secrets WHERE project_id = $1 AND name = $2"
    if not await sql.change(query, project_id, name):
        raise no_such("secret", name)


async def keep_action(sql: Sql, action: EarlierAction) -> None:
    """Store the action that a change has replaced."""
    insert = f"INSERT INTO earlier_actions ({rows.EARLIER}) VALUES ($1, $2, $3, $4)"
    await sql.change(insert, *astuple(action))
    await erase_actions(sql, action.job_id, KEPT_ACTIONS)


async def earlier_actions(sql: Sql, job_id: int) -> list[EarlierAction]:
    """See SecretStore.earlier_actions."""
    query = f"SELECT {rows.EARLIER} FROM earlier_actions WHERE job_id = $1 ORDER BY version"
    return [EarlierAction(*row) for row in await sql.rows(query, job_id)]


async def erase_actions(sql: Sql, job_id: int, kept: int = 0) -> None:
    """See SecretStore.erase_actions."""
    await locks.lock_definitions(sql)
    for statement in rows.TRIM_EARLIER:
        await sql.change(statement.format(job="$1", kept=kept), job_id)


async def jobs_with_earlier_actions(sql: Sql, except_key_id: str) -> list[int]:
    """See SecretStore.jobs_with_earlier_actions."""
    return [row[0] for row in await sql.rows(rows.OTHER_KEY.format(key="$1"), except_key_id)]


async def reseal_action(sql: Sql, action: EarlierAction) -> None:
    """See SecretStore.reseal_action."""
    await sql.change(rows.RESEAL.format("$"), *astuple(action))


async def replace_salt(sql: Sql, project_id: int, salt: int, old_until_us: int) -> None:
    """See SecretStore.replace_salt."""
    await locks.lock_definitions(sql)
    await get_project(sql, project_id)
    sql.affects_claims = True
    await sql.change(rows.REPLACE_SALT.format("$"), project_id, salt, old_until_us)


async def signing_salts(sql: Sql, known_sum: int = 0) -> dict[int, SigningSalt] | None:
    """See SecretStore.signing_salts."""
    if await sql.value(rows.SALTS_SUM) == known_sum:
        return None
    return {row[0]: SigningSalt(*row) for row in await sql.rows(rows.SALTS)}
