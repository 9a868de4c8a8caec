"""Failed work is counted until it is done or dismissed, and is sent again only while it isn't."""

from collections import defaultdict
from collections.abc import Iterator

from support.life.checker.record import FAILED, Job, Record, Row, Violation

SLACK = 2
"""The end of a run is seen within this time."""


def check(record: Record) -> Iterator[Violation]:
    works = defaultdict(list)
    for job in record.jobs.values():
        for row in job.rows.values():
            works[job, _work_id(job, row)].append(row)
        for call in job.calls:
            if call.run in job.rows and (call.work or call.run) != _work_id(
                job, job.rows[call.run]
            ):
                yield job.broken(call.at, "wrong id of the work", f"{call.run} sent {call.work}")
    for (job, _), rows in works.items():
        for row in (row for row in rows if row.is_resent):
            earlier = [other for other in rows if other.seen < row.seen]
            if any(other.closed > row.seen or _is_done(other) for other in earlier):
                yield job.broken(row.seen, "work sent twice", row.id)
    failed = {
        key: rows for key, rows in works.items() if any(row.last.state in FAILED for row in rows)
    }
    for look in record.looks:
        bounds = [
            _bounds(job, rows, look.at)
            for (job, _), rows in failed.items()
            if look.at < job.deleted
        ]
        least = sum(must for must, _ in bounds)
        most = sum(may for _, may in bounds)
        if not least <= look.undone <= most:
            yield Violation(
                look.at, "failed work miscounted", f"{look.undone}, not {least} to {most}"
            )


def _work_id(job: Job, row: Row) -> str:
    if row.retried in job.rows:
        retried = job.rows[row.retried]
        # The repeat of a success is new work.
        is_repeat = _is_done(retried) and not row.is_resent
        return row.id if is_repeat else _work_id(job, retried)
    _, slot, *origin = row.id.split("-")
    if origin and origin[0].startswith("i"):
        return f"{job.id}-{origin[0][1:]}"
    return f"{job.id}-{slot}" if row.trigger == "backfill" else row.id


def _is_done(row: Row) -> bool:
    return row.last.state == "succeeded"


def _bounds(job: Job, rows: list[Row], now: float) -> tuple[bool, bool]:
    """Return whether some work must be counted at a time, and whether it may be."""
    bodies = [version.body for version in job.versions]
    is_own = rows[0].has_input or "-at-" in rows[0].id
    was_one_time = any(
        body.get("repeat") is False or "@at" in str(body["schedule"]) for body in bodies
    )
    runs_here = all(body["action"]["kind"] not in {"external", "notify"} for body in bodies)
    dismissed = max([0, *(at for at in job.dismissals if at <= now)])
    ends = [row.closed for row in rows if row.last.state in FAILED]
    done = min((row.closed for row in rows if _is_done(row)), default=now + 2 * SLACK)
    must = done > now + SLACK and any(dismissed + SLACK < end <= now for end in ends)
    may = done > now and any(dismissed - SLACK < end <= now + SLACK for end in ends)
    return is_own and runs_here and must, (is_own or was_one_time) and may
