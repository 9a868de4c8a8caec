"""Stores the starts or the ends of many attempts with one request to rqlite.

A node may report an attempt late, when another node has taken over the run. So each report names
its *fence*: the run's key, the attempt's number and the token of its claim. A report whose fence no
longer matches the stored run is *stale*, and must change nothing.

rqlite can't keep a transaction open while Python checks each fence. So the first statement checks
them all, and notes the refused ones in this request's row of the table ``batches``. It names each
by its *position*, its index in the list. The later statements leave out these
``REFUSED_POSITIONS``. In all statements, ``a`` is one reported attempt.

Only the usual ends are stored here. For the others, such as that of a cancelled run, the caller
falls back to ``stores.sqlite.queries.ledger``.
"""

from collections.abc import Iterator, Sequence

from everbell.domain.run import Run, RunKey
from everbell.ports.store import Finish, Finished, WriteOutcome
from everbell.stores import conditions, rows
from everbell.stores.rqlite import batches
from everbell.stores.rqlite.batches import FIRST_TOKEN, REFUSED_POSITIONS, USE_TOKENS, Item
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.updates import JOBS, RUNS, update
from everbell.stores.sqlite.queries import unclaimed
from everbell.stores.sqlite.queries.failures import listing_statement
from everbell.stores.work.undone_requests import failures_json, failures_of


class _Attempt(Item, frozen=True, kw_only=True):
    """The fence of an attempt, and when it started."""

    position: int
    slot: int
    job: int
    trigger: str
    attempt_number: int
    claim_token: int
    started: int | None


_HAS_FENCE = f"""
    runs.slot_us = a.slot AND runs.job_id = a.job AND runs.trigger_id = a.trigger
    AND runs.attempt = a.attempt_number
    AND runs.token = a.claim_token AND runs.token > 0
    AND runs.state IN {rows.ACTIVE_STATES}
"""
"""Whether ``a`` is still the active attempt of a run. The token 0 means that it was never
claimed."""


def _judge(attempts: str, condition: str) -> str:
    """Return the statement that refuses each attempt that is stale, or fails ``condition``."""
    return f"""
        UPDATE batches SET refused = (
            SELECT json_group_object(a.position, 'stale') FROM {attempts} a
            WHERE NOT EXISTS (SELECT 1 FROM runs WHERE {_HAS_FENCE} AND {condition})
        )
        WHERE id = :batch
    """


# --- starts ---

_STARTS = _Attempt.table("starts")
_JUDGE_STARTS = _judge(_STARTS, "true")
_JUDGE_STARTS_AND_JOBS = _judge(
    _STARTS, f"EXISTS (SELECT 1 FROM jobs WHERE id = runs.job_id AND {conditions.TAKEABLE})"
)
_START = update(
    RUNS,
    items=f"{_STARTS} a",
    where=f"{_HAS_FENCE} AND a.position NOT IN {REFUSED_POSITIONS}",
    changes={"state": "'running'", "started_us": "a.started"},
)


async def mark_running(
    client: Client, runs: Sequence[tuple[Run, int]], *, begins: bool
) -> list[WriteOutcome]:
    """Mark runs as running, each from the given time, and return "stored" or "stale" for each.

    ``begins`` means that the runs haven't started yet, and wait for this answer. A run is then also
    stale if its job no longer lets it start, for example because of a hold.
    """
    starts = [
        _Attempt(
            position=position,
            slot=run.key.slot_us,
            job=run.key.job_id,
            trigger=run.key.trigger_id,
            attempt_number=run.attempt,
            claim_token=run.token,
            started=started_us,
        )
        for position, (run, started_us) in enumerate(runs)
    ]
    judge = _JUDGE_STARTS_AND_JOBS if begins else _JUDGE_STARTS
    answer = await batches.store_judged(client, (judge, _START), {"starts": rows.json_list(starts)})
    return ["stale" if position in answer.refused else "stored" for position in range(len(runs))]


# --- ends ---


class _End(_Attempt, frozen=True, kw_only=True):
    """The end of an attempt: a ``Finish``, without the runs that follow it."""

    state: str
    finished: int
    code: int | None
    error: str
    reason: str
    output_size: int
    truncated: bool
    failures: str
    """What to do with the job's number of failures in a row: "reset", "count" or "keep"."""
    park_after: int
    """How many failures in a row stop, or *park*, the job; 0 = it is never parked."""
    next_due: int | None
    """When the next attempt is due; None = the run has ended."""
    node: str
    cpu: int | None
    memory: int | None
    is_interruption: bool
    """Whether a shutdown of the node has cut the attempt off."""
    cause_of_wait: str | None
    """What last delayed the run, for its column ``waited_for``."""


class _Follower(Item, frozen=True, kw_only=True):
    """A run to queue after the end that has the position ``end_position``."""

    end_position: int
    slot: int
    job: int
    trigger: str
    project: int
    version: int
    cause: str
    reason: str
    due: int
    parent: str
    input: str


_ENDS = _End.table("ends")
_FOLLOWERS = _Follower.table("followers")
# Also refuses an end without a start time, or of a run that is being cancelled. For those, the
# caller's answer would need columns from the stored row.
_JUDGE_ENDS = _judge(_ENDS, "a.started IS NOT NULL AND runs.cancel_requested = 0")
_RESET_FAILURES = f"""
    UPDATE jobs SET failures = 0
    WHERE failures > 0
    AND id IN (
        SELECT a.job FROM {_ENDS} a
        WHERE a.position NOT IN {REFUSED_POSITIONS} AND a.failures = 'reset'
    )
"""
# `_PARKS` and `_COUNT_FAILURES` repeat `run_rules.after_end` in SQL. Keep them in step with it.
_PARKS = "jobs.parked = '' AND a.park_after > 0 AND jobs.failures + 1 >= a.park_after"
_COUNT_FAILURES = update(
    JOBS,
    items=f"{_ENDS} a",
    where=f"a.position NOT IN {REFUSED_POSITIONS} AND jobs.id = a.job AND a.failures = 'count'",
    changes={
        "failures": "jobs.failures + 1",
        "parked": f"""
            CASE WHEN {_PARKS}
            THEN (jobs.failures + 1) || ' failed runs in a row' ELSE jobs.parked END
        """,
        "updated_us": f"CASE WHEN {_PARKS} THEN a.finished ELSE jobs.updated_us END",
    },
)
# Followers are the runs that an end triggers, such as a job in `then` or the message of an alert.
# Those of a disabled job would never start, so the next statement ends them as skipped.
_QUEUE_FOLLOWERS = f"""
    INSERT INTO runs (
        slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        due_us, parent, input
    )
    SELECT slot, job, trigger, project, version, 'queued', cause, reason,
        due, parent, nullif(input, '')
    FROM {_FOLLOWERS}
    WHERE end_position NOT IN {REFUSED_POSITIONS}
    -- The job may have been deleted meanwhile.
    AND EXISTS (SELECT 1 FROM jobs WHERE id = job)
    ON CONFLICT DO NOTHING
"""
_SKIP_DISABLED_FOLLOWERS = f"""
    UPDATE runs SET state = 'skipped', reason = 'disabled', finished_us = :now
    WHERE (slot_us, job_id, trigger_id) IN (SELECT slot, job, trigger FROM {_FOLLOWERS})
    AND +state = 'queued'  -- `+`: by key, not by a partial index
    AND {unclaimed.NEVER_STARTS}
"""
# A retry reuses the row of its run, so the attempt that has ended is saved in `attempts`.
_KEEP_ATTEMPTS = f"""
    REPLACE INTO attempts (
        slot_us, job_id, trigger_id, attempt, token, node,
        state, started_us, finished_us, code, error
    )
    SELECT a.slot, a.job, a.trigger, a.attempt_number, a.claim_token, a.node,
        a.state, a.started, a.finished, a.code, a.error
    FROM {_ENDS} a
    WHERE a.position NOT IN {REFUSED_POSITIONS}
    AND a.next_due IS NOT NULL
"""
# The same node keeps the run for its next attempt, with a new token.
_CLAIM_RETRIES = update(
    RUNS,
    items=f"{_ENDS} a",
    where=f"a.position NOT IN {REFUSED_POSITIONS} AND a.next_due IS NOT NULL AND {_HAS_FENCE}",
    changes={
        "state": "'claimed'",
        "attempt": "attempt + 1",
        "due_us": "a.next_due",
        "token": f"{FIRST_TOKEN} + a.position",
        "claimed_us": ":now",
        "interruptions": "interruptions + a.is_interruption",
        "waited_for": "a.cause_of_wait",
        "started_us": "NULL",
        "finished_us": "NULL",
        "code": "NULL",
        "error": "''",
        "output_bytes": "0",
        "truncated": "0",
    },
)
# The attempts without a retry end their runs.
_END_RUNS = update(
    RUNS,
    items=f"{_ENDS} a",
    where=f"a.position NOT IN {REFUSED_POSITIONS} AND a.next_due IS NULL AND {_HAS_FENCE}",
    changes={
        "state": "a.state",
        "started_us": "a.started",
        "finished_us": "a.finished",
        "code": "a.code",
        "error": "a.error",
        "reason": "a.reason",
        "output_bytes": "a.output_size",
        "truncated": "a.truncated",
        "cpu_ms": "a.cpu",
        "memory_bytes": "a.memory",
        "waited_for": "coalesce(a.cause_of_wait, waited_for)",
    },
)
# Adds failed runs to `everbell failed list`. With `renews`, a manual retry that has failed too
# becomes the latest run of the existing entry.
_LIST_FAILED_WORK = listing_statement(":failures", renews=True)


def independent(finishes: Sequence[Finish]) -> Iterator[list[Finish]]:
    """Split the ends of attempts into batches whose items don't depend on each other.

    In one batch, each run and the failure count of each job change only once. Otherwise a token,
    or the number of failures in a row, would depend on the order in the batch.
    """
    batch: list[Finish] = []
    keys: set[RunKey] = set()
    has_failure: dict[int, bool] = {}  # for each job in the batch
    for end in finishes:
        job_id = end.run.key.job_id
        is_failure = end.failures == "count"
        order_matters = job_id in has_failure and (is_failure or has_failure[job_id])
        if end.run.key in keys or order_matters:
            yield batch
            batch = []
            keys = set()
            has_failure = {}
        batch.append(end)
        keys.add(end.run.key)
        has_failure[job_id] = is_failure
    if batch:
        yield batch


async def finish(client: Client, finishes: Sequence[Finish], now_us: int) -> list[Finished | None]:
    """Store the ends of attempts that started and weren't cancelled; return None for others.

    ``finishes`` must be one of the batches that ``independent`` yields.
    """
    followers = _follower_items(finishes)
    values = {
        "ends": rows.json_list(_end_items(finishes)),
        "followers": rows.json_list(followers),
        "now": now_us,
        "count": len(finishes),
    }

    # The check must come first. Of the other statements, send only those that have work to do.
    # `USE_TOKENS` advances the token counter past the tokens of the retries.
    statements = [_JUDGE_ENDS]
    if any(end.failures == "reset" for end in finishes):
        statements.append(_RESET_FAILURES)
    if any(end.failures == "count" for end in finishes):
        statements.append(_COUNT_FAILURES)
    if followers:
        statements += [_QUEUE_FOLLOWERS, _SKIP_DISABLED_FOLLOWERS]
    if any(end.next_due_us is not None for end in finishes):
        statements += [_KEEP_ATTEMPTS, _CLAIM_RETRIES, USE_TOKENS]
    statements.append(_END_RUNS)

    # This comes last, because it reads the states that `_END_RUNS` has stored.
    failures = failures_of(finishes)
    if failures:
        statements.append(_LIST_FAILED_WORK)
        values["failures"] = failures_json(failures)

    answer = await batches.store_judged(client, statements, values)
    return [
        None
        if position in answer.refused
        else _finished(end, now_us, answer.first_token + position)
        for position, end in enumerate(finishes)
    ]


def _end_items(finishes: Sequence[Finish]) -> list[_End]:
    return [
        _End(
            position=position,
            slot=end.run.key.slot_us,
            job=end.run.key.job_id,
            trigger=end.run.key.trigger_id,
            attempt_number=end.run.attempt,
            claim_token=end.run.token,
            started=end.started_us,
            state=end.state,
            finished=end.finished_us,
            code=end.code,
            error=end.error,
            reason=end.reason or end.run.reason,
            output_size=end.output_bytes,
            truncated=end.truncated,
            failures=end.failures,
            park_after=end.park_after,
            next_due=end.next_due_us,
            node=end.run.node,
            cpu=end.cpu_ms,
            memory=end.memory_bytes,
            is_interruption=end.is_interruption,
            cause_of_wait=end.run.waited_for,
        )
        for position, end in enumerate(finishes)
    ]


def _follower_items(finishes: Sequence[Finish]) -> list[_Follower]:
    return [
        _Follower(
            end_position=position,
            slot=new.key.slot_us,
            job=new.key.job_id,
            trigger=new.key.trigger_id,
            project=new.project_id,
            version=new.version,
            cause=new.trigger,
            reason=new.reason,
            due=new.due_us,
            parent=new.parent,
            input=new.input,
        )
        for position, end in enumerate(finishes)
        for new in end.then
    ]


def _finished(end: Finish, now_us: int, retry_token: int) -> Finished:
    """Return the run as ``_END_RUNS`` or ``_CLAIM_RETRIES`` has stored it, without a read."""
    if end.next_due_us is None:
        run = rows.ended(end, end.started_us, end.reason or end.run.reason, end.error)
        return Finished(outcome="stored", run=run)
    return Finished(outcome="stored", run=rows.next_attempt(end, now_us, retry_token))
