"""The statements of ``WaitingStore``. ``$1`` is a parameter; SQLite writes it as ``?1``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from everbell.domain.run import RunKey
from everbell.domain.runs.waiting import BlockedLine, Lingering
from everbell.stores import rows

Statement = tuple[str, tuple[Any, ...]]

_FIRST_FORMAT = 4
"""Nodes from this format on remove their lingering work when it ends."""
_ON_LIVE_NODE = "node IN (SELECT id FROM nodes WHERE state NOT IN ('dead', 'left'))"
_ATTEMPT = f"{rows.KEY}, attempt"
_COLUMNS = f"{_ATTEMPT}, node, project_id, job_name, started_us, cause"
_HAS_FORMAT = " AND ".join(
    ["CAST(labels AS text) LIKE '%everbell.format=%'"]
    + [f"rtrim(CAST(labels AS text), '}}') NOT LIKE '%.format={n}'" for n in range(_FIRST_FORMAT)]
)
_KEEP_LIMITS = (
    f"INSERT INTO lingering_limits SELECT {_ATTEMPT}, name FROM lingering JOIN job_limits"
    " USING (job_id) WHERE job_id = $1 ON CONFLICT DO NOTHING"
)

OF_JOB = f"(SELECT count(*) FROM lingering g WHERE g.job_id = {{0}} AND {_ON_LIVE_NODE})"
"""How much lingering work the job with an id has."""
OF_LIMIT = (
    f"(SELECT count(*) FROM lingering g JOIN lingering_limits k USING ({_ATTEMPT})"
    f" WHERE g.project_id = {{0}}.project_id AND k.name = {{0}}.name AND {_ON_LIVE_NODE})"
)
"""How much lingering work uses the shared limit in a row."""
LIST = (
    f"SELECT {_COLUMNS}, cancel_requested FROM lingering WHERE {_ON_LIVE_NODE} ORDER BY {_ATTEMPT}"
)
OBSTACLE = (
    "SELECT coalesce(min(obstacle), '') FROM blocked_lines WHERE project_id = $1 AND line = $2"
    f" AND {_ON_LIVE_NODE}"
)


def lines_of(project: str) -> str:
    """Return a query for the lines of a project's queued runs, with one index lookup for each."""
    first = (
        f"(SELECT q.line FROM runs q WHERE q.state = 'queued' AND q.project_id = {project}{{}}"
        " ORDER BY q.line LIMIT 1)"
    )
    return (
        f"WITH RECURSIVE lines (number) AS (SELECT {first.format('')} UNION ALL"
        f" SELECT {first.format(' AND q.line > number')} FROM lines WHERE number IS NOT NULL)"
        " SELECT number FROM lines WHERE number IS NOT NULL"
    )


def lingering(row: Any) -> Lingering:
    """Build lingering work from a row of ``LIST``."""
    return Lingering(
        key=rows.key(row),
        attempt=row[3],
        node=row[4],
        project_id=row[5],
        job_name=row[6],
        started_us=row[7],
        cause=row[8],
        cancel_requested=bool(row[9]),
    )


def set_blocked_lines(node: str, lines: Sequence[BlockedLine]) -> Iterator[Statement]:
    """See WaitingStore.set_blocked_lines."""
    yield "DELETE FROM blocked_lines WHERE node = $1", (node,)
    for blocked in lines:
        values = (blocked.project_id, blocked.line, node, blocked.obstacle)
        yield "INSERT INTO blocked_lines VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING", values


def add_lingering(work: Lingering) -> Iterator[Statement]:
    """See WaitingStore.add_lingering."""
    about = (work.node, work.project_id, work.job_name, work.started_us, work.cause)
    insert = f"INSERT INTO lingering ({_COLUMNS}) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)"
    yield f"{insert} ON CONFLICT DO NOTHING", (*_key(work.key), work.attempt, *about)
    yield _KEEP_LIMITS, (work.key.job_id,)


def keep_active_runs(job_id: int) -> Iterator[Statement]:
    """Store the active runs of a job that is about to be deleted.

    A run that is only claimed may have started within the last second. If not, its node removes it.
    """
    insert = (
        f"INSERT INTO lingering ({_COLUMNS}, cancel_requested) SELECT {_ATTEMPT}, node, project_id,"
        " (SELECT name FROM jobs LEFT JOIN definitions d ON d.job_id = id WHERE id = $1),"
        " coalesce(started_us, due_us), 'job_deleted', cancel_requested FROM runs"
        f" WHERE job_id = $1 AND state IN {rows.ACTIVE_STATES}"
        f" AND node IN (SELECT id FROM nodes WHERE {_HAS_FORMAT}) ON CONFLICT DO NOTHING"
    )
    yield insert, (job_id,)
    yield _KEEP_LIMITS, (job_id,)


def cancel_lingering(key: RunKey) -> Iterator[Statement]:
    """See WaitingStore.cancel_lingering."""
    where = f"({rows.KEY}) = ($1, $2, $3)"
    yield f"UPDATE lingering SET cancel_requested = true WHERE {where}", _key(key)


def end_lingering(ended: Sequence[Lingering]) -> Iterator[Statement]:
    """See WaitingStore.end_lingering."""
    for work in ended:
        delete = f"DELETE FROM lingering WHERE ({_ATTEMPT}) = ($1, $2, $3, $4)"
        yield delete, (*_key(work.key), work.attempt)


def forget_ended_nodes() -> Iterator[Statement]:
    """Delete the rows of nodes that are dead or have left."""
    for table in ("lingering", "blocked_lines"):
        yield f"DELETE FROM {table} WHERE NOT {_ON_LIVE_NODE}", ()


def _key(key: RunKey) -> tuple[int, int, str]:
    return key.slot_us, key.job_id, key.trigger_id
