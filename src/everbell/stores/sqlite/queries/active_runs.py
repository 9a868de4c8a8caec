"""Cancels runs, returns claims to the queue, and recovers the runs of dead nodes.

A run is *active* while a node has claimed it or is running it. Each claim has a new number, its
*token*. Writes for a claim compare that token, so they miss a run that was claimed again since.

An *orphan* is an active run whose node has no valid lease. Another node reads the orphans, and
reaches a *verdict* on each: queue it again, or give it up as lost. ``recover`` stores these.
"""

from collections.abc import Sequence

import apsw
import msgspec
from msgspec.structs import replace

from everbell.domain.run import Run, RunKey
from everbell.domain.runs.run_rules import cancel_reason, may_cancel
from everbell.domain.runs.states import FINAL
from everbell.ports.store import Verdict
from everbell.stores import future_counts, rows
from everbell.stores.history import get_run
from everbell.stores.rows import key_of
from everbell.stores.skips import leave_skipped
from everbell.stores.sqlite.queries import unclaimed
from everbell.stores.sqlite.queries.claims import follow
from everbell.stores.sqlite.queries.failures import list_failures
from everbell.stores.sqlite.queries.ledger import HAS_KEY, IS_ACTIVE, keep_attempt
from everbell.stores.sqlite.queries.shared import execute, run_shared

# The assignments that return a run to the queue. A *lane* groups the runs that call the same thing,
# such as one server, and so wait together. `line` and `lane_hash` store its number.
_QUEUED_AGAIN = """
    state = 'queued', node = '', claimed_us = NULL, started_us = NULL,
    -- A queued run is in the current lane of its job.
    (line, lane_hash) = (SELECT line, lane_hash FROM jobs WHERE id = job_id)
"""
# Finds the runs that still have the claims in a JSON list of (slot, job, trigger, attempt, token,
# reason). An overloaded node returns thousands of runs. They share statements, because the writer
# waits for the GIL after each one.
_FROM_CLAIMS = f"""
    FROM (SELECT value AS claim FROM json_each(?))
    WHERE ({rows.KEY}) = (claim ->> 0, claim ->> 1, claim ->> 2)
    AND attempt = claim ->> 3 AND token = claim ->> 4
    AND +{IS_ACTIVE}  -- `+`: by key, not by the partial index
"""
_HAND_BACK = f"UPDATE runs SET {_QUEUED_AGAIN}, reason = claim ->> 5 {_FROM_CLAIMS}"
# If a job was disabled after the claim, its run might never leave the queue. `NEVER_STARTS` finds
# such runs: first attempts that aren't manual.
_SKIP_CLAIMS_OF_DISABLED = f"""
    UPDATE runs SET state = 'skipped', reason = 'disabled', finished_us = ?,
        node = '', claimed_us = NULL, started_us = NULL
    {_FROM_CLAIMS} AND {unclaimed.NEVER_STARTS}
"""
_QUEUE_SAME_ATTEMPT = f"UPDATE runs SET {_QUEUED_AGAIN}, reason = ?, waited_for = ? WHERE {HAS_KEY}"
# This clears `waited_for`, the cause of the run's last delay, because it now waits for another
# node.
_QUEUE_NEXT_ATTEMPT = f"""
    UPDATE runs SET {_QUEUED_AGAIN}, reason = ?, waited_for = NULL,
        attempt = attempt + 1, crashes = crashes + 1
    WHERE {HAS_KEY}
"""
_GIVE_UP = f"UPDATE runs SET state = 'lost', reason = ?, finished_us = ? WHERE {HAS_KEY}"
_ACTIVE_BY_KEYS = f"""
    SELECT {rows.RUN} FROM runs
    WHERE ({rows.KEY}) IN (SELECT value ->> 0, value ->> 1, value ->> 2 FROM json_each(?))
    AND {IS_ACTIVE}
"""
# For a JSON list of (slot, job, trigger, token): the positions of those that are still active.
# As one JSON text, because for each row this thread would have to wait for the GIL.
_STILL_CLAIMED = f"""
    SELECT json_group_array(place) FROM (SELECT key AS place, value AS claim FROM json_each(?))
    CROSS JOIN runs ON slot_us = claim ->> 0 AND job_id = claim ->> 1 AND trigger_id = claim ->> 2
        AND token = claim ->> 3
    WHERE {IS_ACTIVE}
"""


def request_cancel(sql: apsw.Cursor, key: RunKey, now_us: int, reason: str = "") -> Run:
    """Cancel a run, or ask its node to, and return the run. One that has ended stays as it is."""
    run = run_shared(sql, get_run, key)
    if may_cancel(run):
        # It is queued, so there is no node that would have to stop it.
        cancel = t"""
            UPDATE runs SET state = 'cancelled', cancel_requested = 1,
                finished_us = {now_us}, reason = {reason or cancel_reason(run)}
            WHERE {rows.has_key(key)}
        """
        execute(sql, cancel)
        run_shared(sql, future_counts.count_cancelled, run, now_us)
        run_shared(sql, leave_skipped, run)
    elif run.state not in FINAL:
        # Only its node can stop it. That node finds this flag through `cancel_flags`.
        execute(sql, t"UPDATE runs SET cancel_requested = 1 WHERE {rows.has_key(key)}")
    return run_shared(sql, get_run, key)


def hand_back(sql: apsw.Cursor, runs: Sequence[Run], now_us: int) -> list[RunKey]:
    """Return claimed runs that haven't started to the queue, each with its ``reason``.

    The result would list locked runs to try again. It is always empty, because SQLite locks no
    rows.
    """
    claims = rows.json_list((*key_of(run), run.attempt, run.token, run.reason) for run in runs)
    # This comes first, because both statements find only runs that are still claimed.
    sql.execute(_SKIP_CLAIMS_OF_DISABLED, (now_us, claims))
    sql.execute(_HAND_BACK, (claims,))
    return []


def still_claimed(sql: apsw.Cursor, claims: Sequence[tuple[RunKey, int]]) -> list[RunKey]:
    """Given pairs of a key and a token, return the keys that are still active with that token."""
    claims_json = rows.json_list(
        (key.slot_us, key.job_id, key.trigger_id, token) for key, token in claims
    )
    positions = msgspec.json.decode(sql.execute(_STILL_CLAIMED, (claims_json,)).get, type=list[int])
    keys = [key for key, _ in claims]
    return [keys[position] for position in positions]


def recover(sql: apsw.Cursor, verdicts: Sequence[Verdict], now_us: int) -> int:
    """Store the verdicts on orphans, and return how many were stored.

    A verdict is ignored if its run has changed since it was read, for example because another node
    has recovered it first.
    """
    keys = rows.json_list(key_of(verdict.run) for verdict in verdicts)
    active = {run.key: run for run in map(rows.run, sql.execute(_ACTIVE_BY_KEYS, (keys,)))}

    count = 0
    for verdict in verdicts:
        stored_run = active.pop(verdict.run.key, None)
        if stored_run is not None and _is_unchanged(stored_run, verdict.run):
            _store_verdict(sql, verdict, stored_run, now_us)
            count += 1

    # Add lost runs to `everbell failed list`. Ignored verdicts needn't be filtered out, because the
    # statement checks each run's stored state.
    list_failures(sql, verdicts)
    return count


def _is_unchanged(stored: Run, judged: Run) -> bool:
    return (
        stored.attempt == judged.attempt
        and stored.token == judged.token
        and stored.state == judged.state
    )


def _store_verdict(sql: apsw.Cursor, verdict: Verdict, run: Run, now_us: int) -> None:
    """Give up an orphan, or queue it again."""
    reason = verdict.reason
    if verdict.state == "lost":
        # It won't be repeated. `then` has the runs that this end triggers, such as alerts.
        sql.execute(_GIVE_UP, (reason, now_us, *key_of(run)))
        follow(sql, verdict.then, now_us)
    elif verdict.has_only_waited:
        # The attempt was still waiting on the dead node, so it doesn't count as used or as a crash.
        sql.execute(_QUEUE_SAME_ATTEMPT, (reason, verdict.waited_for, *key_of(run)))
        unclaimed.skip_if_disabled(sql, run.key, now_us)
    else:
        # The attempt may have started. Record it as lost, and queue the next one.
        keep_attempt(sql, replace(run, state="lost", finished_us=now_us, code=None, error=reason))
        sql.execute(_QUEUE_NEXT_ATTEMPT, (reason, *key_of(run)))
