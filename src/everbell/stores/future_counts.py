"""Keeps an upper bound of each project's future runs, so that a request needn't count them.

The bound is the sum of the project's rows in ``future_counts``. A request adds 1 to a row, and a
cancellation subtracts 1. They are spread over many rows, or *parts*, so that simultaneous ones
rarely wait for each other on PostgreSQL. Nothing is subtracted when a run's time comes or its job
is deleted. An exact count corrects that in part 0, and leaves the other parts alone.
"""

import zlib

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import is_future
from everbell.ports.future_runs import FutureBound
from everbell.stores import conditions
from everbell.stores.sql import Sql

_PARTS = 32
"""The number of parts for requests. Cancellations have as many, so that they wait for none."""
ADD_TO_PART = (
    "ON CONFLICT (project_id, part) DO UPDATE SET amount = future_counts.amount + excluded.amount"
)


def part_of(key: RunKey) -> int:
    """Return the part that counts the request of a run."""
    return 1 + zlib.crc32(key.id.encode()) % _PARTS


async def add(sql: Sql, project_id: int, key: RunKey, amount: int) -> None:
    """Change the bound of a project. ``key`` is that of any run concerned, and chooses the part."""
    if not amount:
        return
    part = part_of(key) if amount > 0 else part_of(key) + _PARTS
    insert = t"""
        INSERT INTO future_counts (project_id, part, amount) VALUES ({project_id}, {part}, {amount})
        {ADD_TO_PART:sql}
    """
    await sql.execute(insert)


async def count_cancelled(sql: Sql, run: Run, now_us: int) -> None:
    """Free the place of a queued run that was just cancelled, if it was a future run."""
    if is_future(run.key, now_us):
        await add(sql, run.project_id, run.key, -1)


async def future_bound(sql: Sql, project_id: int) -> FutureBound:
    """See FutureRunStore."""
    query = (
        t"SELECT CAST(coalesce(sum(amount), 0) AS bigint), coalesce(max(counted_us), 0)"
        t" FROM future_counts WHERE project_id = {project_id}"
    )
    return FutureBound(*await sql.row(query))


async def measure_future_bound(sql: Sql, project_id: int, now_us: int) -> tuple[int, int]:
    """See FutureRunStore."""
    # One statement, so that each simultaneous request is in both numbers or in neither.
    query = t"""
        SELECT (
            SELECT count(*) FROM runs {sql.dialect.indexed_by("runs_queued_of"):sql}
            WHERE project_id = {project_id} AND {conditions.is_future(now_us)}
        ), (
            SELECT CAST(coalesce(sum(amount), 0) AS bigint) FROM future_counts
            WHERE project_id = {project_id} AND part > 0
        )
    """
    count, in_parts = await sql.row(query)
    return count, count - in_parts


async def correct_future_bound(sql: Sql, project_id: int, correction: int, counted_us: int) -> None:
    """See FutureRunStore."""
    upsert = t"""
        INSERT INTO future_counts (project_id, part, amount, counted_us)
        SELECT id, 0, {correction}, {counted_us} FROM projects WHERE id = {project_id}
        ON CONFLICT (project_id, part)
        DO UPDATE SET amount = excluded.amount, counted_us = excluded.counted_us
    """
    await sql.execute(upsert)
