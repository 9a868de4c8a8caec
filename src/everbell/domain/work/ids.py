"""Chooses the ids by which a job's program recognizes work that it has done. Pure.

The *work id* stays the same for all retries and backfills. Only the repeat of a success is new
work, because a program that skips known ids would otherwise ignore it.

The *call id* is the value of a callback's ``webhook-id`` and ``idempotency-key``. Standard
receivers store it together with their response, even if that is an error, and then replay that
response or drop the call. So it stays the same as long as the work may be done, as after a timeout,
and changes after a definite failure.
"""

from collections.abc import Mapping, Sequence
from itertools import takewhile

from everbell.domain.run import Attempt, Run, RunKey, WorkIds
from everbell.domain.stored_sentences import had_no_connection
from everbell.domain.work.results import NO_RESPONSE, is_done


def ids_of_repeat(key: RunKey) -> WorkIds:
    """Return the ids of the run that repeats a success."""
    return WorkIds(work_id=key.id, call_id=key.id)


def ids_of_expired_repeat(key: RunKey, requested_us: int) -> WorkIds:
    """Return the ids of the run that repeats a slot whose runs may have left the history.

    The program may still know the ids of those runs, and an earlier repeat may have had this key.
    """
    return ids_of_repeat(RunKey(key.slot_us, key.job_id, f"{key.trigger_id}at{requested_us}"))


def ids_of_retry(
    key: RunKey,
    work: RunKey,
    earlier: Sequence[Run],
    stored_ids: Mapping[RunKey, WorkIds],
    attempts: Mapping[RunKey, Sequence[Attempt]],
) -> WorkIds:
    """Return the ids of the run ``key``, which attempts work that isn't done.

    ``earlier`` are the ended runs of that work. ``stored_ids`` has the ids of those that aren't
    first runs, and ``attempts`` their earlier attempts.
    """
    newest_first = sorted(earlier, key=lambda run: (run.finished_us or 0, run.key), reverse=True)
    work_id = next(
        (stored_ids[run.key].work_id for run in newest_first if run.key in stored_ids), work.id
    )

    def call_id_of(run: Run) -> str:
        return stored_ids[run.key].call_id if run.key in stored_ids else run.id

    started = [run for run in _since_success(newest_first) if run.started_us is not None]
    tries: dict[RunKey, list[Run | Attempt]] = {
        run.key: [run, *attempts.get(run.key, ())] for run in started
    }
    for run in started:
        # A later error proves nothing: it may come from a proxy, while the receiver is down.
        if any(map(_may_have_done_work, tries[run.key])):
            return WorkIds(work_id=work_id, call_id=call_id_of(run))
    if not started:
        return WorkIds(work_id=work_id, call_id=work_id)

    # Without any response, no receiver has stored an error for the latest id.
    latest = started[0]
    has_response = any(one.code is not None for one in tries[latest.key])
    return WorkIds(work_id=work_id, call_id=key.id if has_response else call_id_of(latest))


def _since_success(newest_first: Sequence[Run]) -> list[Run]:
    """Return the runs of the latest repeat, or all runs if the work has never been done."""
    return list(takewhile(lambda run: not is_done(run), newest_first))


def _may_have_done_work(attempt: Run | Attempt) -> bool:
    """Return whether a call was sent, and has ended without an answer from its receiver."""
    was_sent = attempt.started_us is not None and not had_no_connection(attempt.error)
    return was_sent and attempt.code in NO_RESPONSE
