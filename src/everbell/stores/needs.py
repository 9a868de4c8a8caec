"""The parts of the statements of ``NeedsStore`` that are the same on all databases."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Any

import msgspec

from everbell.domain.job import Job, needed_names
from everbell.domain.reasons import NEEDS
from everbell.domain.run import Run
from everbell.ports.needs import MovedWait, WaitingRun
from everbell.stores import rows
from everbell.stores.reasons import has_code

_OF_SLOT = f"(trigger_id = '' OR {rows.IS_RETRY} OR cause = 'backfill')"
HAS_WAITED = f"({has_code(NEEDS)} AND {_OF_SLOT})"
WAITS = f"attempt = 1 AND {HAS_WAITED}"
FIELD = """'"needs":{"jobs":['"""
"""What the stored definition of a job with ``needs`` contains. Both databases index these."""
SIMILAR_MAX = 100
"""How many further jobs ``needing_jobs`` reads, in case some only look like those it wants."""
_ORDER = f"due_us, {rows.KEY}"


def waiting_query(runs: str, mark: str) -> str:
    """Return the query of ``waiting_runs``. ``mark``: the first character of a parameter."""
    limit, due, slot, job, trigger = (f"{mark}{number}" for number in range(1, 6))
    return (
        f"SELECT {rows.KEY}, due_us, (SELECT version FROM jobs WHERE id = job_id), version"
        f" FROM {runs} WHERE state = 'queued' AND ({_ORDER}) > ({due}, {slot}, {job}, {trigger})"
        f" AND {rows.WAITING_FROM} = 0 AND {WAITS} ORDER BY {_ORDER} LIMIT {limit}"
    )


def position(now_us: int, after: WaitingRun | None) -> tuple[int, int, int, str]:
    """Return the parameters of ``waiting_query`` that follow the limit."""
    if after is None or after.due_us <= now_us:
        return now_us, rows.MAX_ID, 0, ""
    return after.due_us, after.key.slot_us, after.key.job_id, after.key.trigger_id


def waiting_run(row: Any) -> WaitingRun:
    """Build a waiting run from a row of ``waiting_query``."""
    return WaitingRun(key=rows.key(row), due_us=row[3], version=row[4], wait_version=row[5])


def move_values(move: MovedWait) -> tuple[int, int, str, int, int, int, int]:
    """Return the key of a run, its due time and version as they were read, and the new ones."""
    run = move.run
    key = move.run.key
    stored = (run.due_us, run.wait_version)
    return key.slot_us, key.job_id, key.trigger_id, *stored, move.due_us, move.version


def latest_slots(ledger: str) -> tuple[str, str]:
    """Return the subqueries for the two slots of ``slot_runs``; they read ``job`` and ``at_us``."""
    query = (
        f"(SELECT slot_us FROM {ledger} WHERE job_id = job AND slot_us <= at_us AND {{}}"
        " ORDER BY job_id DESC, slot_us DESC LIMIT 1)"
    )
    return query.format("trigger_id = ''"), query.format("(trigger_id = '' OR cause = 'backfill')")


def by_place(found: Iterable[Any], count: int) -> list[list[Run]]:
    """Sort rows, which begin with the index of their question, into one list for each question."""
    answers: list[list[Run]] = [[] for _ in range(count)]
    for row in found:
        answers[row[0]].append(rows.run(row[1:]))
    return [sorted(runs, key=lambda run: run.key) for runs in answers]


def stored_name(name: str | None) -> str:
    """Return a text that is in every stored definition which needs this job; None = any job."""
    return '"' if name is None else msgspec.json.encode(name).decode()


def needing(found: Iterable[Any], name: str | None, limit: int) -> list[Job]:
    """Build the jobs that really need a job: their data may contain the same text."""
    named = ((job, needed_names(job.definition)) for job in map(rows.job, found))
    return list(islice((job for job, names in named if names and name in {None, *names}), limit))
