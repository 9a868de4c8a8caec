"""Undoes decisions made while a clock was ahead; see ``everbell.domain.ledger.rewind``."""

from __future__ import annotations

from collections.abc import Sequence

from everbell.domain.ledger.rewind import AHEAD_US, LEASE_MAX_US, AheadJob, Rewind
from everbell.domain.reasons import BY_HAND
from everbell.stores import rows
from everbell.stores.postgres import arrays
from everbell.stores.postgres.session import Sql
from everbell.stores.reasons import has_code

# The same rule as domain.rewind.decided_too_early; the contract suite compares them.
NEVER_RAN = (
    "r.trigger_id = '' AND r.started_us IS NULL AND ((r.state = 'queued' AND r.attempt = 1)"
    f" OR (r.state IN ('missed', 'skipped') AND NOT {has_code(BY_HAND, 'r.reason')}))"
)
_SLOTS = (
    f"SELECT job_id, min(slot_us) FROM ledger r WHERE slot_us > $1 AND {NEVER_RAN}"
    " GROUP BY job_id ORDER BY job_id LIMIT $2"
)
# There are no rows within a range, so a range that extends into the future is the last row before.
_JOBS = (
    "SELECT id, (SELECT r.slot_us FROM (SELECT * FROM ledger l WHERE l.job_id = j.id"
    f" AND l.slot_us <= $1 AND l.trigger_id = '' AND j.ranged_until_us + {AHEAD_US} > $1"
    f" ORDER BY l.slot_us DESC LIMIT 1) r WHERE r.until_us + {AHEAD_US} > $1 AND {NEVER_RAN})"
    f" FROM jobs j WHERE ranged_until_us + {AHEAD_US} > $1 OR updated_us > $1 OR created_us > $1"
    " ORDER BY id LIMIT $2"
)
_OF_JOBS = "unnest($2::bigint[], $3::bigint[]) AS a (job, since)"
_FORGET = (
    f"DELETE FROM {{}} r USING {_OF_JOBS} WHERE r.job_id = a.job AND r.slot_us > a.since"
    f" AND coalesce(r.until_us + {AHEAD_US}, r.slot_us) > $1 AND {NEVER_RAN}"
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
_REQUESTED = (
    "UPDATE runs SET due_us = $2 WHERE state IN ('queued', 'claimed') AND due_us > $1"
    f" AND ({rows.IS_FOR_NOW}"
    " OR (attempt > 1 AND (slot_us > $1"
    " OR EXISTS (SELECT 1 FROM attempts a WHERE a.slot_us = runs.slot_us"
    " AND a.job_id = runs.job_id AND a.trigger_id = runs.trigger_id AND a.finished_us > $1))))"
)
_RELEASES = "UPDATE releases SET set_back_us = $2 WHERE until_us > $1 AND set_back_us IS NULL"
# If a node that used a wrong clock died, its lease ends in the future.
_LEASES = (
    "UPDATE nodes SET lease_until_us = $2,"
    " heartbeat_us = least(heartbeat_us, $2), started_us = least(started_us, $2)"
    f" WHERE (heartbeat_us > $1 OR lease_until_us > $1 + {LEASE_MAX_US})"
    " AND (state IN ('dead', 'left') OR heartbeat_us = ANY ($3::bigint[]))"
)
_SPARE_LEASES = "DELETE FROM spare_leases WHERE until_us > $1"


async def ahead_jobs(sql: Sql, now_us: int, limit: int) -> list[AheadJob]:
    """See RunStore.ahead_jobs."""
    after_us = now_us + AHEAD_US
    first = {row[0]: row[1] for row in await sql.rows(_SLOTS, after_us, limit)}
    for job_id, begin in await sql.rows(_JOBS, after_us, limit):
        first[job_id] = begin if begin is not None else first.get(job_id)
    return [AheadJob(job_id=job_id, first_us=first[job_id]) for job_id in sorted(first)][:limit]


async def rewind(
    sql: Sql, rewinds: Sequence[Rewind], now_us: int, silent: Sequence[int] = ()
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
    await sql.change(_REQUESTED, after_us, now_us)
    await sql.change(_RELEASES, after_us, now_us)
    await sql.change(_LEASES, after_us, now_us, list(silent))
    await sql.change(_SPARE_LEASES, now_us + LEASE_MAX_US)
    return len(same)
