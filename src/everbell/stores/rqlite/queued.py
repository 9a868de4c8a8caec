"""Claims many queued runs with one request, which the module ``batches`` sends.

The runs were selected by earlier reads (``stores.sqlite.queries.queue``), and other nodes may have
claimed runs since. So the batch claims them first, and then guards check that this was allowed. A
statement that begins with ``GUARD`` rolls the whole batch back if its condition is true.

Rules that must be the same as on SQLite are imported as fragments of SQL: ``conditions`` and
``_MATCHES_LABELS`` say which runs this node may claim, and ``permits`` counts the runs under a
limit.
"""

from collections.abc import Collection, Sequence

from everbell.domain.run import Run
from everbell.stores import conditions, permits, rows
from everbell.stores.dialect import SQLITE
from everbell.stores.rqlite import batches
from everbell.stores.rqlite.batches import FIRST_TOKEN, USE_TOKENS, Item
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.replay import GUARD
from everbell.stores.rqlite.updates import RUNS, update
from everbell.stores.selection import Key
from everbell.stores.statements import for_sqlite


class _Chosen(Item, frozen=True, kw_only=True):
    """The key of a run to claim."""

    position: int
    """The index in the batch. Added to ``FIRST_TOKEN``, it gives the run's fencing token."""
    slot: int
    job: int
    trigger: str


_CHOSEN = _Chosen.table("chosen")
_MATCHES_LABELS = (
    "(run_on = '' OR :labels IS NULL OR run_on IN (SELECT value FROM json_each(:labels)))"
)
_EXECUTING_OF_JOB, _ = for_sqlite(permits.executing_of_job(SQLITE, "j.id", t":now"))
_EXECUTING_OF_LIMIT, _ = for_sqlite(permits.executing_of_limit(SQLITE, t":now"))
_CLAIM = update(
    RUNS,
    items=f"{_CHOSEN} c",
    where=f"""
        slot_us = c.slot AND job_id = c.job AND trigger_id = c.trigger
        AND state = 'queued'
        -- Not EXISTS, which SQLite may turn into a join that scans the jobs.
        AND (SELECT 1 FROM jobs WHERE id = job_id AND {conditions.TAKEABLE} AND {_MATCHES_LABELS})
    """,
    changes={
        "state": "'claimed'",
        "node": ":node",
        "claimed_us": ":now",
        "token": f"{FIRST_TOKEN} + c.position",
        "version": "(SELECT version FROM jobs WHERE id = job_id)",
    },
)
_FAIL_UNLESS_ALL_CLAIMED = f"{GUARD} changes() <> :count"
# The test message of an alert counts against no limit.
_CHOSEN_RUNS = f"""(
    SELECT c.job, attempt > 1 AS is_retry FROM {_CHOSEN} c
    CROSS JOIN runs ON slot_us = c.slot AND job_id = c.job AND trigger_id = c.trigger
    CROSS JOIN jobs ON id = c.job
    WHERE NOT {conditions.IS_TEST.format(job="jobs")}
)"""
# The counts of a job's runs include such test messages, so its limit is raised by their number.
_ACTIVE_TESTS = f"""(
    SELECT count(*) FROM runs
    WHERE job_id = j.id AND state IN {rows.ACTIVE_STATES} AND {conditions.IS_TEST.format(job="j")}
)"""
# The counts include the new claims. A run keeps its share of a limit between attempts, so a first
# attempt also competes with waiting retries. A retry has its share already, so only work that is
# executing can be in its way, as after the limit was lowered.
_FAIL_ABOVE_JOB_LIMIT = f"""
    {GUARD} EXISTS (
        SELECT 1 FROM {_CHOSEN_RUNS} c CROSS JOIN jobs j ON j.id = c.job
        WHERE j.max_active + {_ACTIVE_TESTS} < CASE
            WHEN is_retry THEN {_EXECUTING_OF_JOB}
            ELSE {permits.taken_of_job(SQLITE, "j.id")}
        END
    )
"""
_FAIL_ABOVE_SHARED_LIMIT = f"""
    {GUARD} EXISTS (
        SELECT 1 FROM {_CHOSEN_RUNS} c CROSS JOIN job_limits l ON l.job_id = c.job
        WHERE {permits.MAXIMUM} < CASE
            WHEN is_retry THEN {_EXECUTING_OF_LIMIT}
            ELSE {permits.taken_of_limit(SQLITE)}
        END
    )
"""
_CLAIMED_RUNS = f"""
    SELECT {rows.RUN} FROM {_CHOSEN} c
    CROSS JOIN runs ON slot_us = c.slot AND job_id = c.job AND trigger_id = c.trigger
    WHERE token = {FIRST_TOKEN} + c.position
    ORDER BY c.position
"""


async def take_queued(
    client: Client,
    node: str,
    now_us: int,
    chosen: Sequence[Key],
    labels: Collection[str] | None,
) -> list[Run]:
    """Claim queued runs, given by key, all or none.

    Raises Changed if other nodes have claimed some, or used the limits meanwhile.
    """
    if not chosen:
        return []
    items = [
        _Chosen(position=position, slot=slot_us, job=job_id, trigger=trigger_id)
        for position, (slot_us, job_id, trigger_id) in enumerate(chosen)
    ]
    values = {
        "chosen": rows.json_list(items),
        "node": node,
        "now": now_us,
        "count": len(chosen),
        "labels": None if labels is None else rows.json_list(labels),
    }
    statements = (
        _CLAIM,
        _FAIL_UNLESS_ALL_CLAIMED,
        _FAIL_ABOVE_JOB_LIMIT,
        _FAIL_ABOVE_SHARED_LIMIT,
        USE_TOKENS,
    )
    run_rows = await batches.store(client, statements, values, _CLAIMED_RUNS)
    return [rows.run(row) for row in run_rows]
