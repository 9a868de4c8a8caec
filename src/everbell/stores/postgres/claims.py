"""Stores the decisions of a node about slots, with one call of a function in ``schema.sql``.

A *decision* says which slots of a job the node claims, which it *marks* as skipped, missed or
queued, and where the job's *cursor* moves: its first slot that hasn't been decided. One mark can
stand for a *range* of slots. ``Decided`` explains why a decision may be refused.

Most batches have one claim for each job, and nothing else. ``decide_slots_fast`` stores those. If
it meets anything unusual, it stores nothing, and ``decide_slots`` gets the whole batch.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from everbell.domain.job import Job
from everbell.domain.ledger.decision import (
    Claim,
    Decision,
    SlotDecision,
    claimed,
)
from everbell.domain.run import Run, RunKey
from everbell.ports.store import Decided
from everbell.stores.failed_work import failures_json, listed_marks
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import NeedsFullPath, Session
from everbell.stores.postgres.transaction import PostgresSql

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
_JOBS_WITH_OVERLAPS = """
    SELECT DISTINCT a.job
    FROM unnest($1::bigint[], $2::bigint[], $3::bigint[]) AS a (job, low, high)
    CROSS JOIN LATERAL (
        SELECT 1 FROM ledger r
        WHERE r.job_id = a.job
        AND r.trigger_id = ''  -- only the runs of the schedule decide a slot
        AND r.slot_us BETWEEN a.low AND a.high
        LIMIT 1
    ) x
"""
STALE = Decided(outcome="stale")
BLOCKED = Decided(outcome="blocked")
OVERLAPS = Decided(outcome="overlaps")


def slots(decisions: Sequence[Decision]) -> Iterator[int]:
    """Return the slots that get a row."""
    for decision in decisions:
        for claim in decision.claims:
            yield claim.slot_us
        for mark in decision.marks:
            yield mark.slot_us


async def decide(
    session: Session, node: str, decisions: Sequence[Decision], now_us: int
) -> list[Decided]:
    """See RunStore.decide."""
    needs_full_path = any(
        len(decision.claims) != 1 or decision.marks or decision.quarantine for decision in decisions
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
    marks = [(decision.job_id, mark) for decision in planned for mark in decision.marks]
    call = arrays.call(
        "decide_slots",
        p_node=node,
        p_now=now_us,
        p_job_ids=[decision.job_id for decision in decisions],
        p_versions=[decision.version for decision in decisions],
        p_cursors=[decision.cursor_us for decision in decisions],
        p_next_cursors=[decision.next_slot_us for decision in decisions],
        p_quarantines=[decision.quarantine for decision in decisions],
        p_range_ends=[reach(decision.marks) for decision in decisions],
        p_claim_job_ids=[job_id for job_id, _ in claims],
        p_claim_slots=[claim.slot_us for _, claim in claims],
        p_claim_dues=[claim.due_us for _, claim in claims],
        p_claim_causes=[claim.trigger for _, claim in claims],
        p_claim_max_active=[claim.max_active for _, claim in claims],
        p_mark_job_ids=[job_id for job_id, _ in marks],
        p_mark_slots=[mark.slot_us for _, mark in marks],
        p_mark_range_ends=[mark.until_us for _, mark in marks],
        p_mark_counts=[mark.count for _, mark in marks],
        p_mark_states=[mark.state for _, mark in marks],
        p_mark_causes=[mark.trigger for _, mark in marks],
        p_mark_reasons=[mark.reason for _, mark in marks],
        p_mark_dues=[mark.due_us for _, mark in marks],
        p_mark_waited_for=[mark.waited_for for _, mark in marks],
        p_failed_work=failures_json(listed_marks(decisions)),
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
    """Return the claims for slots that no mark or earlier claim has decided."""
    if decision.quarantine:
        return []
    decided_slots = {mark.slot_us for mark in decision.marks}
    distinct_claims: list[Claim] = []
    for claim in decision.claims:
        if claim.slot_us not in decided_slots:
            decided_slots.add(claim.slot_us)
            distinct_claims.append(claim)
    return distinct_claims


def marked(job: Job, mark: SlotDecision, now_us: int) -> Run:
    """Return the row of a mark."""
    return Run(
        key=RunKey(mark.slot_us, job.id),
        project_id=job.project_id,
        version=job.version,
        state=mark.state,
        trigger=mark.trigger,
        reason=mark.reason,
        due_us=mark.due_us or mark.slot_us,
        finished_us=None if mark.state == "queued" else now_us,
        until_us=mark.until_us,
        count=mark.count,
    )


def reach(marks: Sequence[SlotDecision]) -> int:
    """Return the end of the last range among the marks; 0 if there is none."""
    return max((mark.until_us or 0 for mark in marks), default=0)


async def jobs_with_overlaps(
    sql: PostgresSql, marks_of_jobs: Sequence[tuple[int, Sequence[SlotDecision]]]
) -> set[int]:
    """Return the jobs that have rows within one of the given ranges."""
    ranges = [
        (job_id, mark.slot_us, mark.until_us)
        for job_id, marks in marks_of_jobs
        for mark in marks
        if mark.until_us is not None
    ]
    if not ranges:
        return set()
    job_rows = await sql.rows(_JOBS_WITH_OVERLAPS, *arrays.columns(ranges, 3))
    return {row["job"] for row in job_rows}
