"""SQL fragments that decide whether a failed run still needs attention.

A run and its manual retries are separate rows, but they all attempt the same piece of *work*, which
is identified by the key of the first run. A key is ``(slot_us, job_id, trigger_id)``. The run for a
*slot*, one of the job's scheduled times, has an empty ``trigger_id``; all other runs have one.
A backfill, or the run of ``run-instead``, attempts the work of its slot too.

Suppose that a one-time job fails at 09:00. That adds a row to ``failed_work``, and the work is
*listed* by ``everbell failed list``. A user retries it, which adds a new run, and a row in
``run_links`` that *links* it to the first. The retry is a *stand-in* for the failed run: while it
is unfinished the work is *retrying*, and once it succeeds the work is *superseded* and leaves the
list. These states are never stored. The conditions here compute them from the runs.

The fragments rely on fixed table aliases:

- ``w``: a row of ``failed_work``
- ``l``: a row of ``run_links``
- ``r``: a run in ``dialect.ledger``, the table or view that holds all runs
- ``g``: a row of a JSON parameter, which ``Dialect.given`` turns into a table

The enclosing query must provide ``w`` and ``g``. A function that takes a ``condition`` introduces
its own ``r`` in a subquery, and the condition refers to that.
"""

from collections.abc import Iterable
from string.templatelib import Template
from typing import NamedTuple

from msgspec.structs import astuple

from everbell.domain.fields import DAY_S
from everbell.domain.run import RunKey
from everbell.domain.times import US
from everbell.domain.work.results import PASSED_OVER
from everbell.stores import conditions, rows
from everbell.stores.dialect import Dialect


class Key(NamedTuple):
    """A run's key as three SQL expressions.

    In an f-string, ``Key.of("r")`` becomes ``r.slot_us, r.job_id, r.trigger_id``.
    """

    slot: str
    job: str
    trigger: str

    def __str__(self) -> str:
        return ", ".join(self)

    @classmethod
    def of(cls, alias: str) -> Key:
        """Return the key of the row with this alias."""
        return cls(f"{alias}.slot_us", f"{alias}.job_id", f"{alias}.trigger_id")


KEY_COLUMNS = "slot job trigger_id:text"
"""The columns for ``Dialect.given`` that give the table ``g`` the key ``GIVEN``."""
GIVEN = Key("g.slot", "g.job", "g.trigger_id")
WORK = Key.of("w")
LAST_RUN = Key("w.last_slot_us", "w.job_id", "w.last_trigger_id")
"""The key of the most recent failed run of ``w``, whereas ``WORK`` is the key of its first run."""

IS_DONE = "(r.state = 'succeeded' OR r.state = 'skipped' AND r.started_us IS NOT NULL)"
"""The run succeeded, or it started and then found that there was nothing to do."""

NEVER_RAN = (
    f"(r.state = 'missed' OR r.state = 'skipped' AND r.reason IN {tuple(map(str, PASSED_OVER))})"
)
"""The scheduler dropped the slot, because of an outage, a pause or other runs in its way.
Keep this in step with ``domain.work.results.never_ran``."""

# Appending '' keeps the query planner from using an index on `state`. It would scan all unfinished
# runs that way, when it could look up the few that we want by key.
IS_UNFINISHED = f"r.state || '' IN {rows.UNFINISHED_STATES}"

_IS_PLAIN_MANUAL = (
    "r.cause IN ('manual', 'retry') AND r.input IS NULL AND r.parent = ''"
    f" AND NOT {conditions.COMES_FROM_LATER}"
)
"""A user started or retried the run, and it does just what a scheduled run would: it has no custom
input, wasn't triggered by a parent run, and doesn't stem from a "run later" request."""

_MANUAL_BEFORE_US = DAY_S * US
"""How far back to search for a manual run that was still running at the time of a slot."""


def given_keys(dialect: Dialect, keys: Iterable[RunKey]) -> Template:
    """Return keys as the table ``g``, sorted and without duplicates."""
    return dialect.given(KEY_COLUMNS, map(astuple, sorted(set(keys))))


def has_key(alias: str, key: Key) -> str:
    """Return the condition that the key of the row ``alias`` equals ``key``."""
    return f"({Key.of(alias)}) = ({key})"


def links_to(work: Key) -> str:
    """Return the condition that the link ``l`` leads to this work."""
    return f"(l.work_slot_us, l.job_id, l.work_trigger_id) = ({work})"


def join_run(dialect: Dialect, key: Key) -> str:
    """Return a join with the run ``r`` that has this key."""
    return dialect.lookup(dialect.ledger, "r", has_key("r", key))


def is_listed(dialect: Dialect) -> str:
    """Return the condition that ``w`` is neither dismissed by a user nor superseded."""
    return f"w.dismissed_us IS NULL AND NOT {is_superseded(dialect, WORK)}"


def is_retrying(dialect: Dialect) -> str:
    """Return the condition that the failed work ``w`` has an unfinished stand-in."""
    return _has_stand_in(dialect, WORK, IS_UNFINISHED)


def is_gone(dialect: Dialect, key: Key) -> str:
    """Return the condition that the run with this key has been deleted from the history."""
    return f"NOT {has_run(dialect, has_key('r', key))}"


def is_superseded(dialect: Dialect, work: Key) -> str:
    """Return the condition that failed work no longer needs a retry.

    Either a stand-in has done it, or the work is a slot and the job has a later slot, whether still
    to come or already in the history. For a one-time job, that means that a user has rescheduled
    it. The later slot needn't succeed: it takes over from this one either way.
    """
    is_planned = _exists(f"jobs j WHERE j.id = {work.job} AND j.next_slot_us > {work.slot}")
    is_decided = has_run(
        dialect, f"r.job_id = {work.job} AND r.slot_us > {work.slot} AND r.trigger_id = ''"
    )
    has_later_slot = f"{work.trigger} = '' AND ({is_planned} OR {is_decided})"
    return f"({_has_stand_in(dialect, work, IS_DONE)} OR {has_later_slot})"


def _has_stand_in(dialect: Dialect, work: Key, condition: str) -> str:
    """Return the condition that the work has a stand-in ``r`` that meets ``condition``.

    Every run linked to the work is a stand-in. But when a slot fails, a user may simply start the
    job by hand, which creates no link. So for a slot, a plain manual run counts too, unless it had
    already finished before the slot's time. (A manual run's ``slot_us`` is when it was requested.)
    """
    has_link = has_linked_run(dialect, work, condition)
    has_manual_run = has_run(
        dialect,
        f"r.job_id = {work.job} AND r.slot_us > {work.slot} - {_MANUAL_BEFORE_US}"
        f" AND {_IS_PLAIN_MANUAL} AND coalesce(r.finished_us, {work.slot}) >= {work.slot}"
        f" AND {condition}",
    )
    return f"({has_link} OR {work.trigger} = '' AND {has_manual_run})"


def has_linked_run(dialect: Dialect, work: Key, condition: str) -> str:
    """Return the condition that the work has a linked run ``r`` that meets ``condition``."""
    linked_runs = f"run_links l {join_run(dialect, Key.of('l'))}"
    return _exists(f"{linked_runs} WHERE {links_to(work)} AND {condition}")


def has_run(dialect: Dialect, condition: str) -> str:
    """Return the condition that any run ``r`` meets ``condition``."""
    return _exists(f"{dialect.ledger} r WHERE {condition}")


def _exists(source: str) -> str:
    """Return the equivalent of ``EXISTS (SELECT 1 FROM source)``.

    PostgreSQL may turn a real EXISTS into a join that reads the whole table. It leaves a scalar
    subquery alone, so this form costs one lookup per row.
    """
    return f"((SELECT 1 FROM {source} LIMIT 1) IS NOT NULL)"
