"""The lines in which runs wait, and lingering work."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Concatenate, ParamSpec

import apsw

from everbell.domain.runs.waiting import Lingering
from everbell.stores import rows, waiting

P = ParamSpec("P")

_WRONG = (
    "SELECT id, value ->> 1 FROM (SELECT value FROM json_each(?)) CROSS JOIN jobs"
    " ON id = value ->> 0 WHERE line <> value ->> 1"
)


def _executing(
    statements: Callable[P, Iterable[waiting.Statement]],
) -> Callable[Concatenate[apsw.Cursor, P], None]:
    def execute(sql: apsw.Cursor, /, *args: P.args, **named: P.kwargs) -> None:
        for text, values in statements(*args, **named):
            sql.execute(text.replace("$", "?"), values)

    return execute


set_blocked_lines = _executing(waiting.set_blocked_lines)
add_lingering = _executing(waiting.add_lingering)
keep_active_runs = _executing(waiting.keep_active_runs)
cancel_lingering = _executing(waiting.cancel_lingering)
end_lingering = _executing(waiting.end_lingering)
forget_ended_nodes = _executing(waiting.forget_ended_nodes)


def set_lines(sql: apsw.Cursor, lines: Mapping[int, int]) -> None:
    """See WaitingStore.set_lines."""
    for job_and_line in sql.execute(_WRONG, (rows.json_list(lines.items()),)).fetchall():
        sql.execute("UPDATE jobs SET line = ?2 WHERE id = ?1", job_and_line)
        sql.execute(
            "UPDATE runs SET line = ?2 WHERE job_id = ?1 AND state = 'queued'", job_and_line
        )


def obstacle(sql: apsw.Cursor, project_id: int, line: int) -> str:
    """See WaitingStore.obstacle."""
    return str(sql.execute(waiting.OBSTACLE.replace("$", "?"), (project_id, line)).get)


def list_lingering(sql: apsw.Cursor) -> list[Lingering]:
    """See WaitingStore.list_lingering."""
    return [waiting.lingering(row) for row in sql.execute(waiting.LIST)]
