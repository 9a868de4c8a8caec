"""Stores attempts' results: one call for ended runs, one for retries, one for unusual cases."""

from __future__ import annotations

from collections.abc import Sequence

import asyncpg
import msgspec
from msgspec.structs import replace

from everbell.domain.errors import StoreUnavailable
from everbell.domain.run import Run, RunKey
from everbell.ports.store import Finish, Finished
from everbell.stores import rows
from everbell.stores.failed_work import failures_json, failures_of
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import NeedsFullPath, Session
from everbell.stores.rows import ended

_ENDS = arrays.from_literals(
    "int8 int8 text int8 int8 text int8 int8 int8 text text int8 bool text int8 int8 int8"
)
_FINISH = f"SELECT finish_4({_ENDS})"
_SETTLE = f"SELECT outcome, {arrays.RUN_IN} FROM settle_4($1, $2, $3)"
_RETRY = (
    "WITH locked AS MATERIALIZED (SELECT a.*, r.node FROM unnest($2::bigint[], $3::bigint[],"
    " $4::text[], $5::bigint[], $6::bigint[], $7::text[], $8::bigint[], $9::bigint[],"
    " $10::bigint[], $11::text[], $12::bigint[]) AS a (slot, job, trigger, attempt, token, state,"
    f" started, finished, code, error, due) JOIN runs r ON {arrays.BY_FENCE} AND r.token > 0"
    f" AND r.state || '' IN {rows.ACTIVE_STATES} AND NOT r.cancel_requested"
    " FOR NO KEY UPDATE OF r SKIP LOCKED),"
    " kept AS (INSERT INTO attempts (slot_us, job_id, trigger_id, attempt, token, node, state,"
    " started_us, finished_us, code, error) SELECT slot, job, trigger, attempt, token, node, state,"
    " started, finished, code, error FROM locked ON CONFLICT (slot_us, job_id, trigger_id, attempt)"
    " DO UPDATE SET token = excluded.token, node = excluded.node, state = excluded.state,"
    " started_us = excluded.started_us, finished_us = excluded.finished_us, code = excluded.code,"
    " error = excluded.error)"
    " UPDATE runs r SET state = 'claimed', attempt = r.attempt + 1, token = nextval('fence'),"
    " due_us = a.due, claimed_us = $1, started_us = NULL FROM locked a"
    f" WHERE {arrays.BY_KEY} RETURNING a.token, r.token"
)


async def finish(session: Session, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
    """See RunStore.finish."""
    over, retried = _by_kind(finishes)
    answers: dict[int, Finished] = {}
    if over:
        answers |= await _end(session, over)
    if retried:
        answers |= await _retry(session, retried, now_us)
    if len(answers) < len(finishes):
        rest = {place: end for place, end in enumerate(finishes) if place not in answers}
        answers |= await _settle(session, rest, now_us)
    return [answers[place] for place in range(len(finishes))]


def _by_kind(finishes: Sequence[Finish]) -> tuple[dict[int, Finish], dict[int, Finish]]:
    """Return the ordinary ends of runs and the ordinary retries, by position; each run once.

    For a job with failures, only the first end is ordinary: the order of its ends decides whether
    the job is parked.
    """
    over: dict[int, Finish] = {}
    retried: dict[int, Finish] = {}
    seen: set[RunKey] = set()
    failing = {end.run.key.job_id for end in finishes if end.failures == "count"}
    counted: set[int] = set()
    for place, end in enumerate(finishes):
        key = end.run.key
        if end.started_us is None or end.then or end.listing != "no":
            counted.update(failing & {key.job_id})
            continue
        if key in seen or key.job_id in counted:
            continue
        seen.add(key)
        if end.next_due_us is None:
            over[place] = end
            if end.failures != "keep" and key.job_id in failing:
                counted.add(key.job_id)
        elif end.failures == "keep":
            retried[place] = end
    return over, retried


async def _end(session: Session, finishes: dict[int, Finish]) -> dict[int, Finished]:
    """End runs, all or none. Some of them may need ``_settle``."""
    runs = [
        ended(
            end, end.started_us, arrays.clean(end.reason or end.run.reason), arrays.clean(end.error)
        )
        for end in finishes.values()
    ]
    values = (
        (
            *rows.key_of(run),
            run.attempt,
            run.token,
            run.state,
            run.started_us,
            run.finished_us,
            None if run.code is None else int(run.code),  # `sys.exit` also takes a bool
            run.error,
            run.reason,
            run.output_bytes,
            run.truncated,
            end.failures,
            end.park_after,
            run.cpu_ms,
            run.memory_bytes,
        )
        for end, run in zip(finishes.values(), runs, strict=True)
    )
    try:
        await session.fetch_one(_FINISH, *arrays.literals(values, 17))
    except NeedsFullPath:
        return {}
    except StoreUnavailable as error:
        if not isinstance(error.__cause__, asyncpg.LockNotAvailableError):
            raise
        return {}
    return {
        place: Finished(outcome="stored", run=run)
        for place, run in zip(finishes, runs, strict=True)
    }


async def _retry(session: Session, finishes: dict[int, Finish], now_us: int) -> dict[int, Finished]:
    """Claim runs again for their next attempt, except those that need ``_settle``."""
    values = (
        (
            *rows.key_of(end.run),
            end.run.attempt,
            end.run.token,
            end.state,
            end.started_us,
            end.finished_us,
            end.code,
            arrays.clean(end.error),
            end.next_due_us,
        )
        for end in finishes.values()
    )
    tokens = dict(await session.fetch_all(_RETRY, now_us, *arrays.columns(values, 11)))
    return {
        place: Finished(outcome="stored", run=_next_attempt(end, now_us, tokens[end.run.token]))
        for place, end in finishes.items()
        if end.run.token in tokens
    }


def _next_attempt(it: Finish, now_us: int, token: int) -> Run:
    return replace(
        it.run,
        state="claimed",
        attempt=it.run.attempt + 1,
        token=token,
        due_us=it.next_due_us,
        claimed_us=now_us,
        started_us=None,
    )


async def _settle(
    session: Session, finishes: dict[int, Finish], now_us: int
) -> dict[int, Finished]:
    """End attempts of any kind, one after the other; return a result for each."""
    clean_ends = [
        replace(end, error=arrays.clean(end.error), reason=arrays.clean(end.reason))
        for end in finishes.values()
    ]
    failures = failures_json(failures_of(clean_ends))
    result_rows = await session.fetch_all(
        _SETTLE, now_us, msgspec.json.encode(clean_ends).decode(), failures
    )
    return {
        place: Finished(outcome=row[0], run=rows.run(row[1:]) if row[0] == "stored" else None)
        for place, row in zip(finishes, result_rows, strict=True)
    }
