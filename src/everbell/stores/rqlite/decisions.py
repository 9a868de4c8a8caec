"""Stores what a node has decided about its due jobs, with one request to rqlite.

A *decision* is about one job. After a short outage it might say: record 09:00 to 09:04 as missed,
claim 09:05 for this node, and move the job's *cursor*, its first undecided slot, to 09:06. Slots
that are missed, skipped or queued are *unclaimed*, and one row can stand for a *range* of them.

rqlite can't keep a transaction open while Python checks each decision. So the first statement,
``_JUDGE``, checks them all, and notes the refused ones in this request's row of the table
``batches``. It names each by its *position*, its index in the list. The later statements leave
those out, and ``decide`` reads the notes at the end.

``stores.sqlite.queries.claims`` applies the same rules in Python.
"""

from collections.abc import Sequence

from everbell.domain.ledger.decision import Decision, claimed
from everbell.ports.store import Decided
from everbell.stores import permits, rows
from everbell.stores.dialect import SQLITE
from everbell.stores.rqlite import batches
from everbell.stores.rqlite.batches import FIRST_TOKEN, REFUSED_POSITIONS, USE_TOKENS, Item
from everbell.stores.rqlite.client import Client
from everbell.stores.rqlite.updates import JOBS, update
from everbell.stores.sqlite.queries.claims import BLOCKED, DONE, OVERLAPS, STALE
from everbell.stores.sqlite.queries.failures import listing_statement
from everbell.stores.work.undone_requests import failed_work_of, failures_json


class _Decision(Item, frozen=True, kw_only=True):
    """A ``Decision``, without its slots."""

    position: int
    job: int
    version: int
    cursor: int | None
    """The job's cursor as the node read it."""
    new_cursor: int | None
    """None = the job has no further slot."""
    quarantine: str
    """Why the job must be stopped, or *quarantined*, instead of decided; "" = it needn't be."""
    ranged_until: int
    """The end of the last range of unclaimed slots; 0 = there is no range."""


class _Claim(Item, frozen=True, kw_only=True):
    """A claim of the decision that has the position ``decision``."""

    position: int
    """Its index among the claims of all decisions."""
    decision: int
    job: int
    slot: int
    cause: str
    due: int
    max_active: int | None
    """How many runs the job may have at once, including this one; None = any number."""
    is_new: bool
    """False if the same decision leaves the slot unclaimed, or has claimed it already."""
    project: int
    version: int


class _Unclaimed(Item, frozen=True, kw_only=True):
    """An unclaimed slot of the decision that has the position ``decision``."""

    decision: int
    job: int
    slot: int
    state: str
    cause: str
    reason: str
    finished: int | None
    until: int | None
    """The last slot of a range; None = this is a single slot."""
    slots: int
    """How many slots the row stands for."""
    project: int
    version: int
    due: int
    waited_for: str | None


_DECISIONS = _Decision.table("decisions")
_CLAIMS = _Claim.table("claims")
# The SQL calls unclaimed slots "marks".
_UNCLAIMED = _Unclaimed.table("marks")

# Notes an outcome for each decision `d` that must store no slots, such as {"2": "stale"}:
# - stale: the job has changed since the node read it, or it is held, disabled, quarantined or
#   parked (stopped after too many failures).
# - done: the decision only quarantines its job. That succeeds, through `_QUARANTINE`, but the note
#   makes the other statements leave it out.
# - blocked: a claim would exceed the job's limit. `number` counts the decision's claims from 1.
# - overlaps: a slot within a range has a row already.
_JUDGE = f"""
    UPDATE batches SET refused = (
        -- The decisions that would give their job more active runs than it may have.
        WITH blocked AS (
            SELECT decision FROM (
                SELECT *, row_number() OVER (PARTITION BY decision ORDER BY position) AS number
                FROM {_CLAIMS} c
                -- A claim only adds a run if its slot has no row.
                WHERE is_new
                AND NOT EXISTS (
                    SELECT 1 FROM runs r
                    WHERE r.slot_us = c.slot AND r.job_id = c.job AND r.trigger_id = ''
                )
            ) c
            WHERE c.max_active < number + {permits.runs_with_permit(SQLITE, "c.job")}
        ),
        -- The decisions with a range that contains a row.
        overlapping AS (
            SELECT decision FROM {_UNCLAIMED} m
            WHERE until IS NOT NULL
            AND EXISTS (
                SELECT 1 FROM runs r
                WHERE r.job_id = m.job AND r.slot_us BETWEEN m.slot AND m.until
                AND r.trigger_id = ''
            )
        ),
        -- Without MATERIALIZED, SQLite would check a refused decision twice.
        judged AS MATERIALIZED (
            SELECT position, CASE
                WHEN EXISTS (SELECT 1 FROM holds WHERE scope = 'all') OR NOT EXISTS (
                    SELECT 1 FROM jobs j WHERE j.id = d.job
                    -- The job is as the node read it.
                    AND j.version = d.version AND j.next_slot_us = d.cursor
                    -- Nothing has stopped the job.
                    AND j.enabled = 1 AND j.parked = '' AND j.quarantined = '' AND j.held = 0
                ) THEN 'stale'
                -- A quarantine counts as refused, so that it stores no slots and moves no cursor.
                WHEN quarantine <> '' THEN 'done'
                WHEN position IN (SELECT decision FROM blocked) THEN 'blocked'
                WHEN position IN (SELECT decision FROM overlapping) THEN 'overlaps'
            END AS outcome
            FROM {_DECISIONS} d
        )
        SELECT json_group_object(position, outcome) FROM judged WHERE outcome IS NOT NULL
    )
    WHERE id = :batch
"""
_QUARANTINE = update(
    JOBS,
    items=f"{_DECISIONS} d",
    where="""
        jobs.id = d.job
        AND d.quarantine <> ''
        -- The decision was not stale.
        AND d.position IN (
            SELECT CAST(key AS INTEGER) FROM batches CROSS JOIN json_each(refused)
            WHERE batches.id = :batch AND value = 'done'
        )
    """,
    changes={"quarantined": "d.quarantine", "updated_us": ":now"},
)
_INSERT_UNCLAIMED = f"""
    INSERT INTO runs (
        slot_us, job_id, trigger_id, project_id, version, state, cause, reason,
        due_us, finished_us, until_us, slots, waited_for
    )
    SELECT slot, job, '', project, version, state, cause, reason,
        due, finished, until, slots, waited_for
    FROM {_UNCLAIMED}
    WHERE decision NOT IN {REFUSED_POSITIONS}
    ON CONFLICT DO NOTHING
"""
# Each claim gets its own fencing token: the first unused one plus the claim's position.
_INSERT_CLAIMS = f"""
    INSERT INTO runs (
        slot_us, job_id, trigger_id, project_id, version, state, cause,
        token, node, due_us, claimed_us
    )
    SELECT slot, job, '', project, version, 'claimed', cause,
        {FIRST_TOKEN} + position, :node, due, :now
    FROM {_CLAIMS}
    WHERE decision NOT IN {REFUSED_POSITIONS}
    ON CONFLICT DO NOTHING
"""
# A claim is *lost* if it inserted no row, because its slot had one or its decision was refused. The
# node must not run it.
_RECORD_LOST_CLAIMS = f"""
    UPDATE batches SET lost = (
        SELECT json_group_array(position) FROM {_CLAIMS} c
        LEFT JOIN runs r ON r.slot_us = c.slot AND r.job_id = c.job AND r.trigger_id = ''
        -- Only a row that this claim inserted has its token.
        WHERE r.token IS NOT {FIRST_TOKEN} + c.position
    )
    WHERE id = :batch
"""
_MOVE_CURSORS = update(
    JOBS,
    items=f"{_DECISIONS} d",
    where=f"jobs.id = d.job AND d.position NOT IN {REFUSED_POSITIONS}",
    changes={
        "next_slot_us": "d.new_cursor",
        "ranged_until_us": "max(ranged_until_us, d.ranged_until)",
    },
)
# Adds slots that never ran to `everbell failed list`, such as the missed slot of a one-time job.
_LIST_FAILED_WORK = listing_statement(":listed", renews=False)
_BY_OUTCOME = {"stale": STALE, "blocked": BLOCKED, "overlaps": OVERLAPS, "done": DONE}


async def decide(
    client: Client, node: str, decisions: Sequence[Decision], now_us: int
) -> list[Decided]:
    """Store the decisions, and return the outcome of each, with the runs that it has claimed."""
    claims = _claim_items(decisions)
    unclaimed_slots = _unclaimed_items(decisions, now_us)
    values = {
        "decisions": rows.json_list(_decision_items(decisions)),
        "claims": rows.json_list(claims),
        "marks": rows.json_list(unclaimed_slots),
        "node": node,
        "now": now_us,
        "count": len(claims),
    }

    # Send only the statements that have work to do. `USE_TOKENS` advances the token counter past
    # this batch's claims.
    statements = [_JUDGE]
    if any(decision.quarantine for decision in decisions):
        statements.append(_QUARANTINE)
    if unclaimed_slots:
        statements.append(_INSERT_UNCLAIMED)
    if claims:
        statements += [_INSERT_CLAIMS, USE_TOKENS, _RECORD_LOST_CLAIMS]
    statements.append(_MOVE_CURSORS)

    # This comes last, because it reads the rows that were inserted above.
    listed = failed_work_of(decisions)
    if listed:
        statements.append(_LIST_FAILED_WORK)
        values["listed"] = failures_json(listed)

    answer = await batches.store_judged(client, statements, values)
    return _outcomes(decisions, answer, node, now_us)


def _decision_items(decisions: Sequence[Decision]) -> list[_Decision]:
    return [
        _Decision(
            position=position,
            job=decision.job_id,
            version=decision.version,
            cursor=decision.cursor_us,
            new_cursor=decision.next_slot_us,
            quarantine=decision.quarantine,
            ranged_until=max((slot.until_us or 0 for slot in decision.unclaimed_slots), default=0),
        )
        for position, decision in enumerate(decisions)
    ]


def _claim_items(decisions: Sequence[Decision]) -> list[_Claim]:
    items: list[_Claim] = []
    for decision_position, decision in enumerate(decisions):
        taken_slots = {slot.slot_us for slot in decision.unclaimed_slots}
        for claim in decision.claims:
            item = _Claim(
                position=len(items),
                decision=decision_position,
                job=decision.job_id,
                slot=claim.slot_us,
                cause=claim.trigger,
                due=claim.due_us,
                max_active=claim.max_active,
                is_new=claim.slot_us not in taken_slots,
                project=decision.project_id,
                version=decision.version,
            )
            items.append(item)
            taken_slots.add(claim.slot_us)
    return items


def _unclaimed_items(decisions: Sequence[Decision], now_us: int) -> list[_Unclaimed]:
    return [
        _Unclaimed(
            decision=decision_position,
            job=decision.job_id,
            slot=slot.slot_us,
            state=slot.state,
            cause=slot.trigger,
            reason=slot.reason,
            finished=None if slot.state == "queued" else now_us,
            until=slot.until_us,
            slots=slot.count,
            project=decision.project_id,
            version=decision.version,
            due=slot.due_us or slot.slot_us,
            waited_for=slot.waited_for,
        )
        for decision_position, decision in enumerate(decisions)
        for slot in decision.unclaimed_slots
    ]


def _outcomes(
    decisions: Sequence[Decision], answer: batches.Answer, node: str, now_us: int
) -> list[Decided]:
    """Return the outcome of each decision, with the runs that it has claimed."""
    outcomes: list[Decided] = []
    claim_position = 0
    for position, decision in enumerate(decisions):
        runs = []
        for claim in decision.claims:
            if claim_position not in answer.lost:
                token = answer.first_token + claim_position
                runs.append(claimed(decision, claim, node, now_us, token))
            claim_position += 1
        if position in answer.refused:
            outcomes.append(_BY_OUTCOME[answer.refused[position]])
        else:
            outcomes.append(Decided(outcome="done", runs=tuple(runs)))
    return outcomes
