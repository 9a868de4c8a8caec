"""The queries for jobs that wait for other jobs; ``stores.needs`` has what all databases share.

Suppose that ``report`` names ``export`` in its ``needs``. The 02:00 run of ``report`` is then
queued, and its due time is the deadline at which it would give up. When ``export`` has succeeded, a
node *advances* the waiting run: it makes it due at once.

``needs.WAITS`` is the condition that a queued run is such a waiting run.
"""

from collections.abc import Sequence

import apsw

from everbell.domain.job import Job
from everbell.domain.run import Run, RunKey
from everbell.ports.needs import MovedWait
from everbell.stores import needs, rows
from everbell.stores.sql import named
from everbell.stores.sqlite.queries.shared import execute

# A + in front of a column makes SQLite find each run by its key, instead of by another index.
_ADVANCE = f"""
    UPDATE runs SET due_us = max(:now, slot_us)
    WHERE ({rows.KEY}) IN (SELECT value ->> 0, value ->> 1, value ->> 2 FROM json_each(:keys))
    AND +state = 'queued'
    AND +due_us > max(:now, slot_us)
    AND {needs.WAITS}
"""
# Each item `moved` is (slot, job, trigger, old due time, old version, new due time, new version).
_MOVE = f"""
    UPDATE runs SET due_us = moved ->> 5, version = moved ->> 6
    FROM (SELECT value AS moved FROM json_each(?))
    WHERE ({rows.KEY}) = (moved ->> 0, moved ->> 1, moved ->> 2)
    AND +state = 'queued'
    -- The run is still as the caller read it.
    AND +due_us = moved ->> 3 AND version = moved ->> 4
    AND {needs.WAITS}
"""
# For a JSON list of (project id, name). A job that runs on several machines has a copy for each,
# whose `copy_of` is the id of the original.
_NAMED = f"""
    WITH named AS MATERIALIZED (
        SELECT id AS job FROM (SELECT value AS pair FROM json_each(?))
        CROSS JOIN jobs ON project_id = pair ->> 0 AND name = pair ->> 1
    )
    SELECT {rows.JOB} FROM jobs JOIN definitions ON job_id = id
    WHERE id IN (
        SELECT job FROM named
        UNION ALL
        -- Their copies on machines.
        SELECT id FROM named CROSS JOIN jobs ON copy_of = job AND copy_of <> 0
    )
    ORDER BY id
"""
# A text search in the stored JSON. `needs.FIELD` is how a list of needed jobs begins there.
_NEEDING = f"""
    SELECT {rows.JOB} FROM definitions INDEXED BY definitions_needs
    CROSS JOIN jobs ON id = job_id
    -- The condition of the index.
    WHERE instr(definition, {needs.FIELD}) > 0
    -- The name may also be in another field, so the caller checks each job.
    AND instr(definition, :name) > 0
    AND project_id = coalesce(:project, project_id)
    ORDER BY job_id LIMIT :limit
"""
# Two subqueries for the latest slot of `job` up to `at_us`. The first looks at the slots that nodes
# have decided, and the second also at those that a user has backfilled.
_LATEST_DECIDED, _LATEST_WITH_BACKFILLS = needs.latest_slots("runs INDEXED BY runs_of_job")
# For a JSON list of (job id, time): the position of each item, with each of its runs.
_SLOT_RUNS = f"""
    SELECT place, {rows.RUN}
    FROM (SELECT key AS place, value ->> 0 AS job, value ->> 1 AS at_us FROM json_each(?))
    CROSS JOIN runs ON job_id = job AND slot_us IN ({_LATEST_DECIDED}, {_LATEST_WITH_BACKFILLS})
"""


def advance(sql: apsw.Cursor, keys: Sequence[RunKey], now_us: int) -> int:
    """Make waiting runs due now, but not before their slot, and return how many have changed."""
    wanted = rows.json_list((key.slot_us, key.job_id, key.trigger_id) for key in keys)
    execute(sql, *named(_ADVANCE, keys=wanted, now=now_us))
    return sql.connection.changes()


def move_waits(sql: apsw.Cursor, moves: Sequence[MovedWait]) -> int:
    """Give waiting runs new deadlines, and return how many have changed.

    A deadline follows the job's ``wait``, which an edit can change. So each run also stores the
    version of the job that its deadline is based on.
    """
    sql.execute(_MOVE, (rows.json_list(map(needs.move_values, moves)),))
    return sql.connection.changes()


def named_jobs(sql: apsw.Cursor, names: Sequence[tuple[int, str]]) -> list[Job]:
    """Return the jobs with these (project id, name), and their copies, sorted by id."""
    return [rows.job(row) for row in sql.execute(_NAMED, (rows.json_list(names),))]


def needing_jobs(
    sql: apsw.Cursor, project_id: int | None, name: str | None, limit: int
) -> list[Job]:
    """Return a project's jobs that need the job ``name``; None = any project, or any name."""
    # The text search can find jobs that only mention the name, and `needs.needing` drops them. So
    # read some extra rows.
    query = named(
        _NEEDING, project=project_id, name=needs.stored_name(name), limit=limit + needs.SIMILAR_MAX
    )
    return needs.needing(execute(sql, *query).fetchall(), name, limit)


def slot_runs(sql: apsw.Cursor, wanted: Sequence[tuple[int, int]]) -> list[list[Run]]:
    """Return, for each (job id, time), the runs at the job's latest slot up to that time.

    If a backfilled slot is later than the latest decided one, the runs of both are returned.
    """
    return needs.by_position(sql.execute(_SLOT_RUNS, (rows.json_list(wanted),)), len(wanted))
