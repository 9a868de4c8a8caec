"""The rules for when *work* is done, and when it counts as failed work. Pure.

Work is what one slot or one request asks for, however many runs it takes. Suppose that the 02:00
export fails, and a user retries it at 09:00 with success. These two runs attempt the same work,
which is identified by the key of the first. A backfill of that slot, or a run that
``job run-instead`` has moved, would belong to it too. The 02:00 run stays ``failed``, but the work
is done: ``deciding_run`` picks the run whose state counts.

A person can also repeat a slot that has succeeded, to replace its result. From then on the *repeat*
counts, so the jobs that need the slot wait for the new result.
"""

from collections.abc import Sequence

from everbell.domain.jobs.definition import Definition
from everbell.domain.jobs.kinds import kind_of
from everbell.domain.reasons import ReasonCode
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.keys import (
    is_backfill,
    is_of_slot,
    is_replacement,
    is_retry,
    replacement_id,
    slot_in_key,
)
from everbell.domain.runs.states import CALLED_OFF, FINAL
from everbell.domain.stored_sentences import (
    replacing_run_id,
    retried_run_id,
)

NO_RESPONSE = (None, 502, 504)
"""A proxy sends these statuses if the application behind it hasn't responded."""

PASSED_OVER = (ReasonCode.HELD, ReasonCode.OVERLAP, ReasonCode.BACKLOG, ReasonCode.QUEUE_FULL)
"""The reasons of slots that were skipped because of a hold or of other runs. No person or check
has called their work off, so it is still wanted."""


def is_done(run: Run) -> bool:
    """Return whether a run did its work, or started and found that there was nothing to do."""
    return run.state == "succeeded" or (run.state == "skipped" and run.started_us is not None)


def has_surely_failed(run: Run, definition: Definition) -> bool:
    """Return whether a run has reported a failure.

    After a timeout, a lost node or a call without a response, the work may be done.
    """
    lacks_response = kind_of(definition.action).has_status and run.code in NO_RESPONSE
    return run.state == "failed" and not lacks_response


def never_ran(run: Run) -> bool:
    """Return whether a policy gave up a slot, because of a hold, an outage or another run."""
    return run.state == "missed" or (run.state == "skipped" and run.reason_code in PASSED_OVER)


def deciding_run(runs: Sequence[Run]) -> Run:
    """Return the run whose state counts for some work: a successful, unfinished or last one.

    The success of a slot no longer counts once the slot has been repeated.
    """
    best = _best_run(runs)
    if best.state != "succeeded" or not any(is_of_slot(run.key) for run in runs):
        return best
    repeats = [run for run in runs if _is_repeat(run, best)]
    return _best_run(repeats) if repeats else best


def is_work_done(runs: Sequence[Run]) -> bool:
    """Return whether one of the runs of some work has done it, and hasn't been repeated since."""
    if any(run.state == "succeeded" for run in runs):
        return is_done(deciding_run(runs))
    return any(map(is_done, runs))


def _is_repeat(run: Run, success: Run) -> bool:
    """Return whether a run is a retry or a backfill that takes the place of a success."""
    if not (is_retry(run.key) or is_backfill(run.key)):
        return False
    if run.state not in FINAL:
        return True
    # Calling off a retry, or a whole pass, leaves the old result in place. But one cancelled run of
    # a pass counts, or its next step would start on the old result.
    is_called_off = run.started_us is None and run.state in CALLED_OFF
    if is_called_off and (is_retry(run.key) or run.reason_code == ReasonCode.BACKFILL_CANCELLED):
        return False
    return (run.finished_us or 0) > (success.finished_us or 0)


def _best_run(runs: Sequence[Run]) -> Run:
    return max(
        runs,
        key=lambda run: (
            run.state == "succeeded",
            run.state not in FINAL,
            not _is_withdrawn(run),
            # Moving a slot leaves a skipped row for it. The moved run's result must outrank that.
            run.skip_note is None,
            run.finished_us or 0,
            run.key,
        ),
    )


def _is_withdrawn(run: Run) -> bool:
    """Return whether cancelling a run has left its slot with the result that it had before.

    A failed slot is still failed after a cancelled backfill, and a moved slot is merely skipped
    once the run in its place is called off.
    """
    return run.state == "cancelled" and (is_backfill(run.key) or is_unstarted_replacement(run))


def is_unstarted_replacement(run: Run) -> bool:
    """Return whether a run was moved with ``job run-instead``, and has never started."""
    return is_replacement(run.key) and run.attempt == 1 and run.started_us is None


def gave_way(slot: Run, other: Run) -> bool:
    """Return whether a slot was skipped because another run was active at its time."""
    has_overlapped = slot.state == "skipped" and slot.reason_code == ReasonCode.OVERLAP
    if not has_overlapped or other.started_us is None:
        return False
    return other.started_us <= slot.key.slot_us <= (other.finished_us or slot.key.slot_us)


def is_skipped_for_others(slot: Run) -> bool:
    """Return whether a slot was skipped because other runs of its job hadn't finished."""
    return slot.state == "skipped" and slot.reason_code in {ReasonCode.OVERLAP, ReasonCode.BACKLOG}


def may_be_other_work(run: Run) -> bool:
    """Return whether a run was requested apart from any slot or chain, as a manual run is.

    If such a run has an input, it may do something other than what the job's slots do.
    """
    return not run.key.is_planned and not run.parent and slot_in_key(run.key) is None


def does_work(definition: Definition) -> bool:
    """Return whether a retry can do a job's work, unlike that of external jobs and alerts."""
    kind = kind_of(definition.action)
    return not (kind.runs_elsewhere or kind.sends_messages)


# Releases up to 1.2 store no links between runs. Only the notes of their runs name each other.


def retried_in_note(retry: Run) -> RunKey | None:
    """Return the run that a retry repeats; None = another reason has replaced its note."""
    run_id = retried_run_id(retry.note)
    return RunKey.parse(run_id) if run_id else None


def replacement_in_note(skipped: Run) -> RunKey | None:
    """Return the run that replaces a skipped slot; None = there is none."""
    if not (run_id := replacing_run_id(skipped.skip_note or "")):
        return None
    slot = skipped.key
    named = RunKey.parse(run_id)
    is_own = (named.job_id, named.trigger_id) == (slot.job_id, replacement_id(slot.slot_us))
    return named if is_own else None
