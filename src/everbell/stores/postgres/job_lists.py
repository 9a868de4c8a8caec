"""Lists a page of jobs, with a plan that suits the number of matches; see ``stores.job_lists``.

It counts the matches, then finds the ids of the page, and reads only those jobs.
"""

from __future__ import annotations

from everbell.domain.database.stored import fitting
from everbell.domain.job import Job
from everbell.ports.store import JobFilter, JobOrder, Page
from everbell.stores.dialect import POSTGRES
from everbell.stores.job_lists import count_query, is_after, job_terms, order_by
from everbell.stores.postgres.jobs import get_jobs
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.sql import Parameters

SORTED = 20_000
"""Up to this many matches are found first and then sorted. More are read in an index's order."""

# A join costs one lookup for each row. PostgreSQL drops an outer join that isn't used.
_JOBS = "jobs LEFT JOIN definitions ON job_id = id"
# Only definitions that contain the value `{0}` somewhere are parsed, because parsing all takes
# long. jsonb can't contain the character NUL.
_MENTIONS_VALUE = "strpos(definition, to_json({0}::text)::text) > 0"
_PARSED = "replace(definition, '\\u0000', '\\u0020')::jsonb"
_HAS_TAG = (
    f"CASE WHEN {_MENTIONS_VALUE} THEN coalesce({_PARSED} -> 'tags' ? {{0}}, false) ELSE false END"
)
_NEEDS_ATTENTION = "(parked <> '' OR quarantined <> '' OR failures > 0)"


async def list_jobs(sql: PostgresSql, where: JobFilter, page: Page) -> tuple[list[Job], int]:
    """See DefinitionStore.list_jobs."""
    parameters = Parameters(POSTGRES)
    of_definitions = _definition_terms(where, parameters)
    of_jobs = job_terms(where, parameters)
    if page.after:
        of_jobs.append(is_after(page.after, where.order, parameters))
    for_many = " AND ".join(["true", *of_jobs, *of_definitions])
    for_few = for_many
    if of_definitions and where.order != "id" and not (where.failing or where.running):
        # Otherwise the plan looks up the definition of every job.
        matching = f"SELECT job_id FROM definitions WHERE {' AND '.join(of_definitions)}"
        for_few = " AND ".join([f"id = ANY (ARRAY({matching}))", *of_jobs])

    counting = count_query(f"{_JOBS} WHERE {for_few}", page.most_counted)
    total = await sql.value(counting, *parameters.values)
    is_past_the_end = page.offset >= total and total != page.most_counted
    if not page.limit or is_past_the_end:
        return [], total

    condition = for_few if total <= SORTED else for_many
    if where.order in {"id", "next"}:
        query = (
            f"SELECT id FROM {_JOBS} WHERE {condition} ORDER BY {order_by(where.order, POSTGRES)}"
            f" LIMIT {parameters.add(page.limit)} OFFSET {parameters.add(page.offset)}"
        )
    else:
        query = _by_name(condition, where.order, page, total)
    ids = [row["id"] for row in await sql.rows(query, *parameters.values)]
    return await _read_page(sql, ids, page.max_bytes), total


def _definition_terms(where: JobFilter, parameters: Parameters) -> list[str]:
    """Return the conditions of a filter on the table ``definitions``."""
    terms = []
    for term, value in (
        ("owner_id = ANY ({}::bigint[])", where.project_ids),
        ("strpos(folded_name, {}) > 0", where.search.casefold() or None),
        ("name = {}", where.name),
        (_HAS_TAG, where.tag),
        (f"NOT ({_HAS_TAG})", where.without_tag),
        (_has_field("-> 'action' ->> 'kind'"), where.kind),
        (_has_field("->> 'owner'"), where.owner),
        (_has_field("-> 'action' ->> 'of'"), where.of),
    ):
        if value is not None:
            terms.append(term.format(parameters.add(value)))
    return terms


def _has_field(path: str) -> str:
    """Return the condition that a field has the value ``{0}``. A missing field counts as empty."""
    return (
        f"CASE WHEN {{0}}::text = '' OR {_MENTIONS_VALUE}"
        f" THEN coalesce({_PARSED} {path}, '') = {{0}} ELSE false END"
    )


def _by_name(condition: str, order: JobOrder, page: Page, total: int) -> str:
    """Return a query for a page of the ``total`` jobs that match, in an order that uses names."""
    matches = (
        "SELECT id, parked, quarantined, failures, folded_name"
        f" FROM jobs JOIN definitions ON job_id = id WHERE {condition}"
    )
    # As numbers: for a parameter, the plan expects a tenth of all rows, and doesn't use the index.
    of_page = f"LIMIT {page.limit:d} OFFSET {page.offset:d}"
    wanted_order = order_by(order, POSTGRES)
    without_index = wanted_order.replace("folded_name", "(folded_name || '')")
    if total <= SORTED:
        # In the index of names, a few matches might be among the last of all jobs.
        return f"{matches} ORDER BY {without_index} {of_page}"
    if order == "name":
        return f"{matches} ORDER BY {wanted_order} {of_page}"
    # The few jobs that need attention are sorted, and the others follow in the index's order.
    up_to_page = f"LIMIT {page.limit + page.offset:d}"
    first = f"{matches} AND {_NEEDS_ATTENTION} ORDER BY {without_index} {up_to_page}"
    others = (
        f"{matches} AND NOT {_NEEDS_ATTENTION} ORDER BY {order_by('name', POSTGRES)} {up_to_page}"
    )
    both = f"(({first}) UNION ALL ({others})) AS parts"
    return f"SELECT id FROM {both} ORDER BY {wanted_order} {of_page}"


async def _read_page(sql: PostgresSql, ids: list[int], max_bytes: int | None) -> list[Job]:
    """Return the jobs in the order of their ids in the list, as far as they fit into a page."""
    if max_bytes is not None and len(ids) > 1:
        query = "SELECT job_id, octet_length(definition) FROM definitions WHERE job_id = ANY ($1)"
        sizes = dict(await sql.rows(query, ids))
        ids = fitting(ids, lambda job_id: sizes.get(job_id, 0), max_bytes)
    jobs_by_id = {job.id: job for job in await get_jobs(sql, ids)}
    return [jobs_by_id[job_id] for job_id in ids if job_id in jobs_by_id]
