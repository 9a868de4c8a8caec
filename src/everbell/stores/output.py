"""The shared operations (``stores.sql``) on output. Each database's ``output`` has the others."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from msgspec.structs import astuple

from everbell.domain.run import RunKey
from everbell.ports.bulk import AttemptKey
from everbell.ports.output import OutputChunk
from everbell.stores import rows
from everbell.stores.sql import Sql
from everbell.stores.work import GIVEN, KEY_COLUMNS, has_key


def _is_of_given_attempt(alias: str) -> str:
    return f"{has_key(alias, GIVEN)} AND {alias}.attempt = g.attempt"


_SIZE = f"""
    SELECT newest.start + length(newest.data) FROM output newest
    WHERE {_is_of_given_attempt("newest")} ORDER BY newest.start DESC LIMIT 1
"""
# The start of the chunk that contains the first of the last $2 bytes.
_FIRST_START = f"""
    SELECT max(earlier.start) FROM output earlier
    WHERE {_is_of_given_attempt("earlier")} AND earlier.start <= ({_SIZE}) - $2
"""


async def output_ends(
    sql: Sql, attempt_by_run: Mapping[RunKey, int], size_bytes: int
) -> dict[RunKey, list[OutputChunk]]:
    """See BulkStore.output_ends."""
    is_in_end = f"{_is_of_given_attempt('o')} AND o.start >= coalesce(({_FIRST_START}), 0)"
    query = f"""
        SELECT {GIVEN}, o.attempt, o.start, o.stream, o.at_us, o.data
        FROM {sql.dialect.given(f"{KEY_COLUMNS} attempt")}
        {sql.dialect.lookup("output", "o", is_in_end)}
    """
    attempts = rows.json_list((*astuple(key), attempt) for key, attempt in attempt_by_run.items())
    chunks_by_run: dict[RunKey, list[OutputChunk]] = {key: [] for key in attempt_by_run}
    for row in await sql.rows(query, attempts, size_bytes):
        key = rows.key(row)
        attempt, start, stream, at_us, data = row[3:]
        chunk = OutputChunk(
            key=key, attempt=attempt, offset=start, stream=stream, at_us=at_us, data=data
        )
        chunks_by_run[key].append(chunk)
    return {key: _last_bytes(chunks, size_bytes) for key, chunks in chunks_by_run.items()}


def _last_bytes(chunks: list[OutputChunk], size_bytes: int) -> list[OutputChunk]:
    ordered = sorted(chunks, key=lambda chunk: chunk.offset)
    end = ordered[-1].offset + len(ordered[-1].data) if ordered else 0
    return rows.window(ordered, end - size_bytes, size_bytes)


async def output_sizes(sql: Sql, attempts: Sequence[AttemptKey]) -> list[int]:
    """See BulkStore.output_sizes."""
    query = f"""
        SELECT ({_SIZE}) FROM {sql.dialect.given(f"{KEY_COLUMNS} attempt item")} ORDER BY g.item
    """
    given = rows.json_list(
        (*astuple(key.run), key.attempt, item) for item, key in enumerate(attempts)
    )
    return [size or 0 for [size] in await sql.rows(query, given)]


async def read_outputs(sql: Sql, size_by_attempt: Mapping[AttemptKey, int]) -> list[bytes]:
    """See BulkStore.read_outputs."""
    is_wanted = f"{_is_of_given_attempt('o')} AND o.start < g.size"
    query = f"""
        SELECT g.item, o.data FROM {sql.dialect.given(f"{KEY_COLUMNS} attempt size item")}
        {sql.dialect.lookup("output", "o", is_wanted)}
        ORDER BY o.start
    """
    given = rows.json_list(
        (*astuple(key.run), key.attempt, size, item)
        for item, (key, size) in enumerate(size_by_attempt.items())
    )
    outputs: list[list[bytes]] = [[] for _ in size_by_attempt]
    for item, data in await sql.rows(query, given):
        outputs[item].append(data)
    return [b"".join(chunks) for chunks in outputs]
