"""What all databases share to undo the decisions that were made while a clock was ahead.

Suppose that a node's clock jumps from Monday to Friday, and is then corrected. The node has
recorded the slots in between as missed, and a run that was requested meanwhile is due on Friday.
Unless we undo that, they all wait for four days. This module finds the affected jobs, and corrects
due times. ``domain.ledger.rewind`` works out how far to move each job back.

In these statements, ``$1`` is now plus the tolerance ``AHEAD_US``, and a stored time after it
counts as *ahead*. A *range* is one row for several slots that were skipped or missed, from its
``slot_us`` to its ``until_us``.
"""

from everbell.domain.ledger.rewind import AHEAD_US, AheadJob
from everbell.domain.reasons import ReasonCode
from everbell.domain.runs.keys import SUMMARY
from everbell.domain.runs.states import NOT_RUN, WAITING
from everbell.stores import conditions
from everbell.stores.reasons import has_code
from everbell.stores.sql import Sql

DECIDED_TOO_EARLY = f"""
    r.trigger_id = '' AND r.started_us IS NULL AND (
        r.state = 'queued' AND r.attempt = 1
        OR r.state IN {NOT_RUN} AND NOT {has_code(ReasonCode.BY_HAND, "r.reason")}
    )
"""
"""Whether the run ``r``, whose slot is ahead, can be deleted and decided again.

It is a planned slot (an empty ``trigger_id``) that never started, and that no user has skipped.
``domain.ledger.rewind.decided_too_early`` has the same rule.
"""


async def ahead_jobs(sql: Sql, now_us: int, limit: int) -> list[AheadJob]:
    """Return the jobs that were decided, created or edited while a clock was ahead, sorted by id.

    ``first_us`` is a job's first slot that was decided too early. None = it has none, and only its
    own times, such as that of its creation, need to be corrected.
    """
    ledger = sql.dialect.ledger
    first_slots_ahead = f"""
        SELECT job_id, min(slot_us) FROM {ledger} r WHERE slot_us > $1 AND {DECIDED_TOO_EARLY}
        GROUP BY job_id ORDER BY job_id LIMIT $2
    """

    # That query misses a range from Monday to Friday, because its slot isn't ahead. A range has no
    # other rows within it, so we find it as the job's last row that isn't ahead. The job's
    # `ranged_until_us` is the end of its last range, which saves most jobs this search.
    last_row_not_ahead = f"""
        SELECT * FROM {ledger} l
        WHERE l.job_id = j.id AND l.slot_us <= $1 AND l.trigger_id = ''
        AND {_ends_in_future("j.ranged_until_us")}
        ORDER BY l.slot_us DESC LIMIT 1
    """
    range_start = f"""
        SELECT r.slot_us FROM ({last_row_not_ahead}) r
        WHERE {_ends_in_future("r.until_us")} AND {DECIDED_TOO_EARLY}
    """
    # The jobs that have such a range, with its start. Also those that were only created or edited
    # at a time that is ahead, with NULL.
    other_jobs = f"""
        SELECT id, ({range_start})
        FROM jobs j WHERE {_ends_in_future("ranged_until_us")} OR updated_us > $1 OR created_us > $1
        ORDER BY id LIMIT $2
    """

    ahead_us = now_us + AHEAD_US
    first_us = dict(await sql.rows(first_slots_ahead, ahead_us, limit))
    for job_id, range_start_us in await sql.rows(other_jobs, ahead_us, limit):
        # Such a range begins before any slot that the first query has found.
        if range_start_us is not None or job_id not in first_us:
            first_us[job_id] = range_start_us
    job_ids = sorted(first_us)[:limit]
    return [AheadJob(job_id=job_id, first_us=first_us[job_id]) for job_id in job_ids]


def _ends_in_future(until_column: str) -> str:
    """Return the condition that a range ends after now.

    A correct clock never stores such a range, so we add ``AHEAD_US`` to cancel the tolerance.
    """
    return f"{until_column} + {AHEAD_US} > $1"


async def set_back_waits(sql: Sql, now_us: int) -> None:
    """Correct the requested runs, retries and releases of holds that have a time ahead.

    Runs that wait only because of the wrong clock become due now, which is ``$2``. Runs that wait
    on purpose keep their time.
    """
    # An alert's summary waits for more events, and a backfill or retry for the jobs that it
    # needs. Their due times are meant to be in the future.
    waits_for_others = f"""slot_us <= $1 AND (
        trigger_id = '{SUMMARY}'
        OR state = 'queued' AND attempt = 1 AND {has_code(ReasonCode.NEEDS)}
    )"""

    # When a node dies, another one *takes over* its runs, which adds one to both `attempt` and
    # `crashes`. A retry after a failure only adds to `attempt`.
    has_had_no_retry = "attempt <= crashes + 1"
    was_only_taken_over = "attempt > 1 AND attempt = crashes + 1"

    # IS_FOR_NOW means that the run was requested to start at once.
    should_start_at_once = f"""
        {conditions.IS_FOR_NOW}
        AND {has_had_no_retry}
        AND NOT ({_follows_correct_end(sql.dialect.ledger)})
        AND NOT ({waits_for_others})
    """
    has_attempt_ahead = """EXISTS (
        SELECT 1 FROM attempts a WHERE a.slot_us = runs.slot_us AND a.job_id = runs.job_id
        AND a.trigger_id = runs.trigger_id AND a.finished_us > $1
    )"""
    is_retry_from_ahead = f"attempt > 1 AND (slot_us > $1 OR {has_attempt_ahead})"

    make_due = f"""
        UPDATE runs SET due_us = $2 WHERE state IN {WAITING} AND due_us > $1
        AND (
            -- A requested run, unless it waits on purpose, as after a failure or as a follower.
            {should_start_at_once}
            -- A run that was only taken over has been due already.
            OR {was_only_taken_over}
            -- A retry whose delay was counted from a time that is ahead.
            OR {is_retry_from_ahead}
        )
    """

    # A hold that was released "on Friday" would seem to cover the slots until then. With
    # `set_back_us`, the planner treats it as having ended now.
    mark_releases = (
        "UPDATE releases SET set_back_us = $2 WHERE until_us > $1 AND set_back_us IS NULL"
    )
    for statement in (make_due, mark_releases):
        await sql.execute(statement, now_us + AHEAD_US, now_us)


def _follows_correct_end(ledger: str) -> str:
    """Return the condition that a run is a follower whose parent has ended at a correct time.

    A *follower* is a run that the end of another run, its parent, has started, perhaps with a
    delay. If the parent's end isn't ahead, the follower's due time is correct too.
    """
    # The column `parent` is a run's id, JOB-SLOT or JOB-SLOT-TRIGGER. A follower usually has its
    # parent's slot, but so may thousands of other runs. So take the job and the trigger from the
    # id, and look up the parent `p` by its whole key.
    digit_count = "length(runs.parent) - length(ltrim(runs.parent, '0123456789'))"
    parent_job = f"substr(runs.parent, 1, {digit_count})"
    before_trigger = f"{parent_job} || '-' || runs.slot_us || '-'"
    parent_trigger = f"substr(runs.parent, length({before_trigger}) + 1)"

    # If the parent has another slot, that lookup may find the wrong run of its job. So build the id
    # of `p`, and compare it. `rtrim` removes the last dash if `p` has no trigger.
    id_of_found_run = "rtrim(p.job_id || '-' || p.slot_us || '-' || p.trigger_id, '-')"

    return f"""cause = 'chain' AND slot_us <= $1 AND EXISTS (
        SELECT 1 FROM {ledger} p
        WHERE p.slot_us = runs.slot_us AND p.job_id = CAST(nullif({parent_job}, '') AS bigint)
        AND p.trigger_id = {parent_trigger}
        -- The message of an alert may have a parent with another slot.
        AND runs.parent = {id_of_found_run}
        AND p.finished_us <= $1
    )"""
