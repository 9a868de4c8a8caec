"""Finds rows by their keys, whatever PostgreSQL's statistics say.

The statistics of ``runs`` are nearly always wrong: they describe an empty table, or only runs for
next week, when thousands of runs arrive. An ordinary join may then read all runs for each given
key. So each statement leaves the planner only one plan. ``functions.sql`` follows the same rules:

- A *lookup* is a subquery that compares each column of the key with ``=``. In FROM, it is LATERAL
  and ends with ``OFFSET 0``, so that it can't become a join (``Dialect.lookup``).
- UPDATE and DELETE take the row at the address (``ctid``) that a lookup returns. They may leave out
  a row that another session changes meanwhile. So lock it in an earlier statement, or accept that
  it is skipped, as with SKIP LOCKED.
- Any other condition is hidden from the indexes, by ``|| ''`` for a string and ``+`` for a number.
  For example, ``state || '' = 'queued'`` can't use the index of queued runs instead of the key.
- A job's id is only a part of a run's key. ``Dialect.runs_of_job`` searches by that.

The given keys are the rows ``a``, with the columns ``slot``, ``job`` and ``trigger``.
"""

from everbell.stores.dialect import POSTGRES

_HAS_GIVEN_KEY = "(slot_us, job_id, trigger_id) = (a.slot, a.job, a.trigger)"

GIVEN_RUN = POSTGRES.lookup("runs", "r", _HAS_GIVEN_KEY)
"""Joins each given key with its run ``r``."""
GIVEN_JOB = POSTGRES.lookup("jobs", "j", "id = a.job")
"""Joins each given id with its job ``j``."""
JOB_OF_RUN = POSTGRES.lookup("jobs", "jobs", "id = r.job_id")
"""Joins each run ``r`` with its row of ``jobs``."""
WHOLE_JOBS = f"jobs {POSTGRES.lookup('definitions', 'definitions', 'job_id = id')}"
"""Jobs with their definitions, for a search by the columns of ``jobs``."""
IS_GIVEN_RUN = f"r.ctid = (SELECT ctid FROM runs WHERE {_HAS_GIVEN_KEY})"
"""The condition of an UPDATE or DELETE of ``runs r``."""
IS_GIVEN_JOB = "j.ctid = (SELECT ctid FROM jobs WHERE id = a.job)"
"""The condition of an UPDATE of ``jobs j``."""


def locked_run(condition: str) -> str:
    """Return ``GIVEN_RUN`` for the runs that meet a condition, and can be locked at once."""
    wanted = f"{_HAS_GIVEN_KEY} AND {condition}"
    return POSTGRES.lookup("runs", "r", f"{wanted} FOR NO KEY UPDATE SKIP LOCKED")


def delete_given(table: str) -> str:
    """Return the statement that deletes the rows of the given runs from a table."""
    # An address is unique only within its partition.
    return f"""
        DELETE FROM {table} t USING a CROSS JOIN LATERAL (
            SELECT tableoid, ctid FROM {table} WHERE {_HAS_GIVEN_KEY} OFFSET 0
        ) found
        WHERE t.ctid = found.ctid AND t.tableoid = found.tableoid
    """
