"""Reads what ``domain.health`` needs to know about jobs, and finds those that need attention."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from everbell.domain.health.health import OVERDUE_US, Facts, Problem, is_usual, problems
from everbell.domain.job import US, Job
from everbell.domain.jobs.job_rules import read_schedule
from everbell.domain.ledger.why import no_node_text
from everbell.domain.machines.machines import matches
from everbell.domain.machines.no_machine import is_drained, no_machine_texts
from everbell.domain.pipelines.chain import FAILED
from everbell.domain.records import Hold, Node
from everbell.domain.remembered import ATTENTION, topic
from everbell.domain.run import ACTIVE, UNFINISHED, Run, RunKey, State
from everbell.ports.store import JobFilter, Page, RunFilter, Store

JUDGED = 1000
"""Maximum jobs that one search checks; each needs a few queries."""
RESULTS = 20
ROWS = 700
"""How many unfinished, and how many dropped runs of a job are read: more than come due in the time
after which the first is overdue."""
RETURNED = 10
"""For how many waiting runs of a job the earlier attempts are read."""
RESUMED_US = 120 * US
"""How long a machine still counts as drained after that has ended: it is catching up."""
_PAGE = 100
_RESULTS: tuple[State, ...] = ("succeeded", *sorted(FAILED))


async def read_results(store: Store, job_id: int, now_us: int, count: int = RESULTS) -> list[Run]:
    """Return the latest runs of a job that succeeded or failed."""
    where = RunFilter(job_id=job_id, states=_RESULTS, future=False, now_us=now_us)
    return await store.list_runs(where, max(count, RESULTS))


async def keep_in_view(store: Store, job_id: int, now_us: int) -> None:
    """Make searches check a job until it is healthy, however many newer runs there are."""
    await store.remember(ATTENTION, str(job_id), b"", now_us)


async def note_resumed(store: Store, node: Node, now_us: int) -> None:
    """Remember that the drain of a machine ends."""
    labels = " ".join(node.labels).encode()
    await store.remember(topic("resumed"), f"{now_us} {node.name}", labels, now_us)


class Examiner:
    """Checks jobs at one moment, and reads what they share only once. Methods raise StoreError."""

    def __init__(self, store: Store, now_us: int) -> None:
        self._store = store
        self._now_us = now_us
        self._nodes: list[Node] | None = None
        self._holds: list[Hold] | None = None
        self._resumed: list[list[str]] | None = None
        self._busy_limits: dict[int, set[str]] = {}

    async def suspects(
        self, project_ids: tuple[int, ...] | None, after: int = 0
    ) -> tuple[list[Job], int]:
        """Return jobs to check with an id above ``after``, and the next ``after``; 0 = no more.

        Jobs whose own runs failed need no search, because they count their failures.
        """
        before_us = self._now_us - OVERDUE_US
        ids = await self._store.suspects(
            self._now_us, before_us, JUDGED, after=after, project_ids=project_ids
        )
        found: list[Job] = []
        for at in range(0, len(ids), _PAGE):
            found += await self._store.get_jobs(ids[at : at + _PAGE])
        return found, ids[-1] if len(ids) == JUDGED else 0

    async def problems(self, job: Job) -> list[Problem]:
        """Return why a job needs attention, the most pressing reason first."""
        return problems(await self.facts(job), self._now_us)

    async def facts(self, job: Job) -> Facts:
        """Read what the rule needs to know about a job."""
        store, now_us = self._store, self._now_us
        if job.definition.on_each:
            return await self._facts_of_each(job)
        results = await read_results(store, job.id, now_us)
        since_us = results[0].key.slot_us if results else None
        where = RunFilter(job_id=job.id, states=UNFINISHED, to_us=now_us)
        unfinished = await store.list_runs(where, ROWS)
        where = replace(where, states=("skipped", "missed", "cancelled"), from_us=since_us)
        passed = await store.list_runs(where, ROWS)
        heard_us = {node.id: node.heartbeat_us for node in await self._all_nodes()}
        return Facts(
            job=job,
            results=results,
            passed=passed,
            unfinished=unfinished,
            is_cut=ROWS in {len(passed), len(unfinished)},
            returned_us=await self._returned_us(unfinished),
            silent_us={
                run.node: heard_us.get(run.node, run.started_us or run.claimed_us or 0)
                for run in unfinished
                if run.state in ACTIVE
            },
            undecided_us=job.next_slot_us,
            is_paused=await self.is_paused(job),
            no_machine=await self._no_machine(job),
            has_busy_limit=bool(unfinished) and await self._has_busy_limit(job),
        )

    async def _facts_of_each(self, job: Job) -> Facts:
        """Return the facts of a job that runs on each machine. It only lacks a machine at times."""
        copies, _ = await self._store.list_jobs(JobFilter(copy_of=job.id), Page(limit=JUDGED))
        working = [copy.id for copy in copies if copy.enabled]
        if working:
            last = (await self._store.last_runs(working, self._now_us)).values()
            results = [run for run, _ in last if run and run.state == "succeeded"]
            return Facts(job=job, results=results)
        schedule, _ = read_schedule(replace(job.definition, run_on=""), job.uuid, job.created_us)
        since_us = max(it.updated_us for it in (job, *copies))
        return Facts(
            job=job,
            undecided_us=None if schedule is None else schedule.next_us(since_us),
            is_paused=await self.is_paused(job),
            no_machine=await self._no_machine(job),
        )

    async def is_paused(self, job: Job) -> bool:
        """Return whether a person holds the job, or drains the machines that could run it."""
        if self._holds is None:
            self._holds = await self._store.list_holds()
        return any(hold.covers(job) for hold in self._holds) or await self.is_drained(job)

    async def is_drained(self, job: Job) -> bool:
        """Return whether the machines that could run a job are drained, or were just now."""
        if not job.definition.run_on:
            return is_drained(job, await self._all_nodes(), self._now_us)
        if self._resumed is None:
            found = await self._store.recall([topic("resumed")], self._now_us - RESUMED_US)
            self._resumed = [labels.decode().split() for _, _, labels in found]
        was_drained = any(matches(job.definition.run_on, labels) for labels in self._resumed)
        return was_drained or is_drained(job, await self._all_nodes(), self._now_us)

    async def _all_nodes(self) -> list[Node]:
        if self._nodes is None:
            self._nodes = await self._store.list_nodes()
        return self._nodes

    async def _no_machine(self, job: Job) -> str:
        """Return why nothing can take the job's runs; "" = something can."""
        nodes, now_us = await self._all_nodes(), self._now_us
        if (no_node := no_node_text(nodes, now_us)) or not job.definition.run_on:
            return no_node
        return no_machine_texts([job.definition], nodes, now_us, job.project_id).get(job.name, "")

    async def _returned_us(self, unfinished: Sequence[Run]) -> dict[RunKey, int]:
        """Return when the previous attempts of waiting runs ended: a takeover keeps ``due_us``."""
        found = {}
        again = [run for run in unfinished if run.attempt > 1 and run.started_us is None]
        for run in again[-RETURNED:]:
            ends = (it.finished_us or 0 for it in await self._store.attempts(run.key))
            found[run.key] = max(ends, default=0)
        return dict.fromkeys((run.key for run in again), max(found.values(), default=0)) | found

    async def _has_busy_limit(self, job: Job) -> bool:
        """Return whether a run within its usual duration uses a shared limit of this job."""
        if job.definition.limits and job.project_id not in self._busy_limits:
            busy = self._busy_limits[job.project_id] = set()
            where = RunFilter(project_ids=(job.project_id,), states=("running",))
            runs = {it.key.job_id: it for it in await self._store.list_runs(where, ROWS)}
            for other in await self._store.get_jobs(list(runs)):
                limits = other.definition.limits
                results = await read_results(self._store, other.id, self._now_us) if limits else ()
                if is_usual([runs[other.id]], results, self._now_us):
                    busy.update(limits)
        return not self._busy_limits.get(job.project_id, set()).isdisjoint(job.definition.limits)


async def with_problems(store: Store, where: JobFilter, now_us: int) -> JobFilter:
    """Return a filter whose ``failing`` selects every job that needs attention."""
    if not where.failing:
        return where
    examiner = Examiner(store, now_us)
    found, _ = await examiner.suspects(where.project_ids)
    ids = [job.id for job in found if not job.failures and await examiner.problems(job)]
    return replace(where, also_failing=tuple(ids))
