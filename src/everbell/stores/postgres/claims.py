"""Due jobs, and claims of their slots."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

from everbell.domain.cluster.placement import SHARDS
from everbell.domain.ledger.decision import (
    Claim,
    Decision,
    DueJob,
    SlotDecision,
    claimed,
    with_releases,
)
from everbell.domain.run import Run, RunKey
from everbell.ports.cluster import NO_END_US
from everbell.ports.store import BoundRun, Decided, Share
from everbell.stores import bound, rows, waiting
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import NeedsFullPath, Session, Sql
from everbell.stores.work import failures_json, listed_marks

ACTIVE = f"state IN {rows.ACTIVE_STATES}"
OPEN = f"enabled AND parked = '' AND quarantined = '' AND {rows.NO_HOLD}"
_COUNT = "(SELECT count(*) FROM runs r WHERE r.job_id = j.id AND r.{})"
_WAITING = "state = 'queued' AND r.slot_us <= $1"
_DUE = (
    "SELECT id, version, project_id, next_slot_us,"
    f" {_COUNT.format(ACTIVE)} + {waiting.OF_JOB.format('j.id')} AS active,"
    f" {_COUNT.format(_WAITING)} AS queued,"
    " (SELECT max(until_us) FROM releases) AS released FROM {} j"
    f" WHERE {OPEN} AND next_slot_us IS NOT NULL AND next_slot_us <= $1{{}}"
    " ORDER BY next_slot_us, id LIMIT $2"
)
_RELEASED = (
    "SELECT jobs.id, from_us, until_us, choice, set_back_us FROM jobs"
    f" JOIN releases ON until_us > next_slot_us AND {rows.IN_SCOPE}"
    " WHERE jobs.id = ANY ($1::bigint[]) ORDER BY until_us, releases.id"
)
# A mask with one bit per shard costs each row the same, whatever the number of shards.
# Jobs that are bound to machines are decided by the nodes with that label.
_OWN = f"(run_on <> '' OR get_bit({{}}, (id % {SHARDS})::int) = 1)"
MATCHES_LABELS = "(run_on = '' OR {0}::text[] IS NULL OR run_on = ANY ({0}::text[]))"
_SHARED = f" AND (next_slot_us <= $4 OR {_OWN.format('$5::bytea')})"
_OTHERS = " AND project_id <> ALL ({}::bigint[])"
# The LIMIT makes PostgreSQL look up each id, instead of scanning all due jobs.
_AMONG = "unnest({}::bigint[]) a (job), LATERAL (SELECT * FROM jobs WHERE id = a.job LIMIT 1)"
TAKEABLE = (
    f"{rows.MAY_TAKE} AND quarantined = '' AND ({rows.IGNORES_STOP} OR (enabled AND parked = ''))"
)
_PLANNED = f"SELECT next_slot_us FROM jobs WHERE {OPEN} AND next_slot_us IS NOT NULL"
_FIRST = f"{_PLANNED} AND {MATCHES_LABELS} ORDER BY next_slot_us LIMIT 1"
# The inner LIMIT makes PostgreSQL look up each run's job, instead of comparing it with all jobs.
_QUEUED = (
    "SELECT due_us FROM runs r, LATERAL (SELECT * FROM jobs WHERE id = r.job_id LIMIT 1) jobs"
    f" WHERE state = 'queued' AND due_us <= {{1}} AND {TAKEABLE} AND {MATCHES_LABELS}"
    " ORDER BY due_us LIMIT 1"
)
# The first job of any node counts ``behind_us`` later. Only jobs in this node's shards can come
# before it, so later jobs aren't searched.
_FIRST_SHARED = (
    f"SELECT coalesce(({_PLANNED} AND {MATCHES_LABELS} AND next_slot_us < f.next_slot_us + $2"
    f" AND {_OWN.format('$3::bytea')} ORDER BY next_slot_us LIMIT 1), f.next_slot_us + $2)"
    f" FROM ({_FIRST}) f"
)
_NEXT = f"SELECT least(({_FIRST}), ({_QUEUED}))".format("$1", "$2")
_NEXT_SHARED = f"SELECT least(({_FIRST_SHARED}), ({_QUEUED}))".format("$1", "$4")
_BOUND = bound.query(TAKEABLE, "run_on = ANY ($1::text[])", "$2")
_CLAIMS = arrays.from_literals("int8 int8 int8 int8 int8 int8 text int8", first=3)
_DECIDE_FAST = f"SELECT * FROM decide_fast_5($1, $2, {_CLAIMS})"
# The last column is computed after the decisions, and sees their rows.
_DECIDE_FULL = f"SELECT *, add_failures_4($23, false) FROM decide_6({arrays.numbered(22)})"
INSIDE = (
    "SELECT DISTINCT a.job FROM unnest($1::bigint[], $2::bigint[], $3::bigint[])"
    " AS a (job, low, high) CROSS JOIN LATERAL (SELECT 1 FROM ledger r WHERE r.job_id = a.job"
    " AND r.trigger_id = '' AND r.slot_us BETWEEN a.low AND a.high LIMIT 1) x"
)
STALE = Decided(outcome="stale")
BLOCKED = Decided(outcome="blocked")
OVERLAPS = Decided(outcome="overlaps")


async def due(
    sql: Sql,
    until_us: int,
    limit: int,
    share: Share | None = None,
    *,
    without: Collection[int] = (),
    among: Collection[int] | None = None,
    after_us: int | None = None,
    labels: Collection[str] | None = None,
) -> list[DueJob]:
    """See RunStore.due."""
    which = f" AND {MATCHES_LABELS}".format("$3")
    values: list[Any] = [until_us, limit, _listed(labels)]
    if share is not None:
        which += _SHARED
        values += [until_us - share.behind_us, _mask(share)]
    if without:
        values.append(list(without))
        which += _OTHERS.format(f"${len(values)}")
    source = "jobs"
    if among is not None:
        values.append(list(among))
        source = _AMONG.format(f"${len(values)}")
    if after_us is not None:
        values.append(after_us)
        which += f" AND next_slot_us > ${len(values)}"
    due_rows = await sql.rows(_DUE.format(source, which), *values)
    jobs = [_due_job(row) for row in due_rows]
    if not jobs or (due_rows[0][6] or 0) <= jobs[0].next_slot_us:
        return jobs
    return with_releases(jobs, await sql.rows(_RELEASED, [job.id for job in jobs]))


def _listed(labels: Collection[str] | None) -> list[str] | None:
    return None if labels is None else list(labels)


async def forget_releases(sql: Sql, before_us: int) -> None:
    """Delete releases from before an instant, unless a job still has slots for them to decide."""
    first = _FIRST.format("$2")
    await sql.change(
        f"DELETE FROM releases WHERE until_us < $1 AND until_us <= coalesce(({first}), until_us)",
        before_us,
        None,
    )


def _due_job(row: Any) -> DueJob:
    """Build a due job from its columns, in the order of the statement."""
    return DueJob(
        id=row[0],
        version=row[1],
        project_id=row[2],
        next_slot_us=row[3],
        active=row[4],
        queued=row[5],
    )


def _mask(share: Share) -> bytes:
    """Return one bit per shard: 1 = it belongs to the share."""
    mask = bytearray(SHARDS // 8)
    for shard in share.shards:
        mask[shard // 8] |= 1 << shard % 8
    return bytes(mask)


async def next_due_us(
    sql: Sql,
    share: Share | None = None,
    *,
    queued: bool = True,
    labels: Collection[str] | None = None,
    queued_until_us: int = NO_END_US,
) -> int | None:
    """See RunStore.next_due_us."""
    values: list[Any] = [_listed(labels)]
    if share is None:
        query = _NEXT if queued else _FIRST.format("$1")
    else:
        query = _NEXT_SHARED if queued else _FIRST_SHARED.format("$1")
        values += [share.behind_us, _mask(share)]
    if queued:
        values.append(queued_until_us)
    next_us: int | None = await sql.value(query, *values)
    return next_us


async def bound_queue(sql: Sql, labels: Collection[str], now_us: int) -> list[BoundRun]:
    """See RunStore.bound_queue."""
    return [bound.bound_run(row) for row in await sql.rows(_BOUND, list(labels), now_us)]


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
    if not any(
        len(decision.claims) != 1 or decision.marks or decision.quarantine for decision in decisions
    ):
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
    won = dict(zip(jobs or (), tokens or (), strict=True))
    return [
        STALE
        if (token := won.get(decision.job_id)) is None
        else Decided(
            outcome="done", runs=(claimed(decision, decision.claims[0], node, now_us, token),)
        )
        for decision in decisions
    ]


async def _decide_full(
    session: Session, node: str, decisions: Sequence[Decision], now_us: int
) -> list[Decided]:
    """Store decisions of any kind."""
    jobs = [
        (
            decision.job_id,
            decision.version,
            decision.cursor_us,
            decision.next_slot_us,
            decision.quarantine,
            reach(decision.marks),
        )
        for decision in decisions
    ]
    claims = [
        (decision.job_id, claim.slot_us, claim.due_us, claim.trigger, claim.max_active)
        for decision in decisions
        for claim in _distinct(decision)
    ]
    marks = [
        (
            decision.job_id,
            mark.slot_us,
            mark.until_us,
            mark.count,
            mark.state,
            mark.trigger,
            mark.reason,
            mark.due_us,
            mark.waited_for,
        )
        for decision in decisions
        for mark in (() if decision.quarantine else decision.marks)
    ]
    stale, blocked, overlapping, won_jobs, won_slots, tokens, _ = await session.fetch_one(
        _DECIDE_FULL,
        node,
        now_us,
        *arrays.columns(jobs, 6),
        *arrays.columns(claims, 5),
        *arrays.columns(marks, 9),
        failures_json(listed_marks(decisions)),
    )
    refused = dict.fromkeys(stale, STALE) | dict.fromkeys(blocked, BLOCKED)
    refused |= dict.fromkeys(overlapping, OVERLAPS)
    won = dict(zip(zip(won_jobs, won_slots, strict=True), tokens, strict=True))
    return [
        refused.get(decision.job_id)
        or Decided(
            outcome="done",
            runs=tuple(
                claimed(decision, claim, node, now_us, won[decision.job_id, claim.slot_us])
                for claim in _distinct(decision)
                if (decision.job_id, claim.slot_us) in won
            ),
        )
        for decision in decisions
    ]


def _distinct(it: Decision) -> list[Claim]:
    """Return the claims for slots that no mark or earlier claim has decided."""
    if it.quarantine:
        return []
    taken = {mark.slot_us for mark in it.marks}
    distinct_claims: list[Claim] = []
    for claim in it.claims:
        if claim.slot_us not in taken:
            taken.add(claim.slot_us)
            distinct_claims.append(claim)
    return distinct_claims


def marked(owner: tuple[int, int, int], mark: SlotDecision, now_us: int) -> Run:
    """Return the row of a slot, or a range, of (job, project, version) decided without a run."""
    job_id, project_id, version = owner
    return Run(
        key=RunKey(mark.slot_us, job_id),
        project_id=project_id,
        version=version,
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
    sql: Sql, wanted: Sequence[tuple[int, Sequence[SlotDecision]]]
) -> set[int]:
    """Return the jobs that have rows within one of the given ranges."""
    ranges = [
        (job_id, mark.slot_us, mark.until_us)
        for job_id, marks in wanted
        for mark in marks
        if mark.until_us is not None
    ]
    if not ranges:
        return set()
    return {row[0] for row in await sql.rows(INSIDE, *arrays.columns(ranges, 3))}
