"""Undoes decisions made while a clock was ahead; see ``stores.rewind``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import apsw

from everbell.domain.ledger.rewind import AHEAD_US, LEASE_MAX_US, Rewind
from everbell.stores import rows
from everbell.stores.rewind import DECIDED_TOO_EARLY, set_back_waits
from everbell.stores.sqlite.shared import run_shared

_FORGET = (
    "DELETE FROM runs AS r WHERE job_id = ?2 AND slot_us > ?3"
    f" AND coalesce(until_us + {AHEAD_US}, slot_us) > ?1 AND {DECIDED_TOO_EARLY}"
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
# If a node that used a wrong clock died, its lease ends in the future.
_LEASES = (
    "UPDATE nodes SET lease_until_us = ?2,"
    " heartbeat_us = min(heartbeat_us, ?2), started_us = min(started_us, ?2)"
    f" WHERE (heartbeat_us > ?1 OR lease_until_us > ?1 + {LEASE_MAX_US})"
    " AND (state IN ('dead', 'left') OR heartbeat_us IN (SELECT value FROM json_each(?3)))"
)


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
    sql.execute(_RAN_EARLY, (after_us, now_us))
    run_shared(sql, set_back_waits, now_us)
    sql.execute(_LEASES, (after_us, now_us, rows.json_list(silent)))
    return count
