"""What all databases share to undo the decisions that were made while a clock was ahead.

``everbell.domain.ledger.rewind`` explains the rules. In these statements, ``$1`` is the instant
after which a stored time counts as *ahead*. A *range* is one row for several slots that were
skipped or missed, up to its ``until_us``.
"""

from __future__ import annotations

from everbell.domain.alerts.alerts import REST
from everbell.domain.ledger.rewind import AHEAD_US, AheadJob
from everbell.domain.reasons import BY_HAND, NEEDS
from everbell.stores import conditions
from everbell.stores.reasons import has_code
from everbell.stores.sql import Sql

DECIDED_TOO_EARLY = f"""
    r.trigger_id = '' AND r.started_us IS NULL AND (
        r.state = 'queued' AND r.attempt = 1
        OR r.state IN ('missed', 'skipped') AND NOT {has_code(BY_HAND, "r.reason")}
    )
"""
"""The rule of ``domain.ledger.rewind.decided_too_early``, for a run ``r`` whose slot is ahead."""


async def ahead_jobs(sql: Sql, now_us: int, limit: int) -> list[AheadJob]:
    """See RunStore.ahead_jobs."""
    ledger = sql.dialect.ledger
    first_slots_ahead = f"""
        SELECT job_id, min(slot_us) FROM {ledger} r WHERE slot_us > $1 AND {DECIDED_TOO_EARLY}
        GROUP BY job_id ORDER BY job_id LIMIT $2
    """
    # The jobs with other times ahead, each with the start of a range that extends into the future.
    # There are no rows within a range, so such a range is the job's last row that isn't ahead.
    other_jobs = f"""
        SELECT id, (
            SELECT r.slot_us FROM (
                SELECT * FROM {ledger} l
                WHERE l.job_id = j.id AND l.slot_us <= $1 AND l.trigger_id = ''
                AND j.ranged_until_us + {AHEAD_US} > $1
                ORDER BY l.slot_us DESC LIMIT 1
            ) r
            WHERE r.until_us + {AHEAD_US} > $1 AND {DECIDED_TOO_EARLY}
        )
        FROM jobs j WHERE ranged_until_us + {AHEAD_US} > $1 OR updated_us > $1 OR created_us > $1
        ORDER BY id LIMIT $2
    """
    ahead_us = now_us + AHEAD_US
    first_us = dict(await sql.rows(first_slots_ahead, ahead_us, limit))
    for job_id, range_start_us in await sql.rows(other_jobs, ahead_us, limit):
        if range_start_us is not None or job_id not in first_us:
            first_us[job_id] = range_start_us
    job_ids = sorted(first_us)[:limit]
    return [AheadJob(job_id=job_id, first_us=first_us[job_id]) for job_id in job_ids]


async def set_back_waits(sql: Sql, now_us: int) -> None:
    """Correct the requested runs, retries and releases of holds that have a time ahead."""
    # `parent` is a run's id, JOB-SLOT or JOB-SLOT-TRIGGER, and its follower has the same slot.
    # The search needs the whole key, because thousands of runs can share that slot.
    digit_count = "length(runs.parent) - length(ltrim(runs.parent, '0123456789'))"
    parent_job = f"substr(runs.parent, 1, {digit_count})"
    before_trigger = f"{parent_job} || '-' || runs.slot_us || '-'"
    follows_correct_end = f"""cause = 'chain' AND slot_us <= $1 AND EXISTS (
        SELECT 1 FROM {sql.dialect.ledger} p
        WHERE p.slot_us = runs.slot_us AND p.job_id = CAST(nullif({parent_job}, '') AS bigint)
        AND p.trigger_id = substr(runs.parent, length({before_trigger}) + 1)
        -- The message of an alert may have a parent with another slot.
        AND runs.parent = rtrim(p.job_id || '-' || p.slot_us || '-' || p.trigger_id, '-')
        AND p.finished_us <= $1
    )"""
    # An alert's summary waits for more events, and a backfill or retry for the jobs that it needs.
    waits_for_others = f"""slot_us <= $1 AND (
        trigger_id = '{REST}' OR state = 'queued' AND attempt = 1 AND {has_code(NEEDS)}
    )"""
    make_due = f"""
        UPDATE runs SET due_us = $2 WHERE state IN ('queued', 'claimed') AND due_us > $1
        AND (
            -- A requested run, unless it waits on purpose, as after a failure or as a follower.
            {conditions.IS_FOR_NOW} AND attempt <= crashes + 1 AND NOT ({follows_correct_end})
            AND NOT ({waits_for_others})
            -- A run that was only taken over has been due already.
            OR attempt > 1 AND attempt = crashes + 1
            -- A retry whose delay was counted from a time that is ahead.
            OR attempt > 1 AND (slot_us > $1 OR EXISTS (
                SELECT 1 FROM attempts a WHERE a.slot_us = runs.slot_us AND a.job_id = runs.job_id
                AND a.trigger_id = runs.trigger_id AND a.finished_us > $1
            ))
        )
    """
    mark_releases = (
        "UPDATE releases SET set_back_us = $2 WHERE until_us > $1 AND set_back_us IS NULL"
    )
    for statement in (make_due, mark_releases):
        await sql.execute(statement, now_us + AHEAD_US, now_us)
