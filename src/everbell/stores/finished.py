"""The condition for one-time jobs that have nothing left to do."""

from __future__ import annotations

from everbell.domain.machines.machines import EACH
from everbell.ports.job_filter import JobFilter
from everbell.stores import rows
from everbell.stores.dialect import SQLITE, Dialect
from everbell.stores.work import IS_DONE, Statements


def finished_terms(where: JobFilter, dialect: Dialect) -> list[str]:
    """Return the conditions on ``jobs`` for ``JobFilter.finished``."""
    if not where.finished:
        return []
    is_undone = f"w.dismissed_us IS NULL AND NOT {Statements(dialect).has_stand_in(IS_DONE)}"
    obstacles = [
        f"runs r WHERE r.job_id = jobs.id AND r.state IN {rows.UNFINISHED_STATES}",
        f"failed_work w WHERE w.job_id = jobs.id AND {is_undone}",
        "expired_work w WHERE w.job_id = jobs.id",
    ]
    if (before_us := where.finished_before_us) is not None:
        obstacles += [
            f"{dialect.ledger} r WHERE r.job_id = jobs.id AND finished_us >= {before_us:d}"
        ]
    is_idle = " AND ".join(f"(SELECT 1 FROM {source} LIMIT 1) IS NULL" for source in obstacles)
    last_state = rows.LAST_STATE.format(runs=dialect.ledger)
    is_fine = f"failures = 0 AND coalesce({last_state}, '') NOT IN ('missed', 'lost')"
    is_dismissed = "(SELECT count(dismissed_us) FROM failed_work w WHERE w.job_id = jobs.id) > 0"
    is_done = f"{is_idle} AND ({is_fine} OR {is_dismissed})"
    return [
        "next_slot_us IS NULL AND enabled AND parked = '' AND quarantined = ''",
        f"copy_of = 0 AND run_on || ' ' NOT LIKE '{EACH} %'",
        # In this order, because a job without a schedule may have millions of runs.
        f"CASE WHEN {_is_one_time(dialect)} THEN {is_done} ELSE false END",
    ]


def _is_one_time(dialect: Dialect) -> str:
    """Return ``Definition.is_one_time`` as SQL."""
    if dialect == SQLITE:
        json, no = "iif(json_valid(d.definition), d.definition, NULL)", "0"
    else:
        json, no = "replace(d.definition, '\\u0000', '\\u0020')::jsonb", "'false'"
    schedule = f"coalesce({json} ->> 'override', {json} ->> 'schedule')"
    return (
        f"(SELECT ' ' || {schedule} LIKE '% @at %'"
        f" OR {json} ->> 'repeat' = {no} AND {schedule} IS NOT NULL"
        " FROM definitions d WHERE d.job_id = jobs.id"
        """ AND (d.definition LIKE '%@at%' OR d.definition LIKE '%"repeat":false%'))"""
    )
