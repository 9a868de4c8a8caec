"""Chooses the runs that a job's ``HealthRecord`` keeps. Pure.

Only a success or a person ends a failure; deleting old history must not. So ``to_remember`` copies
the runs that show a problem into the record.
"""

from msgspec.structs import replace

from everbell.domain.health.facts import Facts, HealthRecord
from everbell.domain.health.failure import find_failure
from everbell.domain.health.finished_work import (
    SkippedSlot,
    abandoned_slot,
    dropped_runs,
    expects_slots,
    failed_runs,
    is_counted,
    last_success,
    replaced_keys,
)
from everbell.domain.health.health import problems
from everbell.domain.health.stalls import is_container_gone
from everbell.domain.reasons import ReasonCode
from everbell.domain.record import Record
from everbell.domain.run import Run
from everbell.domain.times import US

REMEMBERED_FAILURES = 10
"""The most failed runs that a record keeps of those that ``job.failures`` doesn't count."""
REMEMBERED_ERROR_CHARS = 500
"""A record keeps this much of each run's error."""
WRITE_DELAY_US = 10 * US
"""What was noted less than this long ago may be about a change that isn't stored yet."""


class _Evidence(Record, frozen=True):
    """The finished runs that show a job's health."""

    success: Run | None
    """The last success."""
    failed: list[Run]
    """The runs that have failed in a row, the latest first."""
    dropped: list[Run]
    """The dropped runs since work was last done, the oldest first."""
    abandoned: SkippedSlot | None
    """A slot that was skipped for a manual run, which a person then cancelled."""


def to_remember(facts: Facts, now_us: int, *, is_reported: bool) -> HealthRecord | None:
    """Return a job's next record; None = it needs none.

    ``is_reported``: an alert has reported a problem of the job, and no recovery yet.
    """
    evidence = _evidence(facts, now_us)
    # Searches check every job that has a record, so delete it when it is of no further use.
    if not is_reported and not _needs_record(facts, evidence, now_us):
        return None

    record = facts.record
    snapshots = {
        run.key: replace(run, error=run.error[:REMEMBERED_ERROR_CHARS])
        for run in _runs_to_keep(evidence)
    }
    return replace(
        record,
        runs=tuple(snapshots.values()),
        gone_us=record.gone_us if _may_be_container_gone(facts, now_us) else 0,
        has_unreported=record.has_unreported and bool(evidence.dropped),
    )


def _evidence(facts: Facts, now_us: int) -> _Evidence:
    job = facts.job
    results = () if job.definition.on_each else facts.results  # its copies have their own records
    replaced = replaced_keys(facts)
    dropped = dropped_runs(facts, replaced, now_us) if expects_slots(job) else []
    dropped = [
        replace(run, reason=ReasonCode.REPLACED) if run.key in replaced else run for run in dropped
    ]
    return _Evidence(
        success=last_success(results),
        failed=failed_runs(job, results, facts.record.resolved_us),
        dropped=dropped,
        abandoned=abandoned_slot(facts, replaced, now_us) if dropped else None,
    )


def _runs_to_keep(evidence: _Evidence) -> list[Run]:
    """Return the few runs from which a later check can find the same problems."""
    # Keep the first and the last run of each series: they show since when it lasts, and its latest
    # cause. Keep the failures that `job.failures` doesn't count, so that we can still count them.
    # It takes two dropped runs to show that runs keep replacing each other.
    failed = evidence.failed
    dropped = evidence.dropped
    uncounted = [run for run in failed if not is_counted(run)][:REMEMBERED_FAILURES]
    runs = [*failed[:1], *failed[-1:], *uncounted, *dropped[:2], *dropped[-1:]]
    if evidence.success is not None:
        runs.append(evidence.success)
    if evidence.abandoned is not None:
        runs += [evidence.abandoned.slot, evidence.abandoned.behind]
    return runs


def _needs_record(facts: Facts, evidence: _Evidence, now_us: int) -> bool:
    """Return whether a job has a problem, may soon have one, or would seem to without a record."""
    record = facts.record
    if evidence.failed:
        return True  # even while the job is disabled: they count again when it is enabled
    if evidence.dropped and record.runs:
        return True  # this work may become overdue
    if record.noted or record.overlong_waits:
        return True  # these runs have yet to end, and may fail
    if _may_be_container_gone(facts, now_us):
        return True
    return _seems_unhealthy_without_record(facts, now_us) or bool(problems(facts, now_us))


def _may_be_container_gone(facts: Facts, now_us: int) -> bool:
    """Like ``is_container_gone``, but also if the job isn't stored as disabled yet."""
    return is_container_gone(facts) or facts.record.gone_us > now_us - WRITE_DELAY_US


def _seems_unhealthy_without_record(facts: Facts, now_us: int) -> bool:
    """Return whether the latest rows alone show a problem.

    Suppose that a job's last run was lost, and a person ran ``job resolve``. The row still says
    "lost", and only the record has ``resolved_us``, so deleting it would bring the problem back.
    The same goes for the successful retry of an old slot, which isn't among the latest rows.
    """
    results = [run for run in facts.results if run.key not in facts.remembered]
    without_record = replace(facts, record=HealthRecord(), results=results)
    return bool(find_failure(without_record) or problems(without_record, now_us))
