"""The SQL conditions on jobs, runs and nodes that several statements use, on all databases.

A condition names the columns of its table without an alias, unless it says otherwise.

- An *alert* is stored as a job whose action is ``notify``, and its runs are its messages.
- A *future* run was requested for a later time that hasn't come yet.
- A job is *parked* after repeated failures, and *quarantined* if no scheduler can read it. The
  columns ``parked`` and ``quarantined`` have the reason, so ``''`` means that the job is neither.
"""

from collections.abc import Collection
from functools import cache
from string.templatelib import Template

from everbell.domain.runs.keys import BACKFILL, INSTEAD, LATER, OF_LATER, RETRY
from everbell.domain.runs.lanes import ALERTS
from everbell.stores.dialect import Dialect

# --- nodes ---

IS_LIVING = "state IN ('draining', 'throttled', 'up')"
"""Whether a node hasn't ended. Unlike a condition with NOT, it can use the index of states."""
LIVE_NODES = f"SELECT id, name, host, version FROM nodes WHERE {IS_LIVING} AND lease_until_us >= "
"""Reads ``LiveNode`` from the tables of any release. Append an expression for the current time."""

# --- jobs ---

# The index `definitions_notify` has this condition. It reads the text that follows `"action":{`
# (10 characters), because an index with a JSON function would refuse a damaged row.
ALERT_IDS = (
    "(SELECT job_id FROM definitions"
    """ WHERE substr(definition, instr(definition, '"action":') + 10, 15) = '"kind":"notify"')"""
)
NOTIFIES = f"jobs.id IN {ALERT_IDS}"
"""Whether a job is an alert."""
IS_RETIRED = "(retired_version <> 0 AND retired_version = jobs.version)"
"""Whether a job has left its file. The first test allows the index ``jobs_retired``."""
IS_NOT_RETIRED = f"{IS_RETIRED} IS NOT TRUE"
"""The opposite, even for older tables, whose missing columns are read as NULL."""
RETIRED_IDS = f"SELECT id FROM jobs WHERE {IS_RETIRED}"
IN_SCOPE = (
    "(scope = 'all' OR (scope = 'project' AND target_id = jobs.project_id)"
    " OR (scope = 'job' AND target_id IN (jobs.id, jobs.copy_of)))"
)
"""Whether a job is in the scope of a row of ``holds``, or of ``releases`` (holds that have ended).

A job that runs on each machine has a copy for each, whose ``copy_of`` is the id of the original. So
a hold of the original applies to its copies too.
"""
COVERS = f"{IN_SCOPE} AND (scope = 'job' OR NOT {NOTIFIES})"
"""Whether a hold stops a job. Only its own hold stops an alert."""
HELD = f"(SELECT count(*) FROM holds WHERE scope <> 'all' AND {COVERS})"
"""The correct value of ``jobs.held``, which counts the holds of a job and of its project."""
_ALL_IS_HELD = "EXISTS (SELECT 1 FROM holds WHERE scope = 'all')"
MAY_START = f"held = 0 AND (NOT {_ALL_IS_HELD} OR {NOTIFIES})"
"""Whether holds let a job's new runs start."""


@cache
def is_plannable(dialect: Dialect) -> str:
    """Return the condition that nodes plan a job's slots. It allows the index ``jobs_due``."""
    return (
        f"{dialect.is_enabled} AND parked = '' AND quarantined = '' AND held = 0"
        f" AND NOT {_ALL_IS_HELD} AND next_slot_us IS NOT NULL"
    )


def matches_labels(labels: Collection[str] | None) -> Template:
    """Return the condition that a job may run on a node with these labels; None = any job may."""
    return t"true" if labels is None else t"(run_on = '' OR run_on {labels:in text})"


JOBS_WITH_QUEUED_RUNS = """with_queued_runs (job) AS (
    SELECT (SELECT job_id FROM runs WHERE state = 'queued' ORDER BY job_id LIMIT 1)
    UNION ALL
    SELECT (SELECT job_id FROM runs WHERE state = 'queued' AND job_id > job ORDER BY job_id LIMIT 1)
    FROM with_queued_runs WHERE job IS NOT NULL
)"""
"""The table of the ids of all jobs that have queued runs, for use after WITH RECURSIVE.

It jumps from one job to the next in an index, so each job costs one lookup, however many runs it
has. Its last row is NULL. It avoids ``min()``, for which PostgreSQL would read the whole queue if
outdated statistics said that the queue is empty.
"""

# --- runs ---


def _is_from(prefix: str) -> str:
    """Return the condition that a run's ``trigger_id`` begins with this prefix.

    That part of the key says where a run comes from (``domain.runs.keys``), and is empty for a
    planned slot. We test it instead of ``cause``, because every index of runs on SQLite has it.
    """
    return f"substr(trigger_id, 1, {len(prefix)}) = '{prefix}'"


IS_BACKFILL = _is_from(BACKFILL)
IS_RETRY = _is_from(RETRY)
IS_REPLACEMENT = _is_from(INSTEAD)
"""Whether a run takes the place of a slot that a user has moved with ``run-instead``."""
IS_WITHDRAWN_MOVE = (
    f"({IS_REPLACEMENT} AND state = 'cancelled' AND attempt = 1 AND started_us IS NULL)"
)
"""Whether it is such a run that was cancelled before its start. Its slot is then just skipped."""
IS_LATER = _is_from(LATER)
"""Whether a run was requested for a later time, which is its ``slot_us``."""
COMES_FROM_LATER = (
    f"({IS_LATER} OR {IS_RETRY} AND substr(trigger_id, length(trigger_id)) = '{OF_LATER}')"
)
"""Whether it is such a run, or a manual retry of one, whose ``trigger_id`` ends in ``OF_LATER``."""
IS_FOR_NOW = f"(trigger_id <> '' AND NOT {IS_REPLACEMENT} AND NOT {IS_LATER})"
"""Whether a run was requested to start at once."""
IS_FOLLOWER = "(replace(trigger_id, '-', '') <> trigger_id AND cause = 'chain')"
"""Whether another run has started this one, as with ``then``. The first test is redundant: it looks
for the dash in such a ``trigger_id``, which SQLite can do in an index."""


def is_future(now_us: int) -> Template:
    """Return the condition that a run is a future run."""
    return t"state = 'queued' AND slot_us > {now_us} AND {IS_LATER:sql}"


def is_not_future(now_us: int) -> Template:
    """Return the condition that a run wasn't requested for a time that is still to come."""
    return t"(slot_us <= {now_us} OR NOT {IS_LATER:sql})"


WAITING_FROM = f"(CASE WHEN {IS_LATER} THEN slot_us ELSE 0 END)"
"""From when a queued run counts as waiting: the requested time if it has one, and otherwise 0. The
index ``runs_by_waiting_from`` has this expression."""


def last_state(dialect: Dialect) -> str:
    """Return the state of a job's latest run. A run for a later time counts once it was tried.

    If the history has no such run, this falls back on the summaries that remain of expired runs.
    """
    in_history = (
        f"(SELECT state FROM {dialect.ledger} r WHERE r.job_id = jobs.id"
        f" AND (NOT {IS_LATER} OR started_us IS NOT NULL OR state = 'failed')"
        f" AND NOT {IS_WITHDRAWN_MOVE}"
        " ORDER BY r.slot_us DESC, r.trigger_id DESC LIMIT 1)"
    )
    in_summaries = (
        "(SELECT state FROM run_summaries s WHERE s.job_id = jobs.id"
        " ORDER BY s.slot_us DESC, s.trigger_id DESC LIMIT 1)"
    )
    return f"coalesce({in_history}, {in_summaries})" if dialect.has_summaries else in_history


# --- a queued run, joined with its job ---

# Each crash also counts as an attempt, so only a higher number means a retry after a failure.
MAY_TAKE = (
    f"({MAY_START} OR attempt > crashes + 1"
    f" AND NOT EXISTS (SELECT 1 FROM holds WHERE pause_retries AND {COVERS}))"
)
"""Whether holds let the run start. A retry waits only for a hold with ``pause_retries``.
``run_rules.holding`` has the same rule in Python."""
IGNORES_STOP = f"(attempt > 1 OR (cause = 'manual' AND NOT {IS_LATER} AND NOT {IS_REPLACEMENT}))"
"""Whether the run starts although its job is disabled or parked. Further attempts do, and so do
manual runs, unless they were requested for a chosen time."""
TAKEABLE = (
    f"{MAY_TAKE} AND quarantined = ''"
    f" AND ((enabled AND parked = '') OR ({IGNORES_STOP} AND {IS_NOT_RETIRED}))"
)
"""Whether a node may claim the run, if limits allow."""
IS_TEST = f"({{job}}.line = {ALERTS} AND cause = 'manual' AND parent = '' AND input IS NULL)"
"""Whether the run is the test message of an alert, which doesn't wait for its other messages.

That is a manual run of an alert, without a parent run or an input. The column ``line`` is a part
of the number of a job's lane, and alerts have their own. Format it with the alias of the ``job``.
"""
MAX_ACTIVE = f"CASE WHEN NOT {IS_TEST.format(job='jobs')} THEN max_active END"
"""How many runs of the job may be active, including this one; NULL = any number."""
