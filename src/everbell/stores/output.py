"""Reads the output of many attempts at once, on all databases.

Each database appends output, and reads that of a single attempt, in its own ``output`` module.

An attempt's output is stored in *chunks*: rows with some ``data``, and the byte offset at which it
starts. Chunks of 100 and 50 bytes have the ``start`` 0 and 100, and the output's size is 150.

The wanted attempts are passed as one JSON list. ``dialect.given`` reads it as the table ``g``, in
which ``GIVEN`` is the key of a run, and ``dialect.lookup`` joins each row with its chunks by an
index. ``g.item`` is a row's position in the list.
"""

from collections.abc import Mapping, Sequence

from msgspec.structs import astuple

from everbell.domain.run import RunKey
from everbell.ports.bulk import AttemptKey
from everbell.ports.output import OutputChunk
from everbell.stores import rows
from everbell.stores.sql import Sql
from everbell.stores.work.fragments import GIVEN, KEY_COLUMNS, has_key


def _is_of_given_attempt(alias: str) -> str:
    return f"{has_key(alias, GIVEN)} AND {alias}.attempt = g.attempt"


# The size of the output of the attempt `g`; NULL if it has none.
_SIZE = f"""
    SELECT newest.start + length(newest.data) FROM output newest
    WHERE {_is_of_given_attempt("newest")} ORDER BY newest.start DESC LIMIT 1
"""
# The start of the chunk that has the first of the last `g.size` bytes; NULL if there are fewer.
_FIRST_START = f"""
    SELECT max(earlier.start) FROM output earlier
    WHERE {_is_of_given_attempt("earlier")} AND earlier.start <= ({_SIZE}) - g.size
"""


async def output_ends(
    sql: Sql, attempt_by_run: Mapping[RunKey, int], size_bytes: int
) -> dict[RunKey, list[OutputChunk]]:
    """Return the last ``size_bytes`` of the output of one attempt of each run."""
    attempts = ((*astuple(key), attempt, size_bytes) for key, attempt in attempt_by_run.items())
    is_in_end = f"{_is_of_given_attempt('o')} AND o.start >= coalesce(({_FIRST_START}), 0)"
    query = t"""
        SELECT {GIVEN:sql}, o.attempt, o.start, o.stream, o.at_us, o.data
        FROM {sql.dialect.given(f"{KEY_COLUMNS} attempt size", attempts)}
        {sql.dialect.lookup("output", "o", is_in_end):sql}
    """
    chunks_by_run: dict[RunKey, list[OutputChunk]] = {key: [] for key in attempt_by_run}
    for row in await sql.rows(query):
        key = rows.key(row)
        attempt, start, stream, at_us, data = row[3:]
        chunk = OutputChunk(
            key=key, attempt=attempt, offset=start, stream=stream, at_us=at_us, data=data
        )
        chunks_by_run[key].append(chunk)
    return {key: _last_bytes(chunks, size_bytes) for key, chunks in chunks_by_run.items()}


def _last_bytes(chunks: list[OutputChunk], size_bytes: int) -> list[OutputChunk]:
    """Sort whole chunks, and cut off what comes before their last ``size_bytes``."""
    ordered = sorted(chunks, key=lambda chunk: chunk.offset)
    end = ordered[-1].offset + len(ordered[-1].data) if ordered else 0
    return rows.window(ordered, end - size_bytes, size_bytes)


async def output_sizes(sql: Sql, attempts: Sequence[AttemptKey]) -> list[int]:
    """Return the size of each attempt's output in bytes, in the given order; 0 = it has none."""
    given = ((*astuple(key.run), key.attempt, item) for item, key in enumerate(attempts))
    table = sql.dialect.given(f"{KEY_COLUMNS} attempt item", given)
    query = t"SELECT ({_SIZE:sql}) FROM {table} ORDER BY g.item"
    return [size or 0 for [size] in await sql.rows(query)]


async def read_outputs(sql: Sql, size_by_attempt: Mapping[AttemptKey, int]) -> list[bytes]:
    """Return each attempt's output, in the given order, up to a size from ``output_sizes``.

    Chunks that were appended since that size was read are left out.
    """
    is_wanted = f"{_is_of_given_attempt('o')} AND o.start < g.size"
    given = (
        (*astuple(key.run), key.attempt, size, item)
        for item, (key, size) in enumerate(size_by_attempt.items())
    )
    query = t"""
        SELECT g.item, o.data FROM {sql.dialect.given(f"{KEY_COLUMNS} attempt size item", given)}
        {sql.dialect.lookup("output", "o", is_wanted):sql}
        ORDER BY o.start
    """
    outputs: list[list[bytes]] = [[] for _ in size_by_attempt]
    for item, data in await sql.rows(query):
        outputs[item].append(data)
    return [b"".join(chunks) for chunks in outputs]
