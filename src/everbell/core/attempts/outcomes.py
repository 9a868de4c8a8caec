"""What errors, checks and outcomes mean for an attempt, on nodes and on agents."""

from __future__ import annotations

import logging

from msgspec.structs import replace

from everbell.domain.attempts.settle import CHECK_TIMEOUT_S, Defaults, read_check, settle
from everbell.domain.errors import RefusedError, UserError
from everbell.domain.job import Action, ExternalAction, Job
from everbell.domain.ledger.why import CUT_OFF
from everbell.domain.pipelines.needs import NEEDS, reason_after_wait
from everbell.domain.run import NewRun, Outcome, Run, Settlement
from everbell.ports.executor import AttemptRequest, OutputSink
from everbell.ports.store import Finish

log = logging.getLogger(__name__)

OVERRUN_GRACE_S = 15.0
"""An executor that is still running this long after its timeout is abandoned."""


def refused(message: str) -> Outcome:
    """Return the outcome of an attempt that must not be made; a retry wouldn't help."""
    return Outcome(state="failed", error=message, reason="refused", retryable=False)


def outcome_of_error(error: Exception, work: AttemptRequest) -> Outcome:
    """Return the outcome of an attempt whose executor raised an error."""
    if isinstance(error, TimeoutError):
        return Outcome(state="timed_out", error=f"did not end after {work.timeout_s:g} s")
    if isinstance(error, RefusedError | UserError):
        return refused(error.message)
    log.error("executor %s raised", work.action.__struct_config__.tag, exc_info=error)
    # Not its repr: that of a UnicodeError has the whole text, which may be a password.
    return Outcome(state="failed", error=f"executor failed: {type(error).__name__}: {error}")


def check_request(work: AttemptRequest, check: Action) -> AttemptRequest:
    """Return the request that runs a job's check."""
    return replace(work, action=check, timeout_s=min(work.timeout_s, CHECK_TIMEOUT_S))


def after_check(check: Action, checked: Outcome, sink: OutputSink) -> Outcome | None:
    """Return the outcome of a run after its check, or None if its action follows."""
    found = read_check(check, checked)
    if found == "nothing":
        reason = checked.reason or "nothing_to_do"  # a function may return its own reason
        return Outcome(state="skipped", reason=reason, code=checked.code)
    if found == "unsure":
        answer = checked.error or f"it returned {checked.code}"
        sink.write("err", f"the check failed, so the job runs: {answer}\n".encode())
    return None


def settle_attempt(
    run: Run,
    outcome: Outcome,
    job: Job | None,
    defaults: Defaults,
    now_us: int,
    *,
    stopped: str,
    may_repeat: bool = True,
) -> Settlement:
    """Decide whether a run ends or gets another attempt. ``stopped``: why it was, if it was.

    A run that a shutdown has cut off is repeated, if its job and ``may_repeat`` allow that.
    Otherwise it has failed.
    """
    if job is None:
        return Settlement(state=outcome.state)
    if stopped == "node_stopped" and outcome.state == "cancelled":
        only_waits = isinstance(job.definition.action, ExternalAction)
        if only_waits or (may_repeat and job.definition.delivery == "at_least_once"):
            return Settlement(state="cancelled", next_due_us=now_us)
        outcome = Outcome(state="failed", error=CUT_OFF, retryable=False)
    settlement = settle(run, outcome, job.definition, defaults, now_us)
    if outcome.reason == NEEDS:  # the job itself hasn't failed
        settlement = Settlement(state=outcome.state)
    if stopped:  # a cancelled run isn't retried, whatever its outcome was
        settlement = replace(settlement, next_due_us=None)
    if settlement.next_due_us is None and settlement.state in {"failed", "timed_out"}:
        why = " ".join(outcome.error[:300].split()) or settlement.state
        log.warning("run %s of job %r failed: %s", run.id, job.name, why)
    return settlement


def result_of(
    run: Run, outcome: Outcome, settlement: Settlement, then: tuple[NewRun, ...], finished_us: int
) -> Finish:
    """Return what is stored about an attempt. ``outcome`` includes its start and output size."""
    is_cut_off = outcome.state == "cancelled" and settlement.state == "failed"
    return Finish(
        run=run,
        state=settlement.state,
        started_us=outcome.started_us,
        finished_us=finished_us,
        code=outcome.code,
        error=CUT_OFF if is_cut_off else outcome.error,
        reason=outcome.reason or reason_after_wait(run),
        output_bytes=outcome.output_bytes,
        truncated=outcome.truncated,
        next_due_us=settlement.next_due_us,
        failures=settlement.failures,
        park_after=settlement.park_after,
        then=then,
    )
