"""Lists the jobs that match a filter. ``stores.job_lists`` has the shared parts."""

from string.templatelib import Template
from typing import Any

import apsw

from everbell.domain.database.stored import fitting
from everbell.domain.job import Job
from everbell.domain.jobs.tags import AT_BOOT
from everbell.ports.store import JobFilter, Page
from everbell.stores import rows
from everbell.stores.dialect import SQLITE
from everbell.stores.job_lists import MENTIONS_BOOT, count_query, is_after, job_terms, order_by
from everbell.stores.sqlite.queries.jobs import by_ids
from everbell.stores.sqlite.queries.shared import execute
from everbell.stores.statements import Statement, joined, limited_to


def list_jobs(sql: apsw.Cursor, where: JobFilter, page: Page) -> tuple[list[Job], int]:
    """Return a page of the jobs that match a filter, and the total number of matches."""
    terms = _terms(where)
    if page.after:
        terms.append(is_after(page.after, where.order, SQLITE))
    matching = t"jobs WHERE {joined(' AND ', terms)}"
    counting = count_query(matching, page.most_counted)
    if not page.limit:
        return [], execute(sql, counting).get

    # First only the ids and sizes, so that no more definitions are read than fit into the page.
    with_sizes = t"""
        SELECT id, (SELECT octet_length(definition) FROM definitions WHERE job_id = id)
        FROM {matching} ORDER BY {order_by(where.order, SQLITE, where.lifted):sql}
        LIMIT {page.limit + 1} OFFSET {page.offset}
    """
    listed: list[Any] = execute(sql, with_sizes).fetchall()
    if not listed and not page.offset:
        return [], 0
    page_rows = fitting(listed[: page.limit], lambda row: int(row[1] or 0), page.max_bytes)
    has_all = not page.offset and len(listed) <= page.limit and page.most_counted is None
    total = len(listed) if has_all else execute(sql, counting).get

    whole_jobs = by_ids(job_id for job_id, _ in page_rows)
    return [rows.job(row) for row in execute(sql, whole_jobs)], total


def _terms(where: JobFilter) -> list[Statement]:
    """Return the conditions of a filter."""
    # Few jobs are alerts, have followers, or lie in a range of ids. `+` keeps SQLite from scanning
    # the project for them.
    has_better_index = where.with_followers or where.notifies or where.up_to is not None
    project_column = "+project_id" if has_better_index else "project_id"
    terms: list[Statement] = [limited_to(project_column, where.project_ids)]
    if where.search:
        terms.append(t"instr(folded_name, {where.search.casefold()}) > 0")
    if where.name is not None:
        terms.append(t"name = {where.name}")
    if where.tag is not None:
        # The tag `@reboot` has a partial index, which SQLite uses only if we repeat its condition.
        by_index = f"AND {MENTIONS_BOOT}" if where.tag == AT_BOOT else ""
        terms.append(t"id IN ({_with_tag(where.tag)} {by_index:sql})")
    if where.without_tag is not None:
        terms.append(t"id NOT IN ({_with_tag(where.without_tag)})")
    fields = {"action.kind": where.kind, "owner": where.owner, "action.of": where.of}
    terms += [_has_field(path, value) for path, value in fields.items() if value is not None]
    return terms + job_terms(where, SQLITE)


def _with_tag(tag: str) -> Template:
    """Return the query for the ids of the jobs that have a tag."""
    # Only definitions that contain the tag somewhere are parsed, because parsing all takes long.
    return t"""
        SELECT job_id FROM definitions, (SELECT {tag} AS tag)
        WHERE CASE WHEN instr(definition, json_quote(tag)) AND json_valid(definition)
            THEN EXISTS (SELECT 1 FROM json_each(definition, '$.tags') WHERE value = tag) ELSE 0 END
    """


def _has_field(path: str, value: str) -> Template:
    """Return the condition that a field of a job's definition has a value."""
    field = f"CASE WHEN json_valid(definition) THEN coalesce(definition ->> '$.{path}', '') END"
    return t"(SELECT {field:sql} FROM definitions WHERE job_id = jobs.id) = {value}"
