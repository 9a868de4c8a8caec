"""The lanes in which runs wait, and lingering work."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Concatenate, ParamSpec

import apsw

from everbell.domain.run import Run
from everbell.domain.runs.lanes import Lane
from everbell.domain.runs.waiting import BlockedLane, Lingering
from everbell.stores import rows, waiting

P = ParamSpec("P")

_WRONG = """
    SELECT id, value ->> 1, value ->> 2
    FROM (SELECT value FROM json_each(?)) CROSS JOIN jobs ON id = value ->> 0
    WHERE line <> value ->> 1 OR lane_hash <> value ->> 2
"""
_SET_WAITED_FOR = f"""
    UPDATE runs SET waited_for = ?
    WHERE slot_us = ? AND job_id = ? AND trigger_id = ? AND token = ?
        AND state IN {rows.ACTIVE_STATES}
"""


def _executing(
    statements: Callable[P, Iterable[waiting.Statement]],
) -> Callable[Concatenate[apsw.Cursor, P], None]:
    def execute(sql: apsw.Cursor, /, *args: P.args, **named: P.kwargs) -> None:
        for text, values in statements(*args, **named):
            sql.execute(text.replace("$", "?"), values)

    return execute


set_blocked_lanes = _executing(waiting.set_blocked_lanes)
add_lingering = _executing(waiting.add_lingering)
keep_active_runs = _executing(waiting.keep_active_runs)
cancel_lingering = _executing(waiting.cancel_lingering)
end_lingering = _executing(waiting.end_lingering)
forget_ended_nodes = _executing(waiting.forget_ended_nodes)


def set_lanes(sql: apsw.Cursor, lanes: Mapping[int, Lane]) -> None:
    """See WaitingStore.set_lanes."""
    wanted = rows.json_list((job_id, lane.line, lane.lane_hash) for job_id, lane in lanes.items())
    for values in sql.execute(_WRONG, (wanted,)).fetchall():
        sql.execute("UPDATE jobs SET line = ?2, lane_hash = ?3 WHERE id = ?1", values)
        sql.execute(
            "UPDATE runs SET line = ?2, lane_hash = ?3 WHERE job_id = ?1 AND state = 'queued'",
            values,
        )


def blocked_lanes(sql: apsw.Cursor, lane: Lane) -> list[BlockedLane]:
    """See WaitingStore.blocked_lanes."""
    stored = sql.execute(waiting.BLOCKED_LANES.replace("$", "?"), tuple(lane))
    return waiting.blocked_lanes(lane, stored)


def set_waited_for(sql: apsw.Cursor, runs: Sequence[Run]) -> None:
    """See WaitingStore.set_waited_for."""
    for run in runs:
        sql.execute(_SET_WAITED_FOR, (run.waited_for, *rows.key_of(run), run.token))


def list_lingering(sql: apsw.Cursor) -> list[Lingering]:
    """See WaitingStore.list_lingering."""
    return [waiting.lingering(row) for row in sql.execute(waiting.LIST)]
