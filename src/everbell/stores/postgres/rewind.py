"""Undoes decisions made while a clock was ahead; see ``stores.rewind``."""

from __future__ import annotations

from collections.abc import Sequence

from everbell.domain.ledger.rewind import AHEAD_US, LEASE_MAX_US, Rewind
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import PostgresSql
from everbell.stores.rewind import DECIDED_TOO_EARLY, set_back_waits

_OF_JOBS = "unnest($2::bigint[], $3::bigint[]) AS a (job, since)"
_FORGET = (
    f"DELETE FROM {{}} r USING {_OF_JOBS} WHERE r.job_id = a.job AND r.slot_us > a.since"
    f" AND coalesce(r.until_us + {AHEAD_US}, r.slot_us) > $1 AND {DECIDED_TOO_EARLY}"
)
_KEEP = (
    "INSERT INTO {0} AS r (slot_us, job_id, trigger_id, project_id, version, state, cause, reason,"
    " due_us, finished_us, until_us, slots)"
    " SELECT $4, job_id, '', project_id, $3, state, cause, reason, $4, finished_us, $5, $6"
    " FROM {0} WHERE job_id = $1 AND slot_us = $2 AND trigger_id = '' AND until_us IS NOT NULL"
    " ON CONFLICT (slot_us, job_id, trigger_id) DO UPDATE SET until_us = $5, slots = $6"
    " WHERE r.until_us > $5"
)
_VERSIONS = (
    f"UPDATE job_versions v SET since_us = a.since FROM {_OF_JOBS}"
    " WHERE v.job_id = a.job AND v.since_us > $1"
)
_AS_REWOUND = (
    "unnest($2::bigint[], $3::bigint[], $4::bigint[], $5::bigint[])"
    " AS a (job, since, next_us, created)"
)
_NEW_VERSION = (
    "INSERT INTO job_versions (job_id, version, since_us, enabled, definition)"
    " SELECT v.job_id, v.version + 1, a.since, v.enabled, v.definition"
    f" FROM {_AS_REWOUND} JOIN jobs j ON j.id = a.job AND j.created_us <> a.created"
    " JOIN job_versions v ON v.job_id = j.id AND v.version = j.version WHERE $1::bigint > 0"
)
_JOB = (
    "UPDATE jobs SET version = version + (created_us <> a.created)::int, next_slot_us = a.next_us,"
    " ranged_until_us = least(ranged_until_us, a.since),"
    " created_us = a.created,"
    " updated_us = least(updated_us, $1)"
    f" FROM {_AS_REWOUND} WHERE id = a.job"
)
_RAN_EARLY = (
    "UPDATE {} SET claimed_us = least(claimed_us, $2), started_us = least(started_us, $2),"
    " finished_us = least(finished_us, $2) WHERE slot_us > $1 AND started_us > $1"
)
# If a node that used a wrong clock died, its lease ends in the future.
_LEASES = (
    "UPDATE nodes SET lease_until_us = $2,"
    " heartbeat_us = least(heartbeat_us, $2), started_us = least(started_us, $2)"
    f" WHERE (heartbeat_us > $1 OR lease_until_us > $1 + {LEASE_MAX_US})"
    " AND (state IN ('dead', 'left') OR heartbeat_us = ANY ($3::bigint[]))"
)
_SPARE_LEASES = "DELETE FROM spare_leases WHERE until_us > $1"


async def rewind(
    sql: PostgresSql, rewinds: Sequence[Rewind], now_us: int, silent: Sequence[int] = ()
) -> int:
    """See RunStore.rewind."""
    after_us = now_us + AHEAD_US
    wanted = {job_rewind.job_id: job_rewind for job_rewind in rewinds}
    # Rows that another session has locked are left for the next call.
    job_rows = await sql.rows(
        "SELECT id, version, next_slot_us FROM jobs WHERE id = ANY ($1::bigint[])"
        " FOR NO KEY UPDATE SKIP LOCKED",
        list(wanted),
    )
    stored = {row[0]: (row[1], row[2]) for row in job_rows}
    same = [
        job_rewind
        for job_rewind in rewinds
        if stored.get(job_rewind.job_id) == (job_rewind.version, job_rewind.cursor_us)
    ]
    if same:
        jobs = arrays.columns(
            (
                (
                    job_rewind.job_id,
                    job_rewind.since_us,
                    job_rewind.next_slot_us,
                    job_rewind.created_us,
                )
                for job_rewind in same
            ),
            4,
        )
        for table in ("runs", "ended_runs"):
            for job_rewind in same:
                for part in job_rewind.kept:
                    await sql.change(_KEEP.format(table), job_rewind.job_id, *part)
            await sql.change(_FORGET.format(table), after_us, *jobs[:2])
        await sql.change(_VERSIONS, after_us, *jobs[:2])
        await sql.change(_NEW_VERSION, now_us, *jobs)
        await sql.change(_JOB, now_us, *jobs)
    for table in ("runs", "ended_runs"):
        await sql.change(_RAN_EARLY.format(table), after_us, now_us)
    await set_back_waits(sql, now_us)
    await sql.change(_LEASES, after_us, now_us, list(silent))
    await sql.change(_SPARE_LEASES, now_us + LEASE_MAX_US)
    return len(same)
