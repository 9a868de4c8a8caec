"""The rule by which every database selects the queued runs that a node claims.

A *candidate* is a queued run that is due. It is selected if the node has room for it, and neither
its job nor one of its shared limits is *full*. The *room* is a copy of the node's capacity, from
which each selected run takes its share. ``stores.waiting`` defines lanes and lingering work.

Each database reads a project's candidates in *pages*. The first page is usually the only one, so
it is read in the cheapest way, and ``Selection`` passes over its blocked runs. The query of a later
page leaves these runs out, with ``blocked_jobs`` and ``HAS_ROOM``. So the runs after them are
found, and blocked runs are never sent to the node in large numbers.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from copy import copy
from typing import Any, NamedTuple

import msgspec

from everbell.domain.projects.sharing import Capacity
from everbell.domain.runs.lanes import ALERTS, ANY_LANE, Lane
from everbell.stores import conditions, limits, rows, waiting
from everbell.stores.sql import Parameters, Sql

Key = tuple[int, int, str]
"""The key of a run: slot, job, trigger."""
Position = tuple[int, int, int, str]
"""The position of a queued run in its project's queue: due, slot, job, trigger."""

ORDER = "due_us, slot_us, job_id, trigger_id"
"""The order of a project's queue."""
IS_AFTER = f"({ORDER}) > (:after_due, :after_slot, :after_job, :after_trigger)"
"""Whether a run comes after a position; see ``Selection.page_parameters``."""
BEGIN: Position = (-rows.MAX_ID, 0, 0, "")
"""A position in front of all runs."""

_LANE_OF_JOB = waiting.LANE.format("jobs")
COLUMNS = f"""
    {ORDER}, jobs.project_id, needs_worker, {_LANE_OF_JOB} AS lane_number,
    {conditions.MAX_ACTIVE} AS max_active, limited
"""
"""The columns of a ``Candidate``, from a run that is joined with ``jobs``."""
HAS_ROOM = f"""(
    {_LANE_OF_JOB} = {ALERTS}  -- messages to people have their own places
    OR needs_worker AND :has_workers
    OR NOT needs_worker AND :has_connections
)"""
"""Whether the node has room for any runs of a job's kind, whatever their lane."""

_FULL_JOBS = f"""
    SELECT (SELECT project_id FROM jobs WHERE id = job), job FROM (
        SELECT job_id AS job FROM runs WHERE state IN {rows.ACTIVE_STATES}
        UNION ALL
        SELECT job_id FROM lingering WHERE {waiting.ON_LIVE_NODE}
    ) busy
    GROUP BY job
    HAVING count(*) >= (
        SELECT max_active FROM jobs WHERE id = job
        -- The test message of an alert may start although the alert is full.
        AND NOT (line = {ALERTS} AND EXISTS (
            SELECT 1 FROM runs
            WHERE job_id = job AND state = 'queued' AND {conditions.IS_TEST.format(job="jobs")}
        ))
    )
"""
"""The project and id of each full job. It starts from the active runs, not from the queue."""


def blocked_jobs(left_out: str, filled_limits: str) -> str:
    """Return the query for the ids of the jobs whose runs a later page of ``:project`` leaves out.

    The arguments are queries that return the items of the parameters with the same names, the
    second one in the column ``name``.
    """
    return f"""
        {left_out}
        UNION ALL
        SELECT job_id FROM ({filled_limits}) names
        CROSS JOIN job_limits u WHERE u.project_id = :project AND u.name = names.name
    """


class Candidate(msgspec.Struct, frozen=True):
    """A row with ``COLUMNS``. SQLite returns 0 or 1 for a boolean."""

    due_us: int
    slot_us: int
    job_id: int
    trigger_id: str
    project_id: int
    needs_worker: bool
    lane_number: int
    max_active: int | None
    has_shared_limits: bool
    is_takeable: bool = True
    """Holds, the job's state and its ``run_on`` allow it. Most queries return no other runs."""

    @property
    def key(self) -> Key:
        """The key of its run."""
        return self.slot_us, self.job_id, self.trigger_id

    @property
    def position(self) -> Position:
        """Its position in the queue of its project."""
        return self.due_us, self.slot_us, self.job_id, self.trigger_id

    @property
    def lane(self) -> Lane:
        """The lane of its job."""
        return Lane(self.project_id, bool(self.needs_worker), self.lane_number)


class _LimitName(NamedTuple):
    project_id: int
    name: str


class _Full(msgspec.Struct):
    """The jobs and limits that were full before a selection began, by project."""

    is_loaded: bool = False
    job_ids: dict[int, list[int]] = {}
    limit_names: dict[int, list[str]] = {}


class Selection:
    """Selects candidates one by one, and counts what they take; use one object per transaction.

    ``room`` None = the node has no limits.
    """

    def __init__(self, room: Capacity | None) -> None:
        self.room = Capacity(sys.maxsize, sys.maxsize) if room is None else room.copy()
        # What the database has shown. Copies share these.
        self._busy_of_job: dict[int, int] = {}
        self._limits_of_job: dict[int, list[_LimitName]] = {}
        self._free_of_limit: dict[_LimitName, int] = {}
        self._already_full = _Full()
        # What this object has selected, and what it has found to be in the way.
        self._taken_of_job: dict[int, int] = {}
        self._taken_of_limit: dict[_LimitName, int] = {}
        self._full_jobs: set[int] = set()
        self._full_lanes: set[Lane] = set()

    def trial(self) -> Selection:
        """Return a copy to take from without changing this one. What either loads, both know."""
        trial = copy(self)
        trial.room = self.room.copy()
        for name in ("_taken_of_job", "_taken_of_limit", "_full_jobs", "_full_lanes"):
            setattr(trial, name, getattr(self, name).copy())
        return trial

    async def load(self, sql: Sql, candidates: Sequence[Candidate]) -> None:
        """Read how full the jobs and the limits of these candidates are, which ``take`` needs."""
        takeable = [candidate for candidate in candidates if candidate.is_takeable]
        bounded = {run.job_id for run in takeable if run.max_active is not None}
        if unknown := bounded.difference(self._busy_of_job):
            await self._load_jobs(sql, sorted(unknown))
        limited = {run.job_id for run in takeable if run.has_shared_limits}
        if unknown := limited.difference(self._limits_of_job):
            await self._load_limits(sql, sorted(unknown))

    async def load_full(self, sql: Sql) -> None:
        """Read all full jobs and limits, which ``page_parameters`` needs for a later page.

        That reads every active run, so it is done once, however many projects have later pages.
        """
        full = self._already_full
        if full.is_loaded:
            return
        for project_id, job_id in await sql.rows(_FULL_JOBS):
            full.job_ids.setdefault(project_id, []).append(job_id)
        for project_id, name in await sql.rows(limits.FULL):
            full.limit_names.setdefault(project_id, []).append(name)
        full.is_loaded = True

    async def _load_jobs(self, sql: Sql, job_ids: list[int]) -> None:
        parameters = Parameters(sql.dialect)
        is_wanted = parameters.one_of(job_ids)
        query = f"""
            SELECT job_id, count(*) FROM (
                SELECT job_id FROM runs WHERE job_id {is_wanted} AND state IN {rows.ACTIVE_STATES}
                UNION ALL
                SELECT job_id FROM lingering WHERE job_id {is_wanted} AND {waiting.ON_LIVE_NODE}
            ) busy
            GROUP BY job_id
        """
        counts = await sql.rows(query, *parameters.values)
        self._busy_of_job.update(dict.fromkeys(job_ids, 0))
        for job_id, count in counts:
            self._busy_of_job[job_id] = count

    async def _load_limits(self, sql: Sql, job_ids: list[int]) -> None:
        parameters = Parameters(sql.dialect)
        query = f"""
            WITH named AS MATERIALIZED (
                SELECT job_id, project_id, name FROM job_limits
                WHERE job_id {parameters.one_of(job_ids)}
            ), free AS MATERIALIZED (  -- so each limit is counted once, however many jobs name it
                SELECT project_id, name, {limits.MAXIMUM} - {limits.IN_USE} AS places
                FROM (SELECT DISTINCT project_id, name FROM named) l
            )
            SELECT job_id, project_id, name, places FROM named JOIN free USING (project_id, name)
        """
        for job_id, project_id, name, places in await sql.rows(query, *parameters.values):
            limit = _LimitName(project_id, name)
            self._limits_of_job.setdefault(job_id, []).append(limit)
            self._free_of_limit.setdefault(limit, places)

    def take(self, candidate: Candidate) -> bool:
        """Select a loaded candidate if it can start; return whether it can."""
        job_id = candidate.job_id
        lane = candidate.lane
        # A full lane stays full, because the room only shrinks.
        if lane in self._full_lanes or self.room.waits_for(lane):
            if lane.number != ANY_LANE:
                self._full_lanes.add(lane)
            return False
        if not candidate.is_takeable or job_id in self.room.without_jobs:
            return False
        taken = self._taken_of_job.get(job_id, 0)
        max_active = candidate.max_active
        if max_active is not None and self._busy_of_job[job_id] + taken >= max_active:
            self._full_jobs.add(job_id)
            return False
        named_limits = self._limits_of_job.get(job_id, ())
        if any(map(self._is_limit_full, named_limits)):
            return False
        self.room.take(lane)
        self._taken_of_job[job_id] = taken + 1
        for limit in named_limits:
            self._taken_of_limit[limit] = self._taken_of_limit.get(limit, 0) + 1
        return True

    def _is_limit_full(self, limit: _LimitName) -> bool:
        return self._taken_of_limit.get(limit, 0) >= self._free_of_limit[limit]

    def full_lanes(self, project_id: int) -> list[int]:
        """Return the numbers of a project's full lanes, if one of them was in the way."""
        numbers = {lane.number for lane in self._full_lanes if lane.project_id == project_id}
        if numbers:
            # Add the others now, or each of them would cost a page.
            numbers |= {lane.number for lane in self.room.full_lanes(project_id)}
        return sorted(numbers - {ANY_LANE})

    def page_parameters(self, project_id: int, after: Position) -> dict[str, Any]:
        """Return the parameters of ``IS_AFTER``, ``HAS_ROOM`` and ``blocked_jobs``."""
        after_due, after_slot, after_job, after_trigger = after
        any_worker_lane = Lane(project_id, needs_worker=True, number=ANY_LANE)
        any_other_lane = Lane(project_id, needs_worker=False, number=ANY_LANE)
        full = self._already_full
        left_out = self._full_jobs.union(self.room.without_jobs, full.job_ids.get(project_id, ()))
        filled_limits = set(full.limit_names.get(project_id, ()))
        for limit in self._taken_of_limit:
            if limit.project_id == project_id and self._is_limit_full(limit):
                filled_limits.add(limit.name)
        return {
            "project": project_id,
            "after_due": after_due,
            "after_slot": after_slot,
            "after_job": after_job,
            "after_trigger": after_trigger,
            "has_workers": not self.room.waits_for(any_worker_lane),
            "has_connections": not self.room.waits_for(any_other_lane),
            "left_out": sorted(left_out),
            "filled_limits": sorted(filled_limits),
        }
