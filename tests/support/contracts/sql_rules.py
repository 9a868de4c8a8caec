"""Rules that the stores have only in SQL. The contract tests compare the SQL with them."""

from everbell.domain.job import Job
from everbell.domain.ledger.rewind import AHEAD_US
from everbell.domain.pipelines.needs import is_waiting
from everbell.domain.run import Run
from everbell.domain.runs.keys import is_later, is_replacement, is_summary


def never_starts(run: Run, job: Job) -> bool:
    """Return whether a run would wait forever because its job is disabled: it ends as skipped."""
    planned = run.attempt == 1 and run.trigger != "manual"
    return planned and run.state == "queued" and not job.enabled


def waits_for_wrong_time(
    run: Run, ended_us: int, now_us: int, parent_ended_us: int | None = None
) -> bool:
    """Return whether a run waits for a wrong time that it got while a clock was ahead.

    This applies to runs that were requested then, and to retries if the slot is in the future or an
    earlier attempt seems to end in the future (``ended_us``, the latest end). A manual run that
    replaces a slot, or was requested for a time, keeps that time. Claimed runs count too: their
    node may die, or return them to the queue. A follower keeps its delay if its parent's end isn't
    in the future.
    """
    key, after_us = run.key, now_us + AHEAD_US
    if run.state not in {"queued", "claimed"} or run.due_us <= after_us:
        return False
    requested = bool(key.trigger_id) and not is_replacement(key) and not is_later(key)
    follows_correct_end = (
        parent_ended_us is not None and max(key.slot_us, parent_ended_us) <= after_us
    )
    is_delayed = run.attempt > run.crashes + 1 or (run.trigger == "chain" and follows_correct_end)
    waits_for_others = key.slot_us <= after_us and (is_summary(key) or is_waiting(run, now_us))
    if requested and not is_delayed and not waits_for_others:
        return True
    was_only_taken_over = run.attempt == run.crashes + 1
    return run.attempt > 1 and (was_only_taken_over or max(key.slot_us, ended_us) > after_us)
