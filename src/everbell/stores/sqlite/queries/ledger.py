"""Stores the starts and ends of attempts; ``active_runs`` has cancelling and recovery.

A run's *fence* is its key, its attempt and the token of its claim. Each write names the fence that
the node knows, so a write for an attempt that was taken over matches no row, and is *stale*. A run
that was never claimed has the token 0, and ``token > 0`` keeps an end from matching it.

An end is *plain* if its attempt has started and wasn't cancelled. That is the common case, and
nothing has to be read back from its row.
"""

from collections.abc import Sequence
from typing import Any

import apsw
from msgspec.structs import replace

from everbell.domain.run import Run
from everbell.domain.runs.run_rules import after_end
from everbell.domain.runs.states import FINAL
from everbell.ports.store import Finish, Finished, WriteOutcome
from everbell.stores import conditions, rows
from everbell.stores.history import find_run
from everbell.stores.rows import ended, key_of
from everbell.stores.sqlite.connection import insert_rows
from everbell.stores.sqlite.queries.claims import Tokens, follow
from everbell.stores.sqlite.queries.failures import list_failures
from everbell.stores.sqlite.queries.shared import run_shared

HAS_KEY = "slot_us = ? AND job_id = ? AND trigger_id = ?"
HAS_FENCE = f"{HAS_KEY} AND attempt = ? AND token = ?"
IS_ACTIVE = f"state IN {rows.ACTIVE_STATES}"

_START = f"UPDATE runs SET state = 'running', started_us = ? WHERE {HAS_FENCE} AND {IS_ACTIVE}"
_START_IF_JOB_ALLOWS = f"""
    {_START}
    AND EXISTS (SELECT 1 FROM jobs WHERE id = job_id AND {conditions.TAKEABLE})
"""
_END_PLAIN = f"""
    UPDATE runs SET
        state = ?, started_us = ?, finished_us = ?, code = ?, error = ?, reason = ?,
        output_bytes = ?, truncated = ?, cpu_ms = ?, memory_bytes = ?,
        waited_for = coalesce(?, waited_for)
    WHERE {HAS_FENCE} AND token > 0
    AND {IS_ACTIVE}
    AND cancel_requested = 0
"""
_END = f"""
    UPDATE runs SET
        state = ?,
        started_us = coalesce(?, started_us),
        finished_us = ?, code = ?, error = ?,
        reason = coalesce(nullif(?, ''), reason),
        output_bytes = ?, truncated = ?, cpu_ms = ?, memory_bytes = ?,
        waited_for = coalesce(?, waited_for),
        node = ?, claimed_us = ?
    WHERE {HAS_FENCE} AND token > 0
    -- A claim that was returned to the queue but ran anyway keeps its token, so it counts too.
    AND state IN {rows.UNFINISHED_STATES}
"""
_NEXT_ATTEMPT = """
    state = 'claimed', attempt = attempt + 1,
    started_us = NULL, finished_us = NULL, code = NULL, error = '',
    output_bytes = 0, truncated = 0
"""
_CLAIM_RETRY = f"""
    UPDATE runs SET {_NEXT_ATTEMPT},
        token = ?, due_us = ?, claimed_us = ?, interruptions = interruptions + ?, waited_for = ?
    WHERE {HAS_KEY}
    RETURNING {rows.RUN}
"""
# `_CLAIM_RETRY` for many runs. SQLite calls the columns of VALUES `column1` and so on. The first
# five are the fence of the attempt that has ended, and the others are the new values.
_CLAIM_PLAIN_RETRIES = f"""
    UPDATE runs SET {_NEXT_ATTEMPT},
        token = column6, due_us = column7, claimed_us = column8,
        interruptions = interruptions + column9, waited_for = column10
    FROM (VALUES {{}})
    WHERE ({rows.KEY}) = (column1, column2, column3) AND attempt = column4 AND token = column5
    AND +{IS_ACTIVE}  -- `+`: by key, not by the partial index
    AND cancel_requested = 0
"""
_KEEP_ATTEMPTS = """
    REPLACE INTO attempts (
        slot_us, job_id, trigger_id, attempt, token, node,
        state, started_us, finished_us, code, error
    )
    VALUES {}
"""
_ATTEMPT_ROW = f"({rows.question_marks(11)})"
_RETRY_ROW = f"({rows.question_marks(10)})"
STALE = Finished(outcome="stale")


def mark_running(
    sql: apsw.Cursor, runs: Sequence[tuple[Run, int]], *, begins: bool = False
) -> list[WriteOutcome]:
    """Mark runs as running, each from the given time, and return "stored" or "stale" for each.

    ``begins`` means that the runs haven't started yet, and wait for this answer. A run is then also
    stale if its job no longer lets it start, for example because of a hold.
    """
    start = _START_IF_JOB_ALLOWS if begins else _START
    answers: list[WriteOutcome] = []
    changes = sql.connection.changes
    for run, started_us in runs:
        sql.execute(start, (started_us, *key_of(run), run.attempt, run.token))
        answers.append("stored" if changes() else "stale")
    return answers


def finish(sql: apsw.Cursor, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
    """Store the ends of attempts. A run with ``next_due_us`` is claimed again for its retry."""
    return _finish_plain(sql, finishes, now_us) or finish_singly(sql, finishes, now_us)


def finish_singly(sql: apsw.Cursor, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
    """Store ends of any kind, one by one."""
    answers = [_finish(sql, end, now_us) for end in finishes]
    list_failures(sql, finishes)
    return answers


def _finish_plain(
    sql: apsw.Cursor, finishes: Sequence[Finish], now_us: int
) -> list[Finished] | None:
    """Store plain ends with few statements, because the writer waits for the GIL after each.

    Return None, and store nothing, if an end is stale or not plain. The caller must then store the
    ends one by one.
    """
    if any(end.started_us is None for end in finishes):
        return None

    last_ends = [end for end in finishes if end.next_due_us is None]
    retries = [end for end in finishes if end.next_due_us is not None]
    sql.execute("SAVEPOINT plain")
    ended_runs = _end_plain(sql, last_ends)
    retried_runs = _retry_plain(sql, retries, now_us) if retries else []
    if ended_runs is None or retried_runs is None:
        sql.execute("ROLLBACK TO plain; RELEASE plain")
        return None
    sql.execute("RELEASE plain")

    # While no job has failures, a success has no count to reset, and needn't read its job.
    any_job_fails = sql.execute("SELECT 1 FROM jobs WHERE failures > 0 LIMIT 1").get is not None
    for end in finishes:
        if end.failures == "count" or (any_job_fails and end.failures == "reset"):
            any_job_fails = True
            _count_failures(sql, end, end.run.key.job_id)

    # Queue the runs that these ends trigger, and add failed work to `everbell failed list`.
    follow(sql, rows.distinct_followers(finishes), now_us)
    list_failures(sql, finishes)

    # Put the two lists of runs back into the order of `finishes`.
    next_ended = iter(ended_runs)
    next_retried = iter(retried_runs)
    runs = (next(next_ended if end.next_due_us is None else next_retried) for end in finishes)
    return [Finished(outcome="stored", run=run) for run in runs]


def _retry_plain(sql: apsw.Cursor, finishes: Sequence[Finish], now_us: int) -> list[Run] | None:
    """Claim runs for their next attempts. None = a row didn't match, so all must be undone."""
    tokens = Tokens(sql)
    runs = [rows.next_attempt(end, now_us, tokens.next()) for end in finishes]
    values = [
        (
            *key_of(run),
            end.run.attempt,
            end.run.token,
            run.token,
            run.due_us,
            now_us,
            end.is_interruption,
            run.waited_for,
        )
        for end, run in zip(finishes, runs, strict=True)
    ]
    changes_before = sql.connection.total_changes()
    insert_rows(sql, _CLAIM_PLAIN_RETRIES, _RETRY_ROW, values)
    if sql.connection.total_changes() - changes_before != len(runs):
        return None
    attempts = [_attempt_values(end.run, end) for end in finishes]
    insert_rows(sql, _KEEP_ATTEMPTS, _ATTEMPT_ROW, attempts)
    tokens.store()
    return runs


def _end_plain(sql: apsw.Cursor, finishes: Sequence[Finish]) -> list[Run] | None:
    """End runs. None = a row didn't match, so all must be undone."""
    runs = [ended(end, end.started_us, end.reason or end.run.reason, end.error) for end in finishes]
    changes_before = sql.connection.total_changes()
    sql.executemany(
        _END_PLAIN,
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
                run.waited_for,
                run.key.slot_us,
                run.key.job_id,
                run.key.trigger_id,
                run.attempt,
                run.token,
            )
            for run in runs
        ],
    )
    return runs if sql.connection.total_changes() - changes_before == len(runs) else None


def _finish(sql: apsw.Cursor, end: Finish, now_us: int) -> Finished:
    if end.next_due_us is None:
        run = _end(sql, end) or _end_without_row(sql, end)
    else:
        run = _retry(sql, end, now_us) or _end_without_row(sql, end)
    if run is None:
        return _repeated_finish(sql, end)
    if end.failures != "keep":
        _count_failures(sql, end, run.key.job_id)
    if end.then:
        follow(sql, end.then, now_us)
    return Finished(outcome="stored", run=run)


def _end(sql: apsw.Cursor, end: Finish) -> Run | None:
    """Store the end of a run; None = no unfinished run has the fence."""
    run = end.run
    sql.execute(
        _END,
        (
            end.state,
            end.started_us,
            end.finished_us,
            end.code,
            end.error,
            end.reason,
            end.output_bytes,
            end.truncated,
            end.cpu_ms,
            end.memory_bytes,
            run.waited_for,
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
        f"SELECT started_us, reason, cancel_requested FROM runs WHERE {HAS_KEY}", key_of(run)
    ).fetchone()
    started_us, reason, cancel_requested = row
    return ended(end, started_us, reason, end.error, cancel_requested=cancel_requested == 1)


def _end_without_row(sql: apsw.Cursor, end: Finish) -> Run | None:
    """Record the end of a claim that the database has lost, as in a failover.

    Return None if the run does have a row, if its job is gone, or if it isn't a slot's first
    attempt.
    """
    run = end.run
    # The first claim of a slot is what inserts its row, so losing that write leaves no row at all.
    # Other claims only update a row that was there before.
    is_first_claim_of_slot = run.attempt == 1 and run.key.is_planned and run.token != 0
    if not is_first_claim_of_slot:
        return None
    if run_shared(sql, find_run, run.key) is not None:
        return None
    if sql.execute("SELECT 1 FROM jobs WHERE id = ?", (run.key.job_id,)).get is None:
        return None

    # The run is stored as ended, even if the node wanted to retry it, so its state must be final.
    ended_run = replace(
        run,
        state=end.state if end.state in FINAL else "failed",
        started_us=end.started_us if end.started_us is not None else run.started_us,
        finished_us=end.finished_us,
        code=end.code,
        error=end.error,
        reason=end.reason or run.reason,
        output_bytes=end.output_bytes,
        truncated=end.truncated,
        cpu_ms=end.cpu_ms,
        memory_bytes=end.memory_bytes,
    )
    values = rows.run_values(ended_run)
    sql.execute(
        f"INSERT INTO runs ({rows.RUN}) VALUES ({rows.question_marks(len(values))})", values
    )
    return ended_run


def _retry(sql: apsw.Cursor, end: Finish, now_us: int) -> Run | None:
    """Store the attempt and claim the run again for the same node."""
    run = end.run
    row = sql.execute(
        f"SELECT {rows.RUN} FROM runs WHERE {HAS_FENCE} AND {IS_ACTIVE}",
        (*key_of(run), run.attempt, run.token),
    ).fetchone()
    if row is None:
        return None
    stored_run = rows.run(row)
    started_us = end.started_us if end.started_us is not None else stored_run.started_us
    attempt = replace(
        stored_run,
        state=end.state,
        started_us=started_us,
        finished_us=end.finished_us,
        code=end.code,
        error=end.error,
    )
    keep_attempt(sql, attempt)

    # Read the token counter here, not once for all ends. rqlite runs this function too, and repeats
    # an operation if a value that it has read changes. Every claim changes this counter.
    tokens = Tokens(sql)
    values = (tokens.next(), end.next_due_us, now_us, end.is_interruption, run.waited_for)
    row = sql.execute(_CLAIM_RETRY, (*values, *key_of(run))).fetchone()
    tokens.store()
    return rows.run(row)


def keep_attempt(sql: apsw.Cursor, run: Run) -> None:
    """Store an attempt that has ended, because the next attempt reuses the row of the run."""
    insert_rows(sql, _KEEP_ATTEMPTS, _ATTEMPT_ROW, [_attempt_values(run, run)])


def _attempt_values(run: Run, end: Run | Finish) -> tuple[Any, ...]:
    result = (end.state, end.started_us, end.finished_us, end.code, end.error)
    return (*key_of(run), run.attempt, run.token, run.node, *result)


def _repeated_finish(sql: apsw.Cursor, end: Finish) -> Finished:
    """Answer an end that has changed nothing.

    If this very end is stored already, the node has sent it again after a lost reply, and the
    answer is "stored". Otherwise it is stale.
    """
    run = end.run
    current = run_shared(sql, find_run, run.key)
    if current is None:
        return STALE
    if end.next_due_us is None:
        expected_attempt = run.attempt
        stored: Any = (current.token, current.state, current.finished_us)
    else:
        expected_attempt = run.attempt + 1
        stored = sql.execute(
            f"SELECT token, state, finished_us FROM attempts WHERE {HAS_KEY} AND attempt = ?",
            (*key_of(run), run.attempt),
        ).fetchone()
    if current.attempt == expected_attempt and stored == (run.token, end.state, end.finished_us):
        return Finished(outcome="stored", run=current)
    return STALE


def _count_failures(sql: apsw.Cursor, end: Finish, job_id: int) -> None:
    """Count a failure of the job or reset the count; park the job after too many failures."""
    job_row: Any = sql.execute(
        "SELECT failures, parked FROM jobs WHERE id = ?", (job_id,)
    ).fetchone()
    if job_row is None:
        return
    old_failures, old_parked = job_row
    failures, parked = after_end(old_failures, old_parked, end.failures, end.park_after)
    if failures != old_failures:
        sql.execute("UPDATE jobs SET failures = ? WHERE id = ?", (failures, job_id))
    if parked != old_parked:
        sql.execute(
            "UPDATE jobs SET parked = ?, updated_us = ? WHERE id = ?",
            (parked, end.finished_us, job_id),
        )
