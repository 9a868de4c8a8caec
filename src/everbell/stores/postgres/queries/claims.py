"""Stores the decisions of a node about slots, with one call of a function in ``functions.sql``.

A ``Decision`` is about one due job, such as "01:00 was missed, claim 02:00, and move the cursor to
03:00". The *cursor* is the job's first undecided slot. Skipped, missed and queued slots are
*unclaimed*, and the SQL calls them "marks". Consecutive skipped or missed slots can share one row,
a *range*. Each claimed run gets a fencing *token*, without which its result is rejected.

If the planner can't plan a job, its decision has a reason in ``quarantine`` instead. The job is
then set aside: it keeps its cursor, and none of its slots is stored.

Most batches have one claim for each job, and nothing else. ``decide_slots_fast`` stores those. If
it meets anything unusual, it stores nothing, and ``decide_slots`` gets the whole batch.
"""

from collections.abc import Iterator, Sequence

from everbell.domain.job import Job
from everbell.domain.ledger.decision import (
    Claim,
    Decision,
    UnclaimedSlot,
    claimed,
)
from everbell.domain.run import Run, RunKey
from everbell.ports.store import Decided
from everbell.stores.postgres.queries import arrays
from everbell.stores.postgres.session import NeedsFullPath, Session
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.work.undone_requests import failed_work_of, failures_json

_CLAIMS = arrays.from_literals(
    first=3,
    p_job_ids="int8",
    p_versions="int8",
    p_cursors="int8",
    p_next_cursors="int8",
    p_slots="int8",
    p_dues="int8",
    p_causes="text",
    p_max_active="int8",
)
_DECIDE_FAST = f"SELECT * FROM decide_slots_fast(p_node => $1, p_now => $2, {_CLAIMS})"
STALE = Decided(outcome="stale")
"""Refused: the job has changed since the node read it, is held, or is locked by another session."""
BLOCKED = Decided(outcome="blocked")
"""Refused: a claim would give the job more active runs than it may have."""
OVERLAPS = Decided(outcome="overlaps")
"""Refused: a range covers a slot that has a row already, which would then count twice."""


def slots(decisions: Sequence[Decision]) -> Iterator[int]:
    """Return the slots that get a row."""
    for decision in decisions:
        for claim in decision.claims:
            yield claim.slot_us
        for slot in decision.unclaimed_slots:
            yield slot.slot_us


async def decide(
    session: Session, node: str, decisions: Sequence[Decision], now_us: int
) -> list[Decided]:
    """Store each decision completely or not at all, and return the answers in the same order."""
    needs_full_path = any(
        len(decision.claims) != 1 or decision.unclaimed_slots or decision.quarantine
        for decision in decisions
    )
    if not needs_full_path:
        try:
            return await _decide_fast(session, node, decisions, now_us)
        except NeedsFullPath:
            pass
    return await _decide_full(session, node, decisions, now_us)


async def _decide_fast(
    session: Session, node: str, decisions: Sequence[Decision], now_us: int
) -> list[Decided]:
    """Store decisions with one claim each. Raises NeedsFullPath if some are of another kind."""
    values = (
        (
            decision.job_id,
            decision.version,
            decision.cursor_us,
            decision.next_slot_us,
            decision.claims[0].slot_us,
            decision.claims[0].due_us,
            decision.claims[0].trigger,
            decision.claims[0].max_active,
        )
        for decision in decisions
    )
    jobs, tokens = await session.fetch_one(_DECIDE_FAST, node, now_us, *arrays.literals(values, 8))
    # Both arrays are NULL if nothing was claimed.
    token_by_job = dict(zip(jobs or (), tokens or (), strict=True))
    answers = []
    for decision in decisions:
        token = token_by_job.get(decision.job_id)
        if token is None:
            answers.append(STALE)
        else:
            run = claimed(decision, decision.claims[0], node, now_us, token)
            answers.append(Decided(outcome="done", runs=(run,)))
    return answers


async def _decide_full(
    session: Session, node: str, decisions: Sequence[Decision], now_us: int
) -> list[Decided]:
    """Store decisions of any kind."""
    claims = [(decision.job_id, claim) for decision in decisions for claim in _distinct(decision)]
    planned = [decision for decision in decisions if not decision.quarantine]
    unclaimed_slots = [
        (decision.job_id, slot) for decision in planned for slot in decision.unclaimed_slots
    ]
    call = arrays.call(
        "decide_slots",
        p_node=node,
        p_now=now_us,
        p_job_ids=[decision.job_id for decision in decisions],
        p_versions=[decision.version for decision in decisions],
        p_cursors=[decision.cursor_us for decision in decisions],
        p_next_cursors=[decision.next_slot_us for decision in decisions],
        p_quarantines=[decision.quarantine for decision in decisions],
        p_range_ends=[reach(decision.unclaimed_slots) for decision in decisions],
        p_claim_job_ids=[job_id for job_id, _ in claims],
        p_claim_slots=[claim.slot_us for _, claim in claims],
        p_claim_dues=[claim.due_us for _, claim in claims],
        p_claim_causes=[claim.trigger for _, claim in claims],
        p_claim_max_active=[claim.max_active for _, claim in claims],
        p_mark_job_ids=[job_id for job_id, _ in unclaimed_slots],
        p_mark_slots=[slot.slot_us for _, slot in unclaimed_slots],
        p_mark_range_ends=[slot.until_us for _, slot in unclaimed_slots],
        p_mark_counts=[slot.count for _, slot in unclaimed_slots],
        p_mark_states=[slot.state for _, slot in unclaimed_slots],
        p_mark_causes=[slot.trigger for _, slot in unclaimed_slots],
        p_mark_reasons=[slot.reason for _, slot in unclaimed_slots],
        p_mark_dues=[slot.due_us for _, slot in unclaimed_slots],
        p_mark_waited_for=[slot.waited_for for _, slot in unclaimed_slots],
        p_failed_work=failures_json(failed_work_of(decisions)),
    )

    result = await session.fetch_one(*call)
    refused = dict.fromkeys(result["stale_jobs"], STALE)
    refused |= dict.fromkeys(result["blocked_jobs"], BLOCKED)
    refused |= dict.fromkeys(result["overlapping_jobs"], OVERLAPS)
    won_keys = zip(result["won_jobs"], result["won_slots"], strict=True)
    token_by_key = dict(zip(won_keys, result["won_tokens"], strict=True))
    answers = []
    for decision in decisions:
        runs = tuple(
            claimed(decision, claim, node, now_us, token_by_key[decision.job_id, claim.slot_us])
            for claim in _distinct(decision)
            if (decision.job_id, claim.slot_us) in token_by_key
        )
        answers.append(refused.get(decision.job_id) or Decided(outcome="done", runs=runs))
    return answers


def _distinct(decision: Decision) -> list[Claim]:
    """Return the claims to store: one per slot, and none for a slot that is also unclaimed."""
    if decision.quarantine:
        return []
    decided_slots = {slot.slot_us for slot in decision.unclaimed_slots}
    distinct_claims: list[Claim] = []
    for claim in decision.claims:
        if claim.slot_us not in decided_slots:
            decided_slots.add(claim.slot_us)
            distinct_claims.append(claim)
    return distinct_claims


def unclaimed_row(job: Job, slot: UnclaimedSlot, now_us: int) -> Run:
    """Return the row of an unclaimed slot."""
    return Run(
        key=RunKey(slot.slot_us, job.id),
        project_id=job.project_id,
        version=job.version,
        state=slot.state,
        trigger=slot.trigger,
        reason=slot.reason,
        due_us=slot.due_us or slot.slot_us,
        finished_us=None if slot.state == "queued" else now_us,
        until_us=slot.until_us,
        count=slot.count,
    )


def reach(unclaimed_slots: Sequence[UnclaimedSlot]) -> int:
    """Return the last slot that any of these ranges covers; 0 if there is no range.

    The job stores it as ``ranged_until_us``. Slots inside a range have no key of their own that
    would refuse a second claim, so an edit must not move the cursor back before that time.
    """
    return max((slot.until_us or 0 for slot in unclaimed_slots), default=0)


async def jobs_with_overlaps(
    sql: PostgresSql, slots_of_jobs: Sequence[tuple[int, Sequence[UnclaimedSlot]]]
) -> set[int]:
    """Return the ids of the jobs for which a new range would cover a slot that has a row."""
    ranges = [
        (job_id, slot.slot_us, slot.until_us)
        for job_id, unclaimed_slots in slots_of_jobs
        for slot in unclaimed_slots
        if slot.until_us is not None
    ]
    if not ranges:
        return set()
    query = t"""
        SELECT DISTINCT a.job
        FROM {arrays.unnest("bigint bigint bigint", ranges)} AS a (job, low, high)
        CROSS JOIN LATERAL (
            SELECT 1 FROM ledger r
            WHERE r.job_id = a.job
            AND r.trigger_id = ''  -- only the runs of the schedule decide a slot
            AND r.slot_us BETWEEN a.low AND a.high
            LIMIT 1
        ) x
    """
    return {row["job"] for row in await sql.rows(query)}
