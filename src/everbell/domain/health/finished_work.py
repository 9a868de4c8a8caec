"""Says what a job's finished runs show: its failures, its dropped work, its usual duration. Pure.

``domain.health.health`` explains *result*, *intended* and *dropped*.
"""

from collections.abc import Collection, Iterable
from shlex import quote

from msgspec.structs import replace

from everbell.domain.health.facts import Facts
from everbell.domain.health.long_run import is_long
from everbell.domain.job import Job
from everbell.domain.messages import Do, Text
from everbell.domain.pipelines.needs import has_given_up
from everbell.domain.reasons import ReasonCode
from everbell.domain.record import Record
from everbell.domain.run import PLANNED, Run, RunKey
from everbell.domain.runs.keys import is_of_slot, slot_in_key
from everbell.domain.runs.states import ATTEMPT_FAILED, NOT_RUN
from everbell.domain.times import US
from everbell.domain.work.advice import Origin, advise
from everbell.domain.work.results import gave_way

INTENDED = (
    ReasonCode.DISABLED,
    ReasonCode.HELD,
    ReasonCode.NEEDS,
    ReasonCode.NOTHING_TO_DO,
    ReasonCode.QUARANTINED,
    ReasonCode.RESCHEDULED,
)
"""Reasons of slots that a person's change, the job's check or a needed job skipped."""
USUAL_RUNS = 10
"""How many successful runs tell a job's usual duration."""


class SkippedSlot(Record, frozen=True):
    """A slot that was skipped because the run ``behind`` was active, which has ended since."""

    slot: Run
    behind: Run


def acted_us(facts: Facts) -> int:
    """Return when a person last resolved or changed a job, or skipped or cancelled its work."""
    job = facts.job
    replaced = replaced_keys(facts)
    ends_us = (run_end_us(run) for run in facts.passed if _is_intended(run, replaced))
    changed_us = 0 if job.parked else job.updated_us
    return max(facts.record.resolved_us, changed_us, *ends_us)


def is_counted(run: Run) -> bool:
    """Return whether a run is among the failures that park its job: those of the job itself."""
    return run.state in ATTEMPT_FAILED and not has_given_up(run)


def failed_runs(job: Job, results: Iterable[Run], resolved_us: int = 0) -> list[Run]:
    """Return the runs that failed since the last success or ``job resolve``, the latest first."""
    failed = []
    counted = 0
    for run in sorted(results, key=run_end_us, reverse=True):
        if is_counted(run):
            counted += 1
        # In earlier releases, `job resolve` reset `job.failures`, but stored no `resolved_us`.
        # So once we have seen more failures than the job counts, the rest were resolved.
        if run.state == "succeeded" or run_end_us(run) <= resolved_us or counted > job.failures:
            break
        failed.append(run)
    return failed


def failures_in_a_row(job: Job, results: Iterable[Run], resolved_us: int = 0) -> int:
    """Return how many runs failed in a row, including those that don't park the job."""
    uncounted = [run for run in failed_runs(job, results, resolved_us) if not is_counted(run)]
    return job.failures + len(uncounted)


def last_success(results: Iterable[Run]) -> Run | None:
    """Return the successful run that ended last."""
    return max((run for run in results if run.state == "succeeded"), key=run_end_us, default=None)


def is_usual(runs: Iterable[Run], results: Iterable[Run], now_us: int) -> bool:
    """Return whether a started run is within its job's usual duration; a first run has none."""
    durations_s = _durations_s(results)
    took_s = [(now_us - run.started_us) / US for run in runs if run.started_us is not None]
    return bool(durations_s and took_s) and not is_long(min(took_s), durations_s)


def _durations_s(results: Iterable[Run]) -> list[float]:
    successes = sorted((run for run in results if run.state == "succeeded"), key=run_end_us)
    latest = successes[-USUAL_RUNS:]
    return [(run_end_us(run) - run.started_us) / US for run in latest if run.started_us is not None]


def expects_slots(job: Job) -> bool:
    """Return whether a job is enabled and has a schedule."""
    return job.enabled and job.definition.active_schedule is not None


def last_done_us(facts: Facts, replaced: Collection[RunKey], now_us: int) -> int:
    """Return when a job last had a result, or a person chose to do without one."""
    ended = [*facts.results, *(run for run in facts.passed if _is_intended(run, replaced))]
    ends_us = [end_us for end_us in map(run_end_us, ended) if end_us <= now_us]
    return max([facts.record.resolved_us, *ends_us])


def dropped_runs(facts: Facts, replaced: Collection[RunKey], now_us: int) -> list[Run]:
    """Return the runs that were dropped since ``last_done_us``, the oldest first."""
    done_us = last_done_us(facts, replaced, now_us)
    dropped = [
        run for run in facts.passed if not _is_intended(run, replaced) and run_end_us(run) > done_us
    ]
    if not facts.unfinished:
        # A slot skipped for "overlap" had a run in its way. No run is unfinished, so that one has
        # ended after the skip, even if it has left the history since. The skip no longer counts.
        dropped = [run for run in dropped if run.reason_code != ReasonCode.OVERLAP]
    if abandoned := abandoned_slot(facts, replaced, now_us):
        dropped.insert(0, abandoned.slot)
    return sorted(dropped, key=run_end_us)


def abandoned_slot(facts: Facts, replaced: Collection[RunKey], now_us: int) -> SkippedSlot | None:
    """Return the latest slot and the manual run that it gave way to, if a person cancelled that.

    The person chose to do without the manual run, which says nothing about the slot.
    """
    cancelled = (run for run in facts.passed if run.state == "cancelled" and run.started_us)
    manual = max(cancelled, key=run_end_us, default=None)
    if manual is None or is_of_slot(manual.key) or manual.key in replaced:
        return None
    others = replace(facts, passed=[run for run in facts.passed if run is not manual])
    slot = max(
        (run for run in others.passed if gave_way(run, manual)), key=run_end_us, default=None
    )
    if slot is None or run_end_us(slot) <= last_done_us(others, replaced, now_us):
        return None
    return SkippedSlot(slot=slot, behind=manual)


def repeat_hint(facts: Facts, run: Run) -> Text:
    """Return the command that does the work of a dropped or deleted run."""
    slot_us = slot_in_key(run.key)
    origin: Origin = "manual" if slot_us is None else "slot"
    if run.key in facts.deleted or run.key in facts.remembered:
        origin = "expired"
    # A manual run does the work of no period.
    success = last_success(result for result in facts.results if result.trigger in PLANNED)
    since_us = None
    if success is not None and slot_us is not None:
        since_us = min(success.key.slot_us + US, slot_us)
    advice = advise(facts.job, run, origin, since_us=since_us)
    return advice.command or Do(f"why {quote(facts.job.name)}")


def replaced_keys(facts: Facts) -> set[RunKey]:
    """Return the cancelled runs that a newer slot replaced. Not all nodes store that reason."""
    replaces = facts.job.definition.overlap == "replace"
    replaced = set()
    next_slot_us = None
    for run in sorted((*facts.passed, *facts.unfinished), key=lambda run: run.key, reverse=True):
        is_overtaken = replaces and next_slot_us is not None and next_slot_us <= run_end_us(run)
        if run.state == "cancelled" and (is_overtaken or run.reason_code == ReasonCode.REPLACED):
            replaced.add(run.key)
        if run.trigger in PLANNED:
            next_slot_us = run.key.slot_us
    return replaced


def _is_intended(run: Run, replaced: Collection[RunKey]) -> bool:
    """Return whether a run had nothing to do, or a person chose that it doesn't run."""
    if run.state == "skipped":
        return (
            run.started_us is not None or run.reason_code in INTENDED or run.skip_note is not None
        )
    return run.state == "cancelled" and run.key not in replaced


def run_start_us(run: Run) -> int:
    """Return when a run started; 0 = it hasn't."""
    return run.started_us or 0


def run_end_us(run: Run) -> int:
    """Return when a run ended. A slot that was never queued ends at its time."""
    if run.state in NOT_RUN and run.started_us is None:
        return run.until_us or run.key.slot_us
    return run.finished_us or run.key.slot_us
