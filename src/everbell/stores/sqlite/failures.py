"""Lists failed work in the transaction that stores a result or a decision.

``stores.work`` defines work and links, and the aliases in this statement.
"""

from __future__ import annotations

from collections.abc import Sequence

import apsw

from everbell.ports.store import Finish, Verdict
from everbell.stores import rows
from everbell.stores.dialect import SQLITE
from everbell.stores.failed_work import FAILURE_COLUMNS, failures_json, failures_of
from everbell.stores.work import GIVEN, IS_DONE, NEVER_RAN, Key, has_key, is_superseded


def listing_statement(parameter: str, *, renews: bool) -> str:
    """Return the statement that lists the runs of ``failures_json``, if they have failed.

    ``renews``: a run becomes the last one of work that is listed already.
    """
    work = Key("f.work_slot", "f.job", "f.work_trigger")
    on_conflict = "NOTHING"
    if renews:
        on_conflict = (
            "UPDATE SET last_slot_us = excluded.last_slot_us,"
            " last_trigger_id = excluded.last_trigger_id"
            " WHERE last_trigger_id <> excluded.last_trigger_id"
        )
    # `f` is a given run that has failed or never ran, with the key of its work. A stored link knows
    # that key better than the caller. The run is listed if it has the input that its rule asks for,
    # or if its work has a row already; but not if the first run or a stand-in has done the work.
    return f"""
        INSERT INTO failed_work ({rows.KEY}, project_id, failed_us, last_slot_us, last_trigger_id)
        SELECT {work}, f.project_id, f.finished_us, f.slot, f.trigger_id
        FROM (
            SELECT {GIVEN}, r.project_id, r.finished_us,
                coalesce(l.work_slot_us, g.work_slot) AS work_slot,
                coalesce(l.work_trigger_id, g.work_trigger) AS work_trigger,
                r.input IS NOT NULL OR NOT g.needs_input AS meets_rule
            FROM {SQLITE.given(FAILURE_COLUMNS, parameter)}
            CROSS JOIN runs r ON {has_key("r", GIVEN)}
            LEFT JOIN run_links l ON {has_key("l", GIVEN)}
            WHERE r.state IN ('failed', 'lost', 'timed_out') OR {NEVER_RAN}
        ) f
        WHERE (f.meets_rule OR EXISTS (SELECT 1 FROM failed_work w WHERE {has_key("w", work)}))
        AND NOT EXISTS (SELECT 1 FROM runs r WHERE {has_key("r", work)} AND {IS_DONE})
        AND NOT {is_superseded(SQLITE, work)}
        ON CONFLICT (job_id, slot_us, trigger_id) DO {on_conflict}
    """.strip()


_ADD = listing_statement("?1", renews=False)
_RENEW = listing_statement("?1", renews=True)


def list_failures(sql: apsw.Cursor, ends: Sequence[Finish | Verdict]) -> None:
    """List the failed work among ends that have just been stored."""
    failures = failures_of(ends)
    if failures:
        sql.execute(_RENEW, (failures_json(failures),))


def add_failures(sql: apsw.Cursor, failures: str) -> int:
    """List the runs of ``failures_json`` whose work has no row yet; return how many."""
    sql.execute(_ADD, (failures,))
    return sql.connection.changes()
