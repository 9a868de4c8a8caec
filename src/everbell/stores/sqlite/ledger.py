"""Changes runs after their claim: start, end, cancel, recover.

A run's *fence* is its key, its attempt and the token of its claim. Each write names the fence that
the node knows, so a write for an attempt that was taken over matches no row, and is *stale*.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import apsw
from msgspec.structs import replace

from everbell.domain.run import FINAL, Run, RunKey
from everbell.domain.runs.run_rules import after_end, cancel_reason, may_cancel
from everbell.ports.store import Finish, Finished, Marked, Verdict
from everbell.stores import conditions, rows
from everbell.stores.history import get_run
from everbell.stores.rows import ended, key_of
from everbell.stores.sqlite import marks
from everbell.stores.sqlite.claims import Tokens, follow
from everbell.stores.sqlite.failures import list_failures
from everbell.stores.sqlite.shared import run_shared

_KEY = "slot_us = ? AND job_id = ? AND trigger_id = ?"
_ACTIVE = f"state IN {rows.ACTIVE_STATES}"
_FENCE = f"{_KEY} AND attempt = ? AND token = ?"
# A claim that was returned to the queue but ran anyway keeps its token, so it counts too.
_END = (
    "UPDATE runs SET state = ?, started_us = coalesce(?, started_us), finished_us = ?, code = ?,"
    " error = ?, reason = CASE ? WHEN '' THEN reason ELSE ? END, output_bytes = ?, truncated = ?,"
    " cpu_ms = ?, memory_bytes = ?, node = ?, claimed_us = ?"
    f" WHERE {_FENCE} AND token > 0 AND state IN {rows.UNFINISHED_STATES}"
)
# The common case: started and not cancelled, so nothing has to be read back.
_END_IF = (
    "UPDATE runs SET state = ?, started_us = ?, finished_us = ?, code = ?, error = ?, reason = ?,"
    " output_bytes = ?, truncated = ?, cpu_ms = ?, memory_bytes = ?"
    f" WHERE {_FENCE} AND token > 0 AND {_ACTIVE} AND cancel_requested = 0"
)
_REQUEUE = (
    "UPDATE runs SET state = 'queued', node = '', claimed_us = NULL, started_us = NULL,"
    " (line, lane_hash) = (SELECT line, lane_hash FROM jobs WHERE id = job_id), reason = ?"
)
_MAY_START = f" AND EXISTS (SELECT 1 FROM jobs WHERE id = job_id AND {conditions.TAKEABLE})"
STALE = Finished(outcome="stale")


def mark_running(
    sql: apsw.Cursor,
    runs: Sequence[tuple[Run, int]],
    now_us: int,  # noqa: ARG001
    *,
    begins: bool = False,
) -> list[Marked]:
    """See RunStore.mark_running."""
    answers: list[Marked] = []
    changes = sql.connection.changes
    for run, started_us in runs:
        sql.execute(
            f"UPDATE runs SET state = 'running', started_us = ? WHERE {_FENCE} AND {_ACTIVE}"
            + (_MAY_START if begins else ""),
            (started_us, *key_of(run), run.attempt, run.token),
        )
        answers.append("stored" if changes() else "stale")
    return answers


def finish(sql: apsw.Cursor, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
    """See RunStore.finish."""
    return _finish_fast(sql, finishes) or finish_singly(sql, finishes, now_us)


def finish_singly(sql: apsw.Cursor, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
    """Store ends of any kind, one by one."""
    answers = [_finish(sql, end, now_us) for end in finishes]
    list_failures(sql, finishes)
    return answers


def _finish_fast(sql: apsw.Cursor, finishes: Sequence[Finish]) -> list[Finished] | None:
    """End attempts that end their run, with one prepared statement.

    Return None, and do nothing, if some need the full path; these must be stored one by one.
    """
    if any(end.next_due_us is not None or end.started_us is None or end.then for end in finishes):
        return None
    runs = [
        ended(end, end.started_us, end.reason or end.run.reason, end.error and clean(end.error))
        for end in finishes
    ]
    count = sql.connection.total_changes
    before = count()
    sql.execute("SAVEPOINT plain")
    sql.executemany(
        _END_IF,
        [
            (
                run.state,
                run.started_us,
                run.finished_us,
                run.code,
                run.error,
                run.reason,
                run.output_bytes,
                run.truncated,
                run.cpu_ms,
                run.memory_bytes,
                run.key.slot_us,
                run.key.job_id,
                run.key.trigger_id,
                run.attempt,
                run.token,
            )
            for run in runs
        ],
    )
    if count() - before != len(runs):
        sql.execute("ROLLBACK TO plain")
        sql.execute("RELEASE plain")
        return None
    sql.execute("RELEASE plain")
    failing = sql.execute("SELECT 1 FROM jobs WHERE failures > 0 LIMIT 1").get is not None
    for end in finishes:
        if end.failures == "count" or (failing and end.failures == "reset"):
            failing = True
            _count(sql, end, end.run.key.job_id)
    list_failures(sql, finishes)
    return [Finished(outcome="stored", run=run) for run in runs]


def _finish(sql: apsw.Cursor, end: Finish, now_us: int) -> Finished:
    if end.next_due_us is None:
        run = _end(sql, end) or _end_without_row(sql, end)
    else:
        run = _retry(sql, end, now_us) or _end_without_row(sql, end)
    if run is None:
        return _repeated_finish(sql, end)
    if end.failures != "keep":
        _count(sql, end, run.key.job_id)
    if end.then:
        follow(sql, end.then, now_us)
    return Finished(outcome="stored", run=run)


def _end(sql: apsw.Cursor, end: Finish) -> Run | None:
    run = end.run
    sql.execute(
        _END,
        (
            end.state,
            end.started_us,
            end.finished_us,
            end.code,
            clean(end.error),
            end.reason,
            end.reason,
            end.output_bytes,
            end.truncated,
            end.cpu_ms,
            end.memory_bytes,
            run.node,
            run.claimed_us,
            *key_of(run),
            run.attempt,
            run.token,
        ),
    )
    if not sql.connection.changes():
        return None
    row: Any = sql.execute(
        f"SELECT started_us, reason, cancel_requested FROM runs WHERE {_KEY}", key_of(run)
    ).fetchone()
    return ended(end, row[0], row[1], clean(end.error), cancel_requested=row[2] == 1)


def clean(text: str) -> str:
    """Replace characters that UTF-8 can't encode: an error text must never stop a batch."""
    return text.encode("utf-8", "replace").decode()


def _end_without_row(sql: apsw.Cursor, end: Finish) -> Run | None:
    """Record the end of a claim that the database has lost, as in a failover."""
    run = end.run
    if run.attempt != 1 or run.key.trigger_id or not run.token:
        return None
    if get(sql, run.key) is not None:
        return None
    if sql.execute("SELECT 1 FROM jobs WHERE id = ?", (run.key.job_id,)).get is None:
        return None
    ended = replace(
        run,
        state=end.state if end.state in FINAL else "failed",
        started_us=end.started_us if end.started_us is not None else run.started_us,
        finished_us=end.finished_us,
        code=end.code,
        error=clean(end.error),
        reason=end.reason or run.reason,
        output_bytes=end.output_bytes,
        truncated=end.truncated,
        cpu_ms=end.cpu_ms,
        memory_bytes=end.memory_bytes,
    )
    sql.execute(
        f"INSERT INTO runs ({rows.RUN}) VALUES ({rows.question_marks(27)})", rows.run_values(ended)
    )
    return ended


def _retry(sql: apsw.Cursor, end: Finish, now_us: int) -> Run | None:
    """Store the attempt and claim the run again for the same node."""
    run = end.run
    row = sql.execute(
        f"SELECT {rows.RUN} FROM runs WHERE {_FENCE} AND {_ACTIVE}",
        (*key_of(run), run.attempt, run.token),
    ).fetchone()
    if row is None:
        return None
    stored_run = rows.run(row)
    started_us = end.started_us if end.started_us is not None else stored_run.started_us
    _keep_attempt(
        sql, stored_run, (end.state, started_us, end.finished_us, end.code, clean(end.error))
    )
    # Read only here: on rqlite, a claim of any node makes an operation that read it start again.
    tokens = Tokens(sql)
    row = sql.execute(
        "UPDATE runs SET state = 'claimed', attempt = attempt + 1, token = ?, due_us = ?,"
        " claimed_us = ?, started_us = NULL, finished_us = NULL, code = NULL, error = '',"
        f" output_bytes = 0, truncated = 0 WHERE {_KEY} RETURNING {rows.RUN}",
        (tokens.next(), end.next_due_us, now_us, *key_of(run)),
    ).fetchone()
    tokens.store()
    return rows.run(row)


def _keep_attempt(sql: apsw.Cursor, run: Run, end: tuple[Any, ...]) -> None:
    sql.execute(
        f"REPLACE INTO attempts (slot_us, job_id, trigger_id, attempt, token, node, state,"
        f" started_us, finished_us, code, error) VALUES ({rows.question_marks(11)})",
        (*key_of(run), run.attempt, run.token, run.node, *end),
    )


def _repeated_finish(sql: apsw.Cursor, end: Finish) -> Finished:
    """Answer a finish that changed nothing: it was repeated (its reply was lost) or superseded."""
    run = end.run
    now = get(sql, run.key)
    if now is None:
        return STALE
    if end.next_due_us is None:
        same = (now.attempt, now.token, now.state, now.finished_us) == (
            run.attempt,
            run.token,
            end.state,
            end.finished_us,
        )
    else:
        row = sql.execute(
            f"SELECT token, state, finished_us FROM attempts WHERE {_KEY} AND attempt = ?",
            (*key_of(run), run.attempt),
        ).fetchone()
        same = row == (run.token, end.state, end.finished_us) and now.attempt == run.attempt + 1
    return Finished(outcome="stored", run=now) if same else STALE


def _count(sql: apsw.Cursor, end: Finish, job_id: int) -> None:
    """Count a failure of the job or reset the count; park the job after too many failures."""
    job_row: Any = sql.execute(
        "SELECT failures, parked FROM jobs WHERE id = ?", (job_id,)
    ).fetchone()
    if job_row is None:
        return
    failures, parked = after_end(job_row[0], job_row[1], end.failures, end.park_after)
    if failures != job_row[0]:
        sql.execute("UPDATE jobs SET failures = ? WHERE id = ?", (failures, job_id))
    if parked != job_row[1]:
        sql.execute(
            "UPDATE jobs SET parked = ?, updated_us = ? WHERE id = ?",
            (parked, end.finished_us, job_id),
        )


def get(sql: apsw.Cursor, key: RunKey) -> Run | None:
    """Return a run, or None."""
    row = sql.execute(
        f"SELECT {rows.RUN} FROM runs WHERE {_KEY}", (key.slot_us, key.job_id, key.trigger_id)
    ).fetchone()
    return None if row is None else rows.run(row)


def request_cancel(sql: apsw.Cursor, key: RunKey, now_us: int) -> Run:
    """See RunStore.request_cancel."""
    run = run_shared(sql, get_run, key)
    values = key_of(run)
    if may_cancel(run):
        sql.execute(
            "UPDATE runs SET state = 'cancelled', cancel_requested = 1, finished_us = ?,"
            f" reason = ? WHERE {_KEY}",
            (now_us, cancel_reason(run), *values),
        )
    elif run.state not in FINAL:
        sql.execute(f"UPDATE runs SET cancel_requested = 1 WHERE {_KEY}", values)
    return run_shared(sql, get_run, key)


def hand_back(sql: apsw.Cursor, runs: Sequence[Run], now_us: int) -> list[RunKey]:
    """See RunStore.hand_back."""
    for run in runs:
        sql.execute(
            f"{_REQUEUE} WHERE {_FENCE} AND {_ACTIVE}",
            (run.reason, *key_of(run), run.attempt, run.token),
        )
    for job_id in {run.key.job_id for run in runs}:
        marks.skip_of_disabled(sql, job_id, now_us)
    return []


def orphans(sql: apsw.Cursor, now_us: int, limit: int) -> list[Run]:
    """See RunStore.orphans."""
    run_rows = sql.execute(
        f"SELECT {rows.RUN} FROM runs INDEXED BY runs_active WHERE {_ACTIVE} AND node NOT IN"
        f" (SELECT id FROM nodes WHERE lease_until_us >= ? AND {conditions.IS_LIVING})"
        " ORDER BY slot_us, job_id, trigger_id LIMIT ?",
        (now_us, limit),
    ).fetchall()
    return [rows.run(row) for row in run_rows]


def recover(sql: apsw.Cursor, verdicts: Sequence[Verdict], now_us: int) -> int:
    """See RunStore.recover."""
    active = sql.execute(
        f"SELECT {rows.RUN} FROM runs WHERE ({rows.KEY}) IN"
        f" (SELECT value ->> 0, value ->> 1, value ->> 2 FROM json_each(?)) AND {_ACTIVE}",
        (rows.json_list(key_of(verdict.run) for verdict in verdicts),),
    )
    current = {run.key: run for run in map(rows.run, active)}
    count = 0
    for verdict in verdicts:
        run = verdict.run
        reason = verdict.reason
        stored_run = current.pop(verdict.run.key, None)
        guard = (run.attempt, run.token, run.state)
        if stored_run is None or (stored_run.attempt, stored_run.token, stored_run.state) != guard:
            continue
        count += 1
        if verdict.state == "lost":
            sql.execute(
                f"UPDATE runs SET state = 'lost', reason = ?, finished_us = ? WHERE {_KEY}",
                (reason, now_us, *key_of(run)),
            )
            follow(sql, verdict.then, now_us)
            continue
        requeue = f"{_REQUEUE}, waited_for = NULL"  # from now on, it waits for another node
        if verdict.has_only_waited:
            sql.execute(f"{requeue} WHERE {_KEY}", (reason, *key_of(run)))
            marks.skip_of_disabled(sql, run.key.job_id, now_us)
            continue
        _keep_attempt(sql, stored_run, ("lost", stored_run.started_us, now_us, None, reason))
        sql.execute(
            f"{requeue}, attempt = attempt + 1, crashes = crashes + 1 WHERE {_KEY}",
            (reason, *key_of(run)),
        )
    list_failures(sql, verdicts)
    return count


def still_claimed(sql: apsw.Cursor, claims: Sequence[tuple[RunKey, int]]) -> list[RunKey]:
    """See RunStore.still_claimed."""
    place_rows: list[Any] = sql.execute(
        "SELECT place FROM (SELECT key AS place, value AS claim FROM json_each(?)) CROSS JOIN runs"
        " ON slot_us = claim ->> 0 AND job_id = claim ->> 1 AND trigger_id = claim ->> 2"
        f" AND token = claim ->> 3 WHERE {_ACTIVE}",
        (
            rows.json_list(
                (key.slot_us, key.job_id, key.trigger_id, token) for key, token in claims
            ),
        ),
    ).fetchall()
    return [claims[place][0] for (place,) in place_rows]


def cancel_flags(sql: apsw.Cursor, node: str) -> list[RunKey]:
    """See RunStore.cancel_flags."""
    key_rows = sql.execute(
        "SELECT slot_us, job_id, trigger_id FROM runs WHERE cancel_requested = 1 AND node = ?"
        f" AND {_ACTIVE} ORDER BY slot_us, job_id, trigger_id",
        (node,),
    ).fetchall()
    return [rows.key(row) for row in key_rows]
