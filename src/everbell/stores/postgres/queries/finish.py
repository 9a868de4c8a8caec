"""Stores the results of attempts, with at most three calls for a batch.

``_end`` stores the ordinary results that end their runs, and ``_retry`` those with a next attempt.
Both are fast because they refuse anything unusual, such as a cancelled, locked or taken-over run.
``_finish_one_by_one`` then stores whatever is left, one result after the other.

Besides its run, a result (``Finish``) can change three things:

- ``then`` has its *followers*, the runs to queue with it, such as chained jobs and alerts.
- ``failures`` says whether to "count", "reset" or "keep" its job's number of consecutive failures.
  After ``park_after`` of them, the job is *parked*: its schedule stops.
- ``listing``, unless it is "no", may add the run to ``everbell failed list``.

A result is *ordinary* if it has its start time, and its ``listing`` is "no". The functions pass
results by their *position* in the batch, because the answers need that order.
"""

from collections.abc import Sequence

import asyncpg
import msgspec

from everbell.domain.errors import StoreUnavailable
from everbell.domain.run import RunKey
from everbell.ports.store import Finish, Finished
from everbell.stores import rows
from everbell.stores.postgres.errors import unstorable
from everbell.stores.postgres.queries import arrays, lookups
from everbell.stores.postgres.session import NeedsFullPath, Session
from everbell.stores.rows import ended
from everbell.stores.work.undone_requests import failures_json, failures_of

_END_PARAMETERS = arrays.from_literals(
    p_slots="int8",
    p_job_ids="int8",
    p_trigger_ids="text",
    p_attempts="int8",
    p_tokens="int8",
    p_states="text",
    p_starts="int8",
    p_ends="int8",
    p_codes="int8",
    p_errors="text",
    p_reasons="text",
    p_output_bytes="int8",
    p_truncated="bool",
    p_failures="text",
    p_park_after="int8",
    p_cpu_ms="int8",
    p_memory_bytes="int8",
    p_waited_for="text",
)
_END = f"SELECT store_results_fast({_END_PARAMETERS})"
_END_AND_FOLLOW = f"{_END}, queue_followers_fast(p_now => $19, p_followers => $20)"
# `a` is a given result, and `r` its stored run. The token 0 means that the run was never claimed.
# `|| ''` hides the state from the indexes, so that PostgreSQL finds the run by its key.
_MAY_RETRY = f"""
    r.attempt = a.attempt AND r.token = a.token  -- it wasn't taken over
    AND r.token > 0
    AND r.state || '' IN {rows.ACTIVE_STATES}
    AND NOT r.cancel_requested  -- cancelled and locked runs are left for `store_results`
"""
# Saves each ended attempt in `attempts`, and claims the next one for the same node with a new
# fencing token. $1 is the current time. A cancelled attempt is only repeated if a shutdown has cut
# it off. It then counts in `interruptions`, so that it doesn't use up a retry.
_RETRY = f"""
    WITH locked AS MATERIALIZED (
        SELECT a.*, r.node
        FROM unnest(
            $2::bigint[], $3::bigint[], $4::text[], $5::bigint[], $6::bigint[], $7::text[],
            $8::bigint[], $9::bigint[], $10::bigint[], $11::text[], $12::bigint[], $13::text[]
        ) AS a (
            slot, job, trigger, attempt, token, state, started, finished, code, error, due,
            waited_for
        )
        {lookups.locked_run(_MAY_RETRY)}
    ), ended_attempts AS (
        INSERT INTO attempts (
            slot_us, job_id, trigger_id, attempt, token, node, state,
            started_us, finished_us, code, error
        )
        SELECT slot, job, trigger, attempt, token, node, state, started, finished, code, error
        FROM locked
        ON CONFLICT (slot_us, job_id, trigger_id, attempt) DO UPDATE SET
            token = excluded.token, node = excluded.node, state = excluded.state,
            started_us = excluded.started_us, finished_us = excluded.finished_us,
            code = excluded.code, error = excluded.error
    )
    UPDATE runs r SET
        state = 'claimed', attempt = r.attempt + 1, token = nextval('fence'),
        due_us = a.due, claimed_us = $1, started_us = NULL, waited_for = a.waited_for,
        interruptions = r.interruptions + (a.state = 'cancelled')::int
    FROM locked a WHERE {lookups.IS_GIVEN_RUN}
    RETURNING a.token AS old_token, r.token AS new_token
"""


async def finish(session: Session, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
    """Store results, and return an answer for each, in order: stored, stale or busy."""
    try:
        return await _finish(session, finishes, now_us)
    except UnicodeEncodeError as error:  # the texts are encoded here, before the driver sees them
        raise unstorable(error) from error


async def _finish(session: Session, finishes: Sequence[Finish], now_us: int) -> list[Finished]:
    ends, retries = _ordinary_results(finishes)
    answers: dict[int, Finished] = {}
    if ends:
        answers |= await _end(session, ends, now_us)
    if retries:
        answers |= await _retry(session, retries, now_us)
    if len(answers) < len(finishes):
        rest = {position: end for position, end in enumerate(finishes) if position not in answers}
        answers |= await _finish_one_by_one(session, rest, now_us)
    return [answers[position] for position in range(len(finishes))]


def _ordinary_results(finishes: Sequence[Finish]) -> tuple[dict[int, Finish], dict[int, Finish]]:
    """Return the results for ``_end`` and those for ``_retry``, by position; each run once.

    If the batch counts a failure of a job, the order of that job's results decides whether it is
    parked: a success between two failures resets the count. So after the first result that may
    change the count, the job's others are left for ``_finish_one_by_one``, which keeps their order.
    """
    ends: dict[int, Finish] = {}
    retries: dict[int, Finish] = {}
    seen: set[RunKey] = set()
    failing_jobs = {end.run.key.job_id for end in finishes if end.failures == "count"}
    slow_path_jobs: set[int] = set()

    for position, end in enumerate(finishes):
        key = end.run.key
        is_unusual = end.started_us is None or end.listing != "no"
        if is_unusual:
            if key.job_id in failing_jobs:
                slow_path_jobs.add(key.job_id)
            continue
        if key in seen or key.job_id in slow_path_jobs:
            continue
        seen.add(key)
        if end.next_due_us is None:  # no further attempt follows
            ends[position] = end
            if end.failures != "keep" and key.job_id in failing_jobs:
                slow_path_jobs.add(key.job_id)
        elif end.failures == "keep" and not end.then:  # `_RETRY` changes only the run
            retries[position] = end
    return ends, retries


async def _end(session: Session, finishes: dict[int, Finish], now_us: int) -> dict[int, Finished]:
    """End all of these runs. If one needs ``_finish_one_by_one``, end none and return nothing."""
    runs = [
        ended(end, end.started_us, end.reason or end.run.reason, end.error)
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
            run.code,
            run.error,
            run.reason,
            run.output_bytes,
            run.truncated,
            end.failures,
            end.park_after,
            run.cpu_ms,
            run.memory_bytes,
            run.waited_for,
        )
        for end, run in zip(finishes.values(), runs, strict=True)
    )
    columns = arrays.literals(values, 18)

    try:
        if followers := rows.distinct_followers(finishes.values()):
            await session.fetch_one(_END_AND_FOLLOW, *columns, now_us, rows.json_list(followers))
        else:
            await session.fetch_one(_END, *columns)
    except NeedsFullPath:
        return {}
    except StoreUnavailable as error:
        if not isinstance(error.__cause__, asyncpg.LockNotAvailableError):
            raise
        return {}  # `store_results_fast` waits only briefly for a locked run or job
    return {
        position: Finished(outcome="stored", run=run)
        for position, run in zip(finishes, runs, strict=True)
    }


async def _retry(session: Session, finishes: dict[int, Finish], now_us: int) -> dict[int, Finished]:
    """Claim runs again for their next attempt, except those that need ``_finish_one_by_one``."""
    values = (
        (
            *rows.key_of(end.run),
            end.run.attempt,
            end.run.token,
            end.state,
            end.started_us,
            end.finished_us,
            end.code,
            end.error,
            end.next_due_us,
            end.run.waited_for,
        )
        for end in finishes.values()
    )
    # Maps each old token to the new one. Runs that the statement has left out are missing.
    new_tokens = dict(await session.fetch_all(_RETRY, now_us, *arrays.columns(values, 12)))
    return {
        position: Finished(
            outcome="stored", run=rows.next_attempt(end, now_us, new_tokens[end.run.token])
        )
        for position, end in finishes.items()
        if end.run.token in new_tokens
    }


async def _finish_one_by_one(
    session: Session, finishes: dict[int, Finish], now_us: int
) -> dict[int, Finished]:
    """End attempts of any kind, one after the other; return a result for each."""
    ends = list(finishes.values())
    call = arrays.call(
        "store_results",
        f"outcome, {arrays.RUN_IN}",
        p_now=now_us,
        p_results=msgspec.json.encode(ends).decode(),
        p_failed_work=failures_json(failures_of(ends)),
    )
    result_rows = await session.fetch_all(*call)
    answers = {}
    for position, row in zip(finishes, result_rows, strict=True):
        outcome = row["outcome"]
        run = rows.run(row[arrays.RUN_AFTER_FIRST]) if outcome == "stored" else None
        answers[position] = Finished(outcome=outcome, run=run)
    return answers
