"""Reads the queued runs that a node may claim; ``stores.selection`` selects among them.

A claim has two steps. This module reads *candidates*, which are due queued runs, without locking
them, and projects take turns among them. Then ``queue.claim`` locks the chosen runs, checks them
again, and claims them. If it misses some, as when another node was faster, both steps are repeated.

The first page of each project's queue is usually enough. But 10,000 runs of a job that allows one
at a time must not hide the runs after them. So later pages leave out whatever is *full*:

- A job or a shared limit allows a number of runs at once, its *places*. A run keeps its place from
  its first claim to its end, even while its retry is queued.
- A *lane* is the runs of a project that call the same thing, such as one host. It is full if the
  node has no capacity for more of them.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from functools import partial
from itertools import islice, starmap
from typing import Any

from everbell.domain.errors import StoreUnavailable
from everbell.domain.projects.sharing import Capacity, ProjectQueue, round_robin
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.lanes import ALERTS, LINE_RANGE, Lane
from everbell.stores import permits, selection
from everbell.stores.conditions import MAX_ACTIVE, TAKEABLE
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres.queries import arrays, lookups, queue
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.selection import Candidate, SelectedRuns
from everbell.stores.sql import named
from everbell.stores.waiting import FEW_DUE

# The queries return the columns of a `Candidate`. They share two rules with the other databases:
# TAKEABLE says whether holds and the state of its job let a run start, and MAX_ACTIVE is the job's
# limit on concurrent runs. `:labels` is NULL for a node that may run any job.
#
# A lane's number is stored in two columns, as `lane_hash * LINE_RANGE + line`.
#
# `NOT IN (SELECT unnest(...))` uses a hash table, whereas `<> ALL` would search a list each time.

# This first finds the projects. If fewer than FEW_DUE runs are due, `first_due` has all of them,
# and so names the projects. Otherwise `with_queued_runs` steps through the index from each project
# to the next. `:left_out` has the ids of jobs that this claim must not take.
_FIRST_PAGES = f"""
    WITH RECURSIVE first_due AS MATERIALIZED (
        SELECT project_id FROM runs WHERE state = 'queued' AND due_us <= :now
        ORDER BY due_us LIMIT {FEW_DUE}
    ), with_queued_runs (project) AS (
        -- One index lookup for each project, and only if `first_due` may have left some out.
        (SELECT project_id FROM runs
            WHERE state = 'queued' AND (SELECT count(*) FROM first_due) = {FEW_DUE}
            ORDER BY project_id LIMIT 1)
        UNION ALL
        SELECT (SELECT project_id FROM runs WHERE state = 'queued' AND project_id > project
            ORDER BY project_id LIMIT 1)
        FROM with_queued_runs WHERE project IS NOT NULL
    )
    SELECT page.*
    FROM (SELECT project FROM with_queued_runs UNION SELECT project_id FROM first_due) projects
    CROSS JOIN LATERAL (
        SELECT due_us, slot_us, job_id, trigger_id, jobs.project_id, needs_worker,
            jobs.lane_hash * {LINE_RANGE} + jobs.line, {MAX_ACTIVE}, limited, attempt,
            {permits.IS_REFUSED}
        FROM runs r
        {lookups.JOB_OF_RUN}
        WHERE state = 'queued' AND r.project_id = projects.project AND due_us <= :now
        AND job_id NOT IN (SELECT unnest(:left_out::bigint[]))
        AND {TAKEABLE}
        AND (run_on = '' OR :labels::text[] IS NULL OR run_on = ANY (:labels::text[]))
        ORDER BY due_us, slot_us, job_id, trigger_id LIMIT :page
    ) page
"""
"""The first page of each project."""

_WITH_KEYS = f"""
    SELECT due_us, slot_us, job_id, trigger_id, jobs.project_id, needs_worker,
        jobs.lane_hash * {LINE_RANGE} + jobs.line, {MAX_ACTIVE}, limited, attempt,
        {permits.IS_REFUSED}
    FROM unnest(:slots::bigint[], :jobs::bigint[], :triggers::text[]) AS a (slot, job, trigger)
    {lookups.GIVEN_RUN}
    {lookups.JOB_OF_RUN}
    WHERE state = 'queued' AND due_us <= :now
    AND {TAKEABLE}
    AND (run_on = '' OR :labels::text[] IS NULL OR run_on = ANY (:labels::text[]))
    ORDER BY due_us, slot_us, job_id, trigger_id
"""
"""The candidates among the runs with certain keys."""

_QUEUED_RETRIES = permits.queued_retries_of_job(POSTGRES, "jobs.id")
# `:left_out` and `:filled_limits` are the jobs and shared limits that block a first attempt, mostly
# because they are full. The lists that end in `_retries` are those that block even a retry. A
# queued run stores a copy of its job's lane: `lane_of_run` is for searching, because it has an
# index, and `lane_of_job` goes into the candidate.
_UNBLOCKED = f"""
    SELECT due_us, slot_us, job_id, trigger_id, jobs.project_id, needs_worker,
        jobs.lane_hash * {LINE_RANGE} + jobs.line AS lane_of_job,
        {MAX_ACTIVE} AS max_active, limited, attempt, {permits.IS_REFUSED} AS is_refused,
        r.lane_hash * {LINE_RANGE} + r.line AS lane_of_run  -- as in the index runs_in_lane
    FROM runs r
    {lookups.JOB_OF_RUN}
    WHERE state = 'queued' AND r.project_id = :project AND due_us <= :now
    AND (due_us, slot_us, job_id, trigger_id)
        > (:after_due, :after_slot, :after_job, :after_trigger)
    AND (
        -- Neither the job nor one of its shared limits is known to be full.
        job_id NOT IN (SELECT unnest(ARRAY(
            SELECT unnest(:left_out::bigint[])
            UNION ALL
            SELECT job_id FROM unnest(:filled_limits::text[]) AS filled (name)
            JOIN job_limits USING (name) WHERE job_limits.project_id = :project
        )))
        -- A retry has its place already, so fewer jobs and limits are full for it.
        OR attempt > 1 AND job_id NOT IN (SELECT unnest(ARRAY(
            SELECT unnest(:left_out_retries::bigint[])
            UNION ALL
            SELECT job_id FROM unnest(:filled_limits_retries::text[]) AS filled (name)
            JOIN job_limits USING (name) WHERE job_limits.project_id = :project
        )))
    )
    AND {TAKEABLE}
    AND (run_on = '' OR :labels::text[] IS NULL OR run_on = ANY (:labels::text[]))
    -- The node has room for this kind of job. Alerts have their own places.
    AND (
        jobs.lane_hash * {LINE_RANGE} + jobs.line = {ALERTS}
        OR needs_worker AND :has_workers
        OR NOT needs_worker AND :has_connections
    )
    -- The lists above lack the jobs that only queued retries fill. An outage can leave very many.
    AND (attempt > 1 OR coalesce({MAX_ACTIVE} > {_QUEUED_RETRIES}, true))
"""
"""The candidates of a project after a position, except those that are known to be blocked."""

_PAGE_OF_QUEUE = f"""
    SELECT due_us, slot_us, job_id, trigger_id, project_id, needs_worker,
        lane_of_job, max_active, limited, attempt, is_refused
    FROM ({_UNBLOCKED}) unblocked
    WHERE lane_of_run NOT IN (SELECT unnest(:full_lanes::bigint[]))
    ORDER BY due_us, slot_us, job_id, trigger_id LIMIT :page
"""
"""A later page, found by scanning the project's queue."""

_PAGE_OF_LANES = f"""
    WITH RECURSIVE lanes (number) AS (
        -- One index lookup for each lane that has queued runs.
        SELECT CASE WHEN :only_alerts THEN {ALERTS} ELSE (
            SELECT lane_hash * {LINE_RANGE} + line AS lane FROM runs
            WHERE state = 'queued' AND project_id = :project
            ORDER BY lane LIMIT 1
        ) END
        UNION ALL
        SELECT (
            SELECT lane_hash * {LINE_RANGE} + line AS lane FROM runs
            WHERE state = 'queued' AND project_id = :project
            AND lane_hash * {LINE_RANGE} + line > number
            ORDER BY lane LIMIT 1
        )
        FROM lanes WHERE number IS NOT NULL AND NOT :only_alerts
    )
    SELECT page.* FROM lanes
    CROSS JOIN LATERAL (
        SELECT due_us, slot_us, job_id, trigger_id, project_id, needs_worker,
            lane_of_job, max_active, limited, attempt, is_refused
        FROM ({_UNBLOCKED}) unblocked
        -- With a range and this order, only the index of lanes can serve the query. With an
        -- equality, the plan may read the project's whole queue to find the runs of one lane.
        WHERE lane_of_run BETWEEN number AND number
        ORDER BY lane_of_run, due_us, slot_us, job_id, trigger_id LIMIT :page
    ) page
    WHERE number IS NOT NULL AND number NOT IN (SELECT unnest(:full_lanes::bigint[]))
    ORDER BY due_us, slot_us, job_id, trigger_id LIMIT :page
"""
"""A later page, found by looking up each lane that isn't full."""

CONFLICT_RETRIES = 20
"""How many times other runs are selected right away if some could not be claimed."""
LOCKED_RETRIES = 3
"""How many times runs that another session has locked are retried."""
PAGES_MAX = 20
"""How many later pages of a project are read at most. Few are needed: their queries leave out the
runs that are known to be blocked, so each page normally has some that can start."""
PAGE = 100
"""Minimum number of queued runs of each project that are considered for a claim."""


async def take_queued(
    session: Session,
    node: str,
    now_us: int,
    limit: int,
    keys: Sequence[RunKey] | None = None,
    *,
    capacity: Capacity | None = None,
    labels: Collection[str] | None = None,
) -> list[Run]:
    """Claim up to ``limit`` due queued runs for a node.

    ``keys``: only these runs; None = any. ``capacity``: what the node has room for; None = no
    limit. ``labels``: the node's labels, for jobs with ``run_on``; None = it may run any job.
    """
    return await QueueClaimer(session, now_us, keys, capacity, labels).take(node, limit)


class QueueClaimer:
    """Claims queued runs for a node; use one object per call of ``take_queued``."""

    def __init__(
        self,
        session: Session,
        now_us: int,
        keys: Sequence[RunKey] | None,
        capacity: Capacity | None,
        labels: Collection[str] | None,
    ) -> None:
        self._session = session
        self._keys = keys
        self._capacity = selection.capacity_or_unlimited(capacity)
        self._labels = None if labels is None else list(labels)
        self._now_us = now_us

    async def take(self, node: str, limit: int) -> list[Run]:
        """Claim up to ``limit`` runs."""
        claimed: list[Run] = []
        misses: Counter[RunKey] = Counter()
        for _ in range(CONFLICT_RETRIES):
            try:
                choose = partial(self._choose, limit=limit - len(claimed))
                chosen = await self._session.read(choose, quick=True)
                runs = await queue.claim(self._session, node, self._now_us, list(chosen))
            except StoreUnavailable:
                if not claimed:
                    raise
                break  # the earlier claims are stored, so the node must receive them
            for run in runs:
                self._capacity.take(chosen[run.key])
            claimed += runs
            if len(runs) == len(chosen):
                break
            # The next read doesn't choose a missed run again, unless the run was only locked. Locks
            # are usually held for a moment, by another node that claims runs of the same job.
            misses.update(chosen.keys() - {run.key for run in runs})
            stuck_jobs = {key.job_id for key, count in misses.items() if count > LOCKED_RETRIES}
            self._capacity.without_jobs |= stuck_jobs
        return claimed

    async def _choose(self, sql: PostgresSql, limit: int) -> dict[RunKey, Lane]:
        """Return runs to claim, in order. They aren't locked, so another node may be faster."""
        selected = SelectedRuns(self._capacity, self._now_us)
        first_pages = await self._read_first_pages(sql, limit)
        await selected.load(sql, first_pages)  # reads how full their jobs and limits are

        of_project: dict[int, list[Candidate]] = {}
        for candidate in first_pages:
            of_project.setdefault(candidate.project_id, []).append(candidate)

        queues = []
        for project_id, candidates in of_project.items():
            # A full page may be followed by more candidates.
            if self._keys is None and len(candidates) == _page_size(limit):
                candidates.extend(await self._read_later_pages(sql, selected, candidates, limit))
            # A run uses capacity only at its project's turn, because `filter` is lazy.
            startable = filter(selected.take, candidates)
            queues.append(ProjectQueue(project_id, candidates[0].due_us, startable))

        chosen = islice(round_robin(queues, selected.capacity), limit)
        return {RunKey(*candidate.key): candidate.lane for candidate in chosen}

    async def _read_first_pages(self, sql: PostgresSql, limit: int) -> list[Candidate]:
        """Return a page of each project, or all candidates among the requested keys."""
        if self._keys is None:
            left_out = list(self._capacity.without_jobs)
            return await self._read(sql, _FIRST_PAGES, left_out=left_out, page=_page_size(limit))
        slots, jobs, triggers = arrays.keys(dict.fromkeys(self._keys))
        return await self._read(sql, _WITH_KEYS, slots=slots, jobs=jobs, triggers=triggers)

    async def _read_later_pages(
        self, sql: PostgresSql, selected: SelectedRuns, first_page: list[Candidate], limit: int
    ) -> list[Candidate]:
        """Return the candidates after a project's first page, until ``limit`` runs can start."""
        project_id = first_page[0].project_id
        page_size = _page_size(limit)
        # To learn whether we have read enough, select on a copy, as if the project were alone. The
        # real selection follows when all pages are read, and projects then take turns.
        trial = selected.trial()
        startable_count = 0
        later: list[Candidate] = []
        page = first_page
        for _ in range(PAGES_MAX):
            startable_count += sum(map(trial.take, page))
            if startable_count >= limit or len(page) < page_size:
                break

            full_lanes = trial.full_lanes(project_id)
            # Alerts can start even if nothing else of the project can.
            only_alerts = trial.capacity.is_full(project_id)
            reads_by_lane = only_alerts or (full_lanes and _has_long_lanes(page))
            query = _PAGE_OF_LANES if reads_by_lane else _PAGE_OF_QUEUE

            # `load_full` reads all full jobs and limits once, so that the query can leave them out.
            # `load` then reads the counts that `take` needs for the new page.
            await trial.load_full(sql)
            parameters = trial.page_parameters(project_id, page[-1].position)
            parameters.update(page=page_size, full_lanes=full_lanes, only_alerts=only_alerts)
            page = await self._read(sql, query, **parameters)
            await trial.load(sql, page)
            later += page
        return later

    async def _read(self, sql: PostgresSql, query: str, **parameters: Any) -> list[Candidate]:
        arguments = named(query, now=self._now_us, labels=self._labels, **parameters)
        return list(starmap(Candidate, await sql.rows(*arguments)))


def _page_size(limit: int) -> int:
    return max(limit, PAGE)


def _has_long_lanes(page: Sequence[Candidate]) -> bool:
    """Return whether looking up each lane promises to be cheaper than scanning each run.

    That is assumed if the page has at least two runs per lane on average.
    """
    lanes = {candidate.lane_number for candidate in page}
    return len(lanes) <= len(page) // 2
