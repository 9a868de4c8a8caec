"""The condition for one-time jobs that have nothing left to do."""

from __future__ import annotations

from everbell.domain.machines.machines import EACH
from everbell.ports.job_filter import JobFilter
from everbell.stores import rows
from everbell.stores.dialect import SQLITE, Dialect
from everbell.stores.work import NEVER_RAN, Statements


def finished_terms(where: JobFilter, dialect: Dialect) -> list[str]:
    """Return the conditions on ``jobs`` for ``JobFilter.finished``."""
    if not where.finished:
        return []
    statements = Statements(dialect)
    obstacles = [
        f"runs r WHERE r.job_id = jobs.id AND r.state IN {rows.UNFINISHED_STATES}",
        f"failed_work w WHERE w.job_id = jobs.id AND {statements.is_listed}",
        "expired_work w WHERE w.job_id = jobs.id",
    ]
    if (before_us := where.finished_before_us) is not None:
        obstacles += [
            f"{dialect.ledger} r WHERE r.job_id = jobs.id AND finished_us >= {before_us:d}"
        ]
    is_idle = " AND ".join(f"(SELECT 1 FROM {source} LIMIT 1) IS NULL" for source in obstacles)
    last_state = rows.LAST_STATE.format(runs=dialect.ledger)
    # Beside a node of 1.3, such a slot isn't listed.
    passed_over = (
        f"SELECT 1 FROM {dialect.ledger} s WHERE s.job_id = jobs.id AND s.trigger_id = ''"
        f" AND {NEVER_RAN.format('s')}"
        f" AND NOT {statements.is_made_good('s.slot_us, s.job_id, s.trigger_id')} LIMIT 1"
    )
    is_fine = f"failures = 0 AND coalesce({last_state}, '') <> 'lost' AND ({passed_over}) IS NULL"
    is_dismissed = "(SELECT count(dismissed_us) FROM failed_work w WHERE w.job_id = jobs.id) > 0"
    is_done = f"{is_idle} AND ({is_fine} OR {is_dismissed})"
    return [
        "next_slot_us IS NULL AND enabled AND parked = '' AND quarantined = ''",
        f"copy_of = 0 AND run_on || ' ' NOT LIKE '{EACH} %'",
        # In this order, because a job without a schedule may have millions of runs.
        f"CASE WHEN {_is_one_time(dialect)} THEN {is_done} ELSE false END",
    ]


def held_one_time_slots(dialect: Dialect) -> str:
    """Return a query for the slots of one-time jobs that ``rows.SKIP_HELD`` would end."""
    mark = dialect.mark
    is_held = rows.CAME_DUE_IN_HOLD.format(hold=f"{mark}1", since=f"{mark}2", now=f"{mark}3")
    of_job = f"SELECT {_is_one_time(dialect)} FROM jobs WHERE jobs.id = runs.job_id"
    return f"SELECT {rows.KEY} FROM runs WHERE {is_held} AND ({of_job})"


def _is_one_time(dialect: Dialect) -> str:
    """Return ``Definition.is_one_time`` as a condition on ``jobs``."""
    if dialect == SQLITE:
        json = "iif(json_valid(d.definition), d.definition, NULL)"
        no = "0"
    else:
        json = "replace(d.definition, '\\u0000', '\\u0020')::jsonb"
        no = "'false'"
    schedule = f"coalesce({json} ->> 'override', {json} ->> 'schedule')"
    return (
        f"(SELECT ' ' || {schedule} LIKE '% @at %'"
        f" OR {json} ->> 'repeat' = {no} AND {schedule} IS NOT NULL"
        " FROM definitions d WHERE d.job_id = jobs.id"
        """ AND (d.definition LIKE '%@at%' OR d.definition LIKE '%"repeat":false%'))"""
    )
