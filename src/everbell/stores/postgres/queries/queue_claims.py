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
from string.templatelib import Template

from everbell.domain.errors import StoreUnavailable
from everbell.domain.projects.sharing import Capacity, ProjectQueue, round_robin
from everbell.domain.run import Run, RunKey
from everbell.domain.runs.lanes import ALERTS, Lane
from everbell.stores import selection
from everbell.stores.conditions import TAKEABLE, matches_labels
from everbell.stores.dialect import POSTGRES
from everbell.stores.postgres.queries import arrays, lookups, queue
from everbell.stores.postgres.session import Session
from everbell.stores.postgres.transaction import PostgresSql
from everbell.stores.selection import CANDIDATE, ORDER, Blocked, Candidate, Position, SelectedRuns
from everbell.stores.waiting import FEW_DUE, LANE

_LANE = LANE.format("r")
"""The lane of the queued run ``r``, which is a copy of its job's that has an index."""
_CANDIDATE_NAMES = (
    f"{ORDER}, project_id, needs_worker, lane_of_job, max_active, limited, attempt, is_refused"
)
CONFLICT_RETRIES = 20
"""How many times other runs are selected right away if some could not be claimed."""
LOCKED_RETRIES = 3
"""How many times runs that another session has locked are retried."""
PAGES_MAX = 20
"""How many later pages of a project are read at most. Few are needed: their queries leave out the
runs that are known to be blocked, so each page normally has some that can start."""
PAGE = 100
"""Minimum number of queued runs of each project that are considered for a claim."""


def _first_pages(now_us: int, may_take: Template, left_out: list[int], size: int) -> Template:
    """Return the query for the first page of each project, without the jobs in ``left_out``."""
    # This first finds the projects. If fewer than FEW_DUE runs are due, `first_due` has all of
    # them, and so names the projects. Otherwise `with_queued_runs` steps through the index from
    # each project to the next.
    #
    # `NOT IN (SELECT unnest(...))` uses a hash table, whereas `<> ALL` searches a list each time.
    return t"""
        WITH RECURSIVE first_due AS MATERIALIZED (
            SELECT project_id FROM runs WHERE state = 'queued' AND due_us <= {now_us}
            ORDER BY due_us LIMIT {FEW_DUE:sql}
        ), with_queued_runs (project) AS (
            -- One index lookup for each project, and only if `first_due` may have left some out.
            (SELECT project_id FROM runs
                WHERE state = 'queued' AND (SELECT count(*) FROM first_due) = {FEW_DUE:sql}
                ORDER BY project_id LIMIT 1)
            UNION ALL
            SELECT (SELECT project_id FROM runs WHERE state = 'queued' AND project_id > project
                ORDER BY project_id LIMIT 1)
            FROM with_queued_runs WHERE project IS NOT NULL
        )
        SELECT page.*
        FROM (SELECT project FROM with_queued_runs UNION SELECT project_id FROM first_due) projects
        CROSS JOIN LATERAL (
            SELECT {CANDIDATE:sql} FROM runs r {lookups.JOB_OF_RUN:sql}
            WHERE r.project_id = projects.project
            AND job_id NOT IN (SELECT unnest({left_out}::bigint[]))
            AND {may_take}
            ORDER BY {ORDER:sql} LIMIT {size}
        ) page
    """


def _unblocked(project_id: int, may_take: Template, after: Position, blocked: Blocked) -> Template:
    """Return the query for a project's further candidates that aren't known to be blocked."""

    def blocked_jobs(job_ids: list[int], limit_names: list[str]) -> Template:
        return t"""SELECT unnest(ARRAY(
            SELECT unnest({job_ids}::bigint[])
            UNION ALL
            SELECT job_id FROM unnest({limit_names}::text[]) AS filled (name)
            JOIN job_limits USING (name) WHERE job_limits.project_id = {project_id}
        ))"""

    for_first_attempts = blocked_jobs(blocked.job_ids, blocked.limit_names)
    for_retries = blocked_jobs(blocked.job_ids_for_retries, blocked.limit_names_for_retries)
    return t"""
        SELECT {CANDIDATE:sql}, {_LANE:sql} AS lane_of_run FROM runs r {lookups.JOB_OF_RUN:sql}
        WHERE r.project_id = {project_id} AND ({ORDER:sql}) > ({after:each})
        AND (
            job_id NOT IN ({for_first_attempts})
            -- A retry has its place already, so fewer jobs and limits are full for it.
            OR attempt > 1 AND job_id NOT IN ({for_retries})
        )
        AND {may_take} AND {selection.may_fit(POSTGRES, blocked)}
    """


def _page_of_queue(unblocked: Template, full_lanes: list[int], size: int) -> Template:
    """Return the query for a later page that scans the project's queue."""
    return t"""
        SELECT {_CANDIDATE_NAMES:sql} FROM ({unblocked}) unblocked
        WHERE lane_of_run NOT IN (SELECT unnest({full_lanes}::bigint[]))
        ORDER BY {ORDER:sql} LIMIT {size}
    """


def _page_of_lanes(
    project_id: int, unblocked: Template, full_lanes: list[int], size: int, *, only_alerts: bool
) -> Template:
    """Return the query for a later page that looks up each lane that isn't full."""
    of_runs = t"""
        SELECT {_LANE:sql} AS lane FROM runs r WHERE state = 'queued' AND project_id = {project_id}
    """
    return t"""
        WITH RECURSIVE lanes (number) AS (
            -- One index lookup for each lane that has queued runs.
            SELECT CASE WHEN {only_alerts} THEN {ALERTS:sql}
                ELSE ({of_runs} ORDER BY lane LIMIT 1) END
            UNION ALL
            SELECT ({of_runs} AND {_LANE:sql} > number ORDER BY lane LIMIT 1)
            FROM lanes WHERE number IS NOT NULL AND NOT {only_alerts}
        )
        SELECT page.* FROM lanes
        CROSS JOIN LATERAL (
            SELECT {_CANDIDATE_NAMES:sql} FROM ({unblocked}) unblocked
            -- With a range and this order, only the index of lanes can serve the query. With an
            -- equality, the plan may read the project's whole queue to find the runs of one lane.
            WHERE lane_of_run BETWEEN number AND number
            ORDER BY lane_of_run, {ORDER:sql} LIMIT {size}
        ) page
        WHERE number IS NOT NULL AND number NOT IN (SELECT unnest({full_lanes}::bigint[]))
        ORDER BY {ORDER:sql} LIMIT {size}
    """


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
        # The condition for a candidate, on a run that is joined with its job.
        self._may_take = t"""
            state = 'queued' AND due_us <= {now_us} AND {TAKEABLE:sql} AND {matches_labels(labels)}
        """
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
            query = _first_pages(self._now_us, self._may_take, left_out, _page_size(limit))
        else:
            query = t"""
                SELECT {CANDIDATE:sql} FROM {arrays.given_keys(dict.fromkeys(self._keys))}
                {lookups.GIVEN_RUN:sql} {lookups.JOB_OF_RUN:sql}
                WHERE {self._may_take} ORDER BY {ORDER:sql}
            """
        return await _read(sql, query)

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

            # `load_full` reads all full jobs and limits once, so that the query can leave them out.
            # `load` then reads the counts that `take` needs for the new page.
            await trial.load_full(sql)
            blocked = trial.blocked(project_id)
            unblocked = _unblocked(project_id, self._may_take, page[-1].position, blocked)
            if reads_by_lane:
                query = _page_of_lanes(
                    project_id, unblocked, full_lanes, page_size, only_alerts=only_alerts
                )
            else:
                query = _page_of_queue(unblocked, full_lanes, page_size)
            page = await _read(sql, query)
            await trial.load(sql, page)
            later += page
        return later


async def _read(sql: PostgresSql, query: Template) -> list[Candidate]:
    return list(starmap(Candidate, await sql.rows(query)))


def _page_size(limit: int) -> int:
    return max(limit, PAGE)


def _has_long_lanes(page: Sequence[Candidate]) -> bool:
    """Return whether looking up each lane promises to be cheaper than scanning each run.

    That is assumed if the page has at least two runs per lane on average.
    """
    lanes = {candidate.lane_number for candidate in page}
    return len(lanes) <= len(page) // 2
