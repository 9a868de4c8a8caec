"""Adds entries to ``everbell failed list``, in the transaction that stores a result or a decision.

That list is the table ``failed_work``. It is for work that no later run will make up for, such as a
one-time job that has failed. A run and its manual retries are the same *work*, so they share one
entry, which has the key of the first run. ``run_links`` connects each retry with that key.

Here, to *list* a run means to insert its entry.
"""

from collections.abc import Sequence

import apsw

from everbell.domain.runs.states import FAILED
from everbell.ports.store import Finish, Verdict
from everbell.stores import rows
from everbell.stores.dialect import SQLITE
from everbell.stores.statements import for_sqlite
from everbell.stores.work.fragments import GIVEN, IS_DONE, NEVER_RAN, Key, has_key, is_superseded
from everbell.stores.work.undone_requests import FAILURE_COLUMNS, failures_json, failures_of


def listing_statement(parameter: str, *, renews: bool) -> str:
    """Return the statement that lists the given runs, if they have failed or never ran.

    ``parameter`` is the placeholder for the result of ``failures_json``. If the work has an entry
    already, ``renews`` makes the given run its latest one. Otherwise that entry stays as it is.
    """
    work = Key("f.work_slot", "f.job", "f.work_trigger")
    given, _ = for_sqlite(SQLITE.given(FAILURE_COLUMNS, ()))
    given = given.replace("?1", parameter)
    on_conflict = "NOTHING"
    if renews:
        on_conflict = (
            "UPDATE SET last_slot_us = excluded.last_slot_us,"
            " last_trigger_id = excluded.last_trigger_id"
            " WHERE last_trigger_id <> excluded.last_trigger_id"
        )

    # `SQLITE.given` turns the parameter into the table `g`, whose key is `GIVEN`. The subquery `f`
    # keeps the runs `r` that have failed, or whose slot was missed or dropped (`NEVER_RAN`). It
    # adds the key of their work, for which a stored link `l` is more reliable than the caller.
    #
    # Some runs (`needs_input`) are only worth listing if they had custom input, because otherwise
    # the job's next run does the same. `meets_rule` tests that, but an existing entry `w` overrides
    # it.
    #
    # Nothing is listed if the first run has done the work, or if the work is superseded: another
    # run, such as a retry, has done it, or it is a slot and the job has a later one.
    return f"""
        INSERT INTO failed_work ({rows.KEY}, project_id, failed_us, last_slot_us, last_trigger_id)
        SELECT {work}, f.project_id, f.finished_us, f.slot, f.trigger_id
        FROM (
            SELECT {GIVEN}, r.project_id, r.finished_us,
                coalesce(l.work_slot_us, g.work_slot) AS work_slot,
                coalesce(l.work_trigger_id, g.work_trigger) AS work_trigger,
                r.input IS NOT NULL OR NOT g.needs_input AS meets_rule
            FROM {given}
            CROSS JOIN runs r ON {has_key("r", GIVEN)}
            LEFT JOIN run_links l ON {has_key("l", GIVEN)}
            WHERE r.state IN {FAILED} OR {NEVER_RAN}
        ) f
        WHERE (f.meets_rule OR EXISTS (SELECT 1 FROM failed_work w WHERE {has_key("w", work)}))
        AND NOT EXISTS (SELECT 1 FROM runs r WHERE {has_key("r", work)} AND {IS_DONE})
        AND NOT {is_superseded(SQLITE, work)}
        ON CONFLICT (job_id, slot_us, trigger_id) DO {on_conflict}
    """.strip()


_ADD = listing_statement("?1", renews=False)
_RENEW = listing_statement("?1", renews=True)


def list_failures(sql: apsw.Cursor, ends: Sequence[Finish | Verdict]) -> None:
    """List the failed work among ends that have just been stored, and update existing entries."""
    failures = failures_of(ends)
    if failures:
        sql.execute(_RENEW, (failures_json(failures),))


def add_failures(sql: apsw.Cursor, failures: str) -> int:
    """List the runs of ``failures_json`` whose work has no row yet; return how many."""
    sql.execute(_ADD, (failures,))
    return sql.connection.changes()
