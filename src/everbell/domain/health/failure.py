"""Finds a job's *failure*: its latest runs failed, or it is parked or quarantined. Pure."""

from shlex import quote

from msgspec.structs import replace

from everbell.domain.health.facts import Facts, Problem
from everbell.domain.health.finished_work import (
    failed_runs,
    failures_in_a_row,
    is_counted,
    repeat_hint,
    run_end_us,
)
from everbell.domain.health.stalls import as_parked_or_quarantined
from everbell.domain.ledger.why import reason_text
from everbell.domain.messages import Do, Message


def find_failure(facts: Facts) -> Problem | None:
    """Return the problem of a job whose latest runs failed, or that is parked or quarantined."""
    job = facts.job
    resolved_us = facts.record.resolved_us
    failed = failed_runs(job, facts.results, resolved_us)
    count = failures_in_a_row(job, facts.results, resolved_us)
    last = failed[0] if failed else None
    if not (count or job.parked or job.quarantined):
        return None
    problem = Problem(
        job=job,
        code="failed",
        since_us=run_end_us(failed[-1]) if failed else job.updated_us,
        cause="its last run failed" if count == 1 else f"its last {count} runs failed",
        hint=Do(f"logs {quote(job.name)}"),
        is_stall=False,
        failures=count,
        run=None if last is None or last.key in facts.deleted else last,
    )
    if job.parked or job.quarantined:
        return as_parked_or_quarantined(problem)
    if last is None:
        return problem

    # Choose the command that helps most. A deleted run has no logs left to show.
    if last.key in facts.deleted:
        problem = replace(problem, hint=repeat_hint(facts, last))
    elif any(run.key > last.key for run in facts.results):  # `logs` would show that one
        problem = replace(problem, hint=Do(f"run logs {last.id}"))
    if is_counted(last):
        reason = reason_text(last)
        return replace(problem, cause=Message(t"{problem.cause}: {reason}")) if reason else problem
    problem = replace(problem, hint=Do(f"why {quote(job.name)}"))
    if last.state == "lost":
        return replace(
            problem, code="lost", cause=Message(t"its last run was lost: {reason_text(last)}")
        )
    return replace(problem, code="gave_up", cause=Message(t"its last run {reason_text(last)}"))
