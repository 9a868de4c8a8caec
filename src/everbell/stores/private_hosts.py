"""The shared operations (``stores.sql``) on the hosts that confined jobs may call."""

from collections import defaultdict
from collections.abc import Collection

from everbell.domain.errors import no_such
from everbell.domain.projects.private_hosts import HostList
from everbell.stores.locks import lock_definitions
from everbell.stores.projects import require_project
from everbell.stores.sql import Sql
from everbell.stores.statements import joined

_INSERTED_AT_ONCE = 500


async def host_lists(
    sql: Sql, project_ids: Collection[int], among: Collection[str] | None = None
) -> dict[int, HostList]:
    """See PrivateHostStore.host_lists."""
    is_wanted = t"true" if among is None else t"host {among:in text}"
    # One statement, so that each revision belongs to the hosts that come with it.
    query = t"""
        SELECT l.project_id, revision, host FROM host_lists l
        LEFT JOIN private_hosts h ON h.project_id = l.project_id AND {is_wanted}
        WHERE l.project_id {project_ids:in}
    """
    revisions = {}
    hosts = defaultdict[int, set[str]](set)
    for project_id, revision, host in await sql.rows(query):
        revisions[project_id] = revision
        if host is not None:
            hosts[project_id].add(host)
    return {
        project_id: HostList(revision, frozenset(hosts[project_id]))
        for project_id, revision in revisions.items()
    }


async def changed_host_lists(sql: Sql, after_revision: int) -> dict[int, int]:
    """See PrivateHostStore.changed_host_lists."""
    query = t"SELECT project_id, revision FROM host_lists WHERE revision > {after_revision}"
    return {row[0]: row[1] for row in await sql.rows(query)}


async def projects_without_host_list(sql: Sql) -> list[int]:
    """See PrivateHostStore.projects_without_host_list."""
    query = """
        SELECT id FROM projects
        WHERE NOT EXISTS (SELECT 1 FROM host_lists WHERE project_id = projects.id) ORDER BY id
    """
    return [row[0] for row in await sql.rows(query)]


async def _has_list(sql: Sql, project_id: int) -> bool:
    return bool(await sql.value(t"SELECT 1 FROM host_lists WHERE project_id = {project_id}"))


async def add_host_list(sql: Sql, project_id: int, hosts: Collection[str], now_us: int) -> None:
    """See PrivateHostStore.add_host_list."""
    await require_project(sql, project_id)
    if await _has_list(sql, project_id):
        return
    revision = await _next_revision(sql, now_us)
    insert = t"INSERT INTO host_lists (project_id, revision) VALUES ({project_id}, {revision})"
    await sql.execute(insert)

    ordered = sorted(set(hosts))
    for start in range(0, len(ordered), _INSERTED_AT_ONCE):
        batch = ordered[start : start + _INSERTED_AT_ONCE]
        values = joined(", ", (t"({project_id}, {host})" for host in batch))
        insert = t"INSERT INTO private_hosts (project_id, host) VALUES {values}"
        await sql.execute(insert)


async def set_host(sql: Sql, project_id: int, host: str, now_us: int, *, is_allowed: bool) -> None:
    """See PrivateHostStore.set_host."""
    await lock_definitions(sql)
    if not await _has_list(sql, project_id):
        raise no_such("project", project_id)
    of_host = t"private_hosts WHERE project_id = {project_id} AND host = {host}"
    was_allowed = await sql.value(t"SELECT 1 FROM {of_host}") is not None
    if was_allowed == is_allowed:
        return

    revision = await _next_revision(sql, now_us)
    insert = t"INSERT INTO private_hosts (project_id, host) VALUES ({project_id}, {host})"
    await sql.execute(insert if is_allowed else t"DELETE FROM {of_host}")
    update = t"UPDATE host_lists SET revision = {revision} WHERE project_id = {project_id}"
    await sql.execute(update)


async def _next_revision(sql: Sql, now_us: int) -> int:
    """Return a revision above all that a node has seen.

    The stored ones aren't enough: the project with the highest may have been deleted, or a backup
    restored under a cluster's running nodes. The time keeps rising in those cases.
    """
    highest = await sql.value("SELECT max(revision) FROM host_lists") or 0
    return max(highest + 1, now_us)


async def confined_jobs(sql: Sql, job_ids: Collection[int]) -> set[int]:
    """See PrivateHostStore.confined_jobs."""
    query = t"SELECT id FROM jobs WHERE id {job_ids:in} AND is_confined"
    return {row[0] for row in await sql.rows(query)}


async def has_confined_secret(sql: Sql, project_id: int, names: Collection[str]) -> bool:
    """See PrivateHostStore.has_confined_secret."""
    query = (
        t"SELECT 1 FROM secrets WHERE project_id = {project_id}"
        t" AND name {names:in text} AND is_confined LIMIT 1"
    )
    return await sql.value(query) is not None
