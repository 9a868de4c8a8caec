"""The SQL conditions for one-time jobs, and for those that have nothing left to do.

``everbell job list --finished`` shows such jobs, and ``everbell job delete-finished`` deletes them.
A reminder that was sent yesterday is *finished*. One that failed isn't, until another run has done
its work or a user has dismissed the failure.

The conditions describe a row of ``jobs``. Failed work is *superseded* if a retry, a manual run or a
later slot has taken its place. Until it is superseded or dismissed, it is *listed* by ``everbell
failed list``. If its runs leave the history first, ``expired_work`` still counts it.
"""

from everbell.domain.machines.machines import EACH
from everbell.ports.job_filter import JobFilter
from everbell.stores import conditions, rows
from everbell.stores.dialect import Dialect
from everbell.stores.work.fragments import NEVER_RAN, Key, is_listed, is_superseded


def finished_terms(where: JobFilter, dialect: Dialect) -> list[str]:
    """Return the conditions for ``JobFilter.finished``; none if the filter doesn't ask for that."""
    if not where.finished:
        return []

    is_done = f"{_is_idle(dialect, where.finished_before_us)} AND {_needs_no_attention(dialect)}"
    return [
        # No slot is left, and the job wasn't stopped: by a user, after repeated failures (parked),
        # or because it is unreadable (quarantined).
        "next_slot_us IS NULL AND enabled AND parked = '' AND quarantined = ''",
        # A job that runs on each machine has a copy for each, and further machines may join. So
        # neither it nor its copies are ever finished. With the added space, one pattern matches
        # both `each` and `each LABEL`.
        f"copy_of = 0 AND run_on || ' ' NOT LIKE '{EACH} %'",
        # In this order, because a job without a schedule may have millions of runs.
        f"CASE WHEN {is_one_time(dialect)} THEN {is_done} ELSE false END",
    ]


def _is_idle(dialect: Dialect, since_us: int | None) -> str:
    """Return the condition that a job has no open work, and no run that has ended since then."""
    open_work = [
        f"runs r WHERE r.job_id = jobs.id AND r.state IN {rows.UNFINISHED_STATES}",
        f"failed_work w WHERE w.job_id = jobs.id AND {is_listed(dialect)}",
        "expired_work w WHERE w.job_id = jobs.id",
    ]
    if since_us is not None:
        recent_runs = f"{dialect.ledger} r WHERE r.job_id = jobs.id AND finished_us >= {since_us:d}"
        open_work.append(recent_runs)
    return " AND ".join(f"(SELECT 1 FROM {source} LIMIT 1) IS NULL" for source in open_work)


def _needs_no_attention(dialect: Dialect) -> str:
    """Return the condition that a job did its work, or that a person has dismissed its failure."""
    # A planned slot (empty `trigger_id`) that was missed or dropped leaves the job's work undone.
    # Older Everbell versions didn't always list that as failed work, so search the runs too.
    slot_that_never_ran = f"""
        SELECT 1 FROM (
            SELECT {rows.KEY} FROM {dialect.ledger} r
            WHERE r.job_id = jobs.id AND r.trigger_id = '' AND {NEVER_RAN}
        ) s
        WHERE NOT {is_superseded(dialect, Key.of("s"))} LIMIT 1
    """

    # A run that was lost with its node isn't counted in `failures`, so it needs its own test.
    did_its_work = (
        f"failures = 0 AND coalesce({conditions.last_state(dialect)}, '') <> 'lost'"
        f" AND ({slot_that_never_ran}) IS NULL"
    )

    # One dismissal is enough, because `_is_idle` rules out any other failure that is still listed.
    is_dismissed = "(SELECT count(dismissed_us) FROM failed_work w WHERE w.job_id = jobs.id) > 0"
    return f"(({did_its_work}) OR {is_dismissed})"


def is_one_time(dialect: Dialect) -> str:
    """Return ``Definition.is_one_time`` as a condition; it may be NULL instead of false."""
    if dialect.is_sqlite:
        definition = "iif(json_valid(d.definition), d.definition, NULL)"
        false = "0"
    else:
        definition = "replace(d.definition, '\\u0000', '\\u0020')::jsonb"  # jsonb has no NUL
        false = "'false'"

    # An override, if there is one, takes the place of the schedule.
    schedule = f"coalesce({definition} ->> 'override', {definition} ->> 'schedule')"
    # `@at` may follow `CRON_TZ=...`, and any kind of white space may surround it.
    is_at_a_time = f"{schedule} LIKE '%@at%'"
    does_not_repeat = f"{definition} ->> 'repeat' = {false} AND {schedule} IS NOT NULL"
    return f"""(
        SELECT {is_at_a_time} OR ({does_not_repeat})
        FROM definitions d WHERE d.job_id = jobs.id
        -- Searching the text is much faster than parsing it, and rules out most jobs.
        AND (d.definition LIKE '%@at%' OR d.definition LIKE '%"repeat":false%')
    )"""
