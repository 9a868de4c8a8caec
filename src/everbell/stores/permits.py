"""Counts the permits that runs have under ``max_running`` and under shared limits.

A job with ``max_running: 2`` has two *permits*, and so has a limit of 2 that several jobs share. A
run has a permit from its first claim until it ends, even between two attempts. Such a *waiting
retry* is either claimed by a node or queued, and both mean the same. *Lingering work*, such as a
thread that continues after its run has timed out, has a permit too.

Each count exists in two forms:

- *Taken* counts all permits. A run needs a free one for its first attempt.
- *Executing* leaves out the waiting retries. A retry has its permit already, so only work that
  really runs can be in its way. Suppose that two retries wait, and a user lowers the limit to 1. If
  they counted against each other, neither could ever start.

So more runs can have a permit than a limit allows. A claimed retry then returns to the queue when
it is due, instead of starting (``core.waiting.must_queue_again``).

PostgreSQL's ``has_place_in_job`` and ``has_place_in_limits`` have the same rule. Its schema calls a
permit a *place*.
"""

from collections.abc import Iterable
from copy import copy
from functools import cache
from string.templatelib import Template
from typing import NamedTuple

from everbell.domain.runs.waiting import Wait
from everbell.stores import conditions, rows, waiting
from everbell.stores.dialect import Dialect
from everbell.stores.statements import Statement, for_sqlite

_IS_ACTIVE = f"state IN {rows.ACTIVE_STATES}"
IS_QUEUED_RETRY = "state = 'queued' AND attempt > 1"
"""The condition of the index ``runs_retrying``."""
IS_REFUSED = f"coalesce(waited_for, '') = '{Wait.REFUSED.code}'"
"""Whether a run waits after the status 429. In the queue, it has no permit of a shared limit."""
SOON_US = 1_000_000
"""A claimed retry that is due within this time counts as executing. Its node may be checking its
permit just now, by a clock that is a little ahead."""


def _is_executing(now_us: int | Template) -> Template:
    """Return the condition that a run is active, and doesn't just wait for its retry's time."""
    is_far_off = t"due_us > CAST({now_us} AS bigint) + {SOON_US:sql}"
    return t"{_IS_ACTIVE:sql} AND NOT (state = 'claimed' AND attempt > 1 AND {is_far_off})"


# --- a job; `job` is an expression for its id. What nodes need for each claim is cached. ---


@cache
def _count_runs(dialect: Dialect, job: str) -> str:
    """Return the query that counts a job's runs, without its WHERE."""
    return f"SELECT count(*) FROM {dialect.runs_of_job(job)} own"


def _runs_of_job(dialect: Dialect, job: str, condition: str) -> str:
    return f"({_count_runs(dialect, job)} WHERE {condition})"


def queued_retries_of_job(dialect: Dialect, job: str) -> str:
    """Return the expression for how many retries of a job are queued."""
    return _runs_of_job(dialect, job, IS_QUEUED_RETRY)


def first_attempts_of_job(dialect: Dialect, job: str, until_us: int) -> Template:
    """Return the expression for how many runs of a job are queued without a permit, up to a slot.

    A chained run can be set to start some time after its parent, and is in no run's way while it
    waits for that. So it doesn't count if it is due after ``until_us``.
    """
    count = _count_runs(dialect, job)
    # A difference, because SQLite's index of a job's queued runs doesn't have their attempts.
    return t"""(
        (
            {count:sql} WHERE state = 'queued' AND slot_us <= {until_us}
            AND NOT ({conditions.IS_FOLLOWER:sql} AND attempt = 1 AND due_us > {until_us})
        ) - ({count:sql} WHERE {IS_QUEUED_RETRY:sql} AND slot_us <= {until_us})
    )"""


def runs_with_permit(dialect: Dialect, job: str) -> str:
    """Return the expression for how many runs of a job have a permit, without lingering work."""
    return f"({_runs_of_job(dialect, job, _IS_ACTIVE)} + {queued_retries_of_job(dialect, job)})"


@cache
def taken_of_job(dialect: Dialect, job: str) -> str:
    """Return the expression for how many permits of a job are taken."""
    return f"({runs_with_permit(dialect, job)} + {waiting.OF_JOB.format(job)})"


def executing_of_job(dialect: Dialect, job: str, now_us: int | Template) -> Template:
    """Return the expression for how many permits of a job count against a retry."""
    runs = t"({_count_runs(dialect, job):sql} WHERE {_is_executing(now_us)})"
    return t"({runs} + {waiting.OF_JOB.format(job):sql})"


# --- the shared limit `l`: any row with the columns `project_id` and `name` ---

MAXIMUM = """coalesce(
    (SELECT most FROM limits m WHERE m.project_id = l.project_id AND m.name = l.name), 1
)"""
"""How many runs the limit allows at once; 1 if no maximum was set."""
# Whether the run `own` is a queued retry that keeps its permit of a shared limit. It does so only
# while a node may claim it (TAKEABLE). Otherwise, a hold that pauses the retries of one job would
# also stop the other jobs of the limit. So would a receiver that refuses the calls of one job.
_KEEPS_LIMIT = f"""
    {IS_QUEUED_RETRY} AND NOT {IS_REFUSED}
    AND (SELECT {conditions.TAKEABLE} FROM jobs WHERE jobs.id = own.job_id)
"""
# For EXISTS or min(), PostgreSQL may read the whole queue instead of the index of retries.
# Every id is positive: that condition only turns SQLite's scan of this index into a search.
_IS_ANY_RETRY_QUEUED = f"""(
    SELECT job_id FROM runs WHERE job_id > 0 AND {IS_QUEUED_RETRY} ORDER BY job_id LIMIT 1
) IS NOT NULL"""
_JOBS_OF_LIMIT = "job_limits u WHERE u.project_id = l.project_id AND u.name = l.name"
_MANY_JOBS = 200
"""For a limit with more jobs, it is usually cheaper to visit each active run than each job."""


def _sum_over_jobs(dialect: Dialect, condition: Statement) -> Template:
    of_job = t"({_count_runs(dialect, 'u.job_id'):sql} WHERE {condition:sql})"
    return t"(SELECT CAST(coalesce(sum({of_job}), 0) AS bigint) FROM {_JOBS_OF_LIMIT:sql})"


def _limits_of_runs(dialect: Dialect) -> str:
    """Return a join of each run ``r`` with each limit ``u`` of its job."""
    return f"runs r {dialect.lookup('job_limits', 'u', 'u.job_id = r.job_id')}"


def _count_of_limit(dialect: Dialect, condition: Statement) -> Template:
    """Return the expression for how many runs of the limit are active, or meet a stricter rule."""
    if dialect.is_sqlite:
        return _sum_over_jobs(dialect, condition)
    return t"""CASE WHEN EXISTS (SELECT FROM {_JOBS_OF_LIMIT:sql} OFFSET {_MANY_JOBS:sql}) THEN (
        SELECT count(*) FROM {_limits_of_runs(dialect):sql}
        WHERE {condition:sql} AND u.project_id = l.project_id AND u.name = l.name
    ) ELSE {_sum_over_jobs(dialect, condition)} END"""


def active_of_limit(dialect: Dialect) -> str:
    """Return the expression for how many runs of the limit are active."""
    text, _ = for_sqlite(_count_of_limit(dialect, _IS_ACTIVE))
    return text


@cache
def taken_of_limit(dialect: Dialect) -> str:
    """Return the expression for how many permits of the limit are taken."""
    # This visits each job of the limit, so it is skipped in the usual case, without retries.
    retries, _ = for_sqlite(_sum_over_jobs(dialect, _KEEPS_LIMIT))
    retries_if_any = f"CASE WHEN {_IS_ANY_RETRY_QUEUED} THEN {retries} ELSE 0 END"
    return f"({active_of_limit(dialect)} + {retries_if_any} + {waiting.OF_LIMIT})"


def executing_of_limit(dialect: Dialect, now_us: int | Template) -> Template:
    """Return the expression for how many permits of the limit count against a retry."""
    return t"({_count_of_limit(dialect, _is_executing(now_us))} + {waiting.OF_LIMIT:sql})"


def full_limits(dialect: Dialect) -> str:
    """Return the query for all limits without a free permit.

    It reads no run that waits for its first attempt.
    """
    return f"""
        SELECT project_id, name FROM (
            SELECT u.project_id, u.name, 1 AS taken FROM {_limits_of_runs(dialect)}
            WHERE {_IS_ACTIVE}
            UNION ALL
            -- This part starts from the limits, because an outage can leave very many retries.
            SELECT u.project_id, u.name, {_runs_of_job(dialect, "u.job_id", _KEEPS_LIMIT)}
            FROM job_limits u WHERE {_IS_ANY_RETRY_QUEUED}
            UNION ALL
            SELECT used.*, 1 FROM ({waiting.USED_LIMITS}) used
        ) l
        GROUP BY project_id, name HAVING sum(taken) >= {MAXIMUM}
    """


class LimitName(NamedTuple):
    """A shared limit."""

    project_id: int
    name: str


class PermitCounts:
    """The permits of jobs and limits, while a node selects which queued runs to claim.

    The database doesn't show the selected runs until they are claimed, so we count them here.
    ``stores.selection`` uses one object for first attempts, and one for retries.
    """

    def __init__(self) -> None:
        # What the database has shown. The caller fills these in, and copies share them.
        self.taken_of_job: dict[int, int] = {}
        self.free_of_limit: dict[LimitName, int] = {}

        # The jobs for which `has_permit` has found no permit.
        self.full_jobs: set[int] = set()
        # How many runs `take` has added.
        self.selected_of_job: dict[int, int] = {}
        self.selected_of_limit: dict[LimitName, int] = {}

    def copy(self) -> PermitCounts:
        """Return a copy to take from without changing this one."""
        trial = copy(self)
        trial.full_jobs = self.full_jobs.copy()
        trial.selected_of_job = self.selected_of_job.copy()
        trial.selected_of_limit = self.selected_of_limit.copy()
        return trial

    def has_permit(self, job_id: int, max_active: int | None, limits: Iterable[LimitName]) -> bool:
        """Return whether a job and its limits allow another run."""
        selected = self.selected_of_job.get(job_id, 0)
        if max_active is not None and self.taken_of_job[job_id] + selected >= max_active:
            self.full_jobs.add(job_id)
            return False
        return not any(map(self._is_full, limits))

    def take(self, job_id: int, limits: Iterable[LimitName]) -> None:
        """Count a selected run."""
        self.selected_of_job[job_id] = self.selected_of_job.get(job_id, 0) + 1
        self.take_limits(limits)

    def take_limits(self, limits: Iterable[LimitName]) -> None:
        """Count a selected run that has its job's permit already."""
        for limit in limits:
            self.selected_of_limit[limit] = self.selected_of_limit.get(limit, 0) + 1

    def full_limits(self, project_id: int) -> set[str]:
        """Return the names of a project's limits that are known to have no free permit."""
        own_limits = (limit for limit in self.free_of_limit if limit.project_id == project_id)
        return {limit.name for limit in own_limits if self._is_full(limit)}

    def _is_full(self, limit: LimitName) -> bool:
        return self.selected_of_limit.get(limit, 0) >= self.free_of_limit[limit]
