"""Undoes decisions made while a clock was ahead; see ``everbell.domain.ledger.rewind``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import apsw

from everbell.domain.ledger.rewind import AHEAD_US, LEASE_MAX_US, AheadJob, Rewind
from everbell.domain.reasons import BY_HAND
from everbell.stores import rows
from everbell.stores.reasons import has_code

# The same rule as domain.rewind.decided_too_early; the contract suite compares them.
NEVER_RAN = (
    "trigger_id = '' AND started_us IS NULL AND ((state = 'queued' AND attempt = 1)"
    f" OR (state IN ('missed', 'skipped') AND NOT {has_code(BY_HAND)}))"
)
_SLOTS = (
    f"SELECT job_id, min(slot_us) FROM runs WHERE slot_us > ?1 AND {NEVER_RAN}"
    " GROUP BY job_id ORDER BY job_id LIMIT ?2"
)
_JOBS = (
    f"SELECT id, ranged_until_us + {AHEAD_US} > ?1 FROM jobs"
    f" WHERE ranged_until_us + {AHEAD_US} > ?1 OR updated_us > ?1 OR created_us > ?1"
    " ORDER BY id LIMIT ?2"
)
# There are no rows within a range, so a range that extends into the future is the last row before.
_RANGE = (
    "SELECT slot_us FROM (SELECT * FROM runs WHERE job_id = ?2 AND slot_us <= ?1"
    " AND trigger_id = '' ORDER BY slot_us DESC LIMIT 1)"
    f" WHERE until_us + {AHEAD_US} > ?1 AND {NEVER_RAN}"
)
_FORGET = (
    "DELETE FROM runs WHERE job_id = ?2 AND slot_us > ?3"
    f" AND coalesce(until_us + {AHEAD_US}, slot_us) > ?1 AND {NEVER_RAN}"
)
_KEEP = (
    "INSERT INTO runs AS r (slot_us, job_id, trigger_id, project_id, version, state, cause, reason,"
    " due_us, finished_us, until_us, slots)"
    " SELECT ?4, job_id, '', project_id, ?3, state, cause, reason, ?4, finished_us, ?5, ?6"
    " FROM runs WHERE job_id = ?1 AND slot_us = ?2 AND trigger_id = '' AND until_us IS NOT NULL"
    " ON CONFLICT (slot_us, job_id, trigger_id) DO UPDATE SET until_us = ?5, slots = ?6"
    " WHERE r.until_us > ?5"
)
_NEW_VERSION = (
    "INSERT INTO job_versions (job_id, version, since_us, enabled, definition)"
    " SELECT job_id, version + 1, ?2, enabled, definition FROM job_versions"
    " WHERE (job_id, version) = (SELECT id, version FROM jobs WHERE id = ?1 AND created_us <> ?3)"
)
_JOB = (
    "UPDATE jobs SET version = version + (created_us <> ?5), next_slot_us = ?2,"
    " ranged_until_us = min(ranged_until_us, ?3),"
    " created_us = ?5, updated_us = min(updated_us, ?4) WHERE id = ?1"
)
_VERSIONS = "UPDATE job_versions SET since_us = ?3 WHERE job_id = ?2 AND since_us > ?1"
_RAN_EARLY = (
    "UPDATE runs SET claimed_us = min(claimed_us, ?2), started_us = min(started_us, ?2),"
    " finished_us = min(finished_us, ?2) WHERE slot_us > ?1 AND started_us > ?1"
)
_REQUESTED = (
    "UPDATE runs SET due_us = ?2 WHERE state IN ('queued', 'claimed') AND due_us > ?1"
    f" AND ({rows.IS_FOR_NOW}"
    " OR (attempt > 1 AND (slot_us > ?1"
    " OR EXISTS (SELECT 1 FROM attempts a WHERE a.slot_us = runs.slot_us"
    " AND a.job_id = runs.job_id AND a.trigger_id = runs.trigger_id AND a.finished_us > ?1))))"
)
_RELEASES = "UPDATE releases SET set_back_us = ?2 WHERE until_us > ?1 AND set_back_us IS NULL"
# If a node that used a wrong clock died, its lease ends in the future.
_LEASES = (
    "UPDATE nodes SET lease_until_us = ?2,"
    " heartbeat_us = min(heartbeat_us, ?2), started_us = min(started_us, ?2)"
    f" WHERE (heartbeat_us > ?1 OR lease_until_us > ?1 + {LEASE_MAX_US})"
    " AND (state IN ('dead', 'left') OR heartbeat_us IN (SELECT value FROM json_each(?3)))"
)


def ahead_jobs(sql: apsw.Cursor, now_us: int, limit: int) -> list[AheadJob]:
    """See RunStore.ahead_jobs."""
    after_us = now_us + AHEAD_US
    slots: list[Any] = sql.execute(_SLOTS, (after_us, limit)).fetchall()
    first: dict[int, int | None] = dict(slots)
    jobs: list[Any] = sql.execute(_JOBS, (after_us, limit)).fetchall()
    for job_id, is_ranged in jobs:
        begin = sql.execute(_RANGE, (after_us, job_id)).get if is_ranged else None
        first[job_id] = begin if begin is not None else first.get(job_id)
    return [AheadJob(job_id=job_id, first_us=first[job_id]) for job_id in sorted(first)][:limit]


def rewind(
    sql: apsw.Cursor, rewinds: Sequence[Rewind], now_us: int, silent: Sequence[int] = ()
) -> int:
    """See RunStore.rewind."""
    after_us = now_us + AHEAD_US
    count = 0
    job_rows: list[Any] = sql.execute(
        "SELECT id, version, next_slot_us FROM jobs WHERE id IN (SELECT value FROM json_each(?))",
        (rows.json_list(job_rewind.job_id for job_rewind in rewinds),),
    ).fetchall()
    current = {job_id: (version, cursor_us) for job_id, version, cursor_us in job_rows}
    for job_rewind in rewinds:
        if current.get(job_rewind.job_id) != (job_rewind.version, job_rewind.cursor_us):
            continue
        for part in job_rewind.kept:
            sql.execute(_KEEP, (job_rewind.job_id, *part))
        sql.execute(_FORGET, (after_us, job_rewind.job_id, job_rewind.since_us))
        sql.execute(_VERSIONS, (after_us, job_rewind.job_id, job_rewind.since_us))
        sql.execute(_NEW_VERSION, (job_rewind.job_id, job_rewind.since_us, job_rewind.created_us))
        sql.execute(
            _JOB,
            (
                job_rewind.job_id,
                job_rewind.next_slot_us,
                job_rewind.since_us,
                now_us,
                job_rewind.created_us,
            ),
        )
        count += 1
    for statement in (_RAN_EARLY, _REQUESTED, _RELEASES):
        sql.execute(statement, (after_us, now_us))
    sql.execute(_LEASES, (after_us, now_us, rows.json_list(silent)))
    return count
